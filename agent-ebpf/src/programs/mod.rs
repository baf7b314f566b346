//! The BPF programs and their helpers: maps, packet access, heartbeats, the gate, steering, and
//! process exits.

mod backplane;
mod established;
mod exit;
mod fast_path;
mod flow;
mod frame;
mod gate;
mod hop_limit;
mod late_syn;
mod local;
mod maps;
mod neighbour;
mod origin;
mod path_probe;
mod policy;
mod reference;
mod snapshot;
mod socket;
mod steer;
mod tcp_close;
mod transit;
mod tunnel;
mod vip;
mod virtual_mac;
mod zeroed;
