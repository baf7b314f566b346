//! Opens and closes VIPs and takes a lease back, without waiting for another program.

use std::io;

use baton_ebpf::layout::Control;
use baton_netlink::nftables::{Key, Nftables, SetChange};
use baton_types::ids::Nanos;

use super::{
    loopback::{Marks, Sender},
    protocol::Protocol,
    ruleset::{Command, LEASE, Ruleset},
    slices,
};
use crate::{KernelError, gate_test::await_packet};

#[derive(Debug)]
pub(super) struct Commander {
    sender: Sender,
    /// Only reads.
    socket: Nftables,
}

impl Commander {
    pub fn open(control: &Control) -> Result<Self, KernelError> {
        let sender = Sender::open(Marks::of(control).command).map_err(KernelError::Renewal)?;
        Ok(Self { sender, socket: Nftables::open()? })
    }

    /// Succeeds once the kernel shows the change of every key.
    pub fn run(&mut self, ruleset: &Ruleset, protocol: Protocol, command: Command, keys: &[Key]) -> io::Result<()> {
        let (table, (change, set)) = (ruleset.table(protocol), command.effect(protocol));
        for key in keys {
            self.sender.send(protocol, &[&ruleset.prefix(command)[..], key].concat())?;
        }
        let is_added = change == SetChange::Add;
        for key in keys {
            if !await_packet(|| self.socket.contains(table, set, key.clone()) == Ok(is_added)) {
                return Err(io::Error::other("the rules have ignored a command"));
            }
        }
        Ok(())
    }

    /// Deletes the slices that end after the lease.
    pub fn revoke_after(&mut self, ruleset: &Ruleset, lease_end: Nanos) -> io::Result<()> {
        let (end, length) = (slices::on_wall_clock(lease_end), slices::length(ruleset.lease));
        let is_late =
            |key: &Key| key[..].try_into().is_ok_and(|key| u64::from_ne_bytes(key).saturating_add(length) > end);
        for protocol in [Protocol::Ipv4, Protocol::Arp] {
            let granted = self.socket.keys(ruleset.table(protocol), LEASE).map_err(io::Error::other)?;
            self.run(ruleset, protocol, Command::Revoke, &Vec::from_iter(granted.into_iter().filter(is_late)))?;
        }
        Ok(())
    }
}
