//! Tests of the BPF programs on the running kernel, with crafted packets and on real interfaces.
//! They require root and BPF.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed setup step should fail the test")]

mod displaced;
mod exits;
mod forwarded;
mod gate;
mod heartbeats;
mod mac;
mod move_back;
mod nftables;
mod races;
mod speed;
mod steer;
mod steer_flows;
mod steer_sockets;
mod steer_veth;

use baton_testbed::bpf as support;
