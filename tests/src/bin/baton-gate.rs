//! Runs the gate or an echo server without an agent, in the guests of `cargo xtask vm steer`.

#![forbid(unsafe_code)]

use std::net::Ipv4Addr;

use anyhow::Result;
use baton_lab::vm::driver::{GateSetup, gate, parse_mac, serve};
use baton_types::ids::VoterId;
use clap::Parser;

#[derive(Parser)]
enum Arguments {
    /// Attach the gate and read role changes from standard input.
    Gate {
        /// ID of this voter: 1 or 2.
        me: u8,
        /// Client-facing interface.
        front: String,
        /// Backplane interface.
        link: String,
        /// MAC address of the peer on the backplane.
        peer_mac: String,
        /// The VIP.
        vip: Ipv4Addr,
    },
    /// Send one character on every TCP connection, then echo its input.
    Serve {
        /// Character to send.
        greeting: char,
        /// Port to listen on.
        port: u16,
    },
}

fn main() -> Result<()> {
    match Arguments::parse() {
        Arguments::Gate { me, front, link, peer_mac, vip } => {
            gate(&GateSetup { me: VoterId(me), client_interface: front, link, peer_mac: parse_mac(&peer_mac)?, vip })
        }
        Arguments::Serve { greeting, port } => serve(u8::try_from(greeting)?, port),
    }
}
