//! The table of what a process may do on this machine. Every entry is the result of trying it.
//!
//! The agent, `baton doctor`, `baton cluster init` and `baton cluster join` all decide from this table.

mod descriptions;

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io,
    path::Path,
};

use baton_cluster::ids::Role;
use baton_config::Config;
use baton_host::{causes::causes, files::AtomicFile, process, realtime};
use baton_netlink::{RequestSocket, link, packet::PacketSocket, sock_diag::TcpSockets, tap};
use serde::{Deserialize, Serialize};

pub use self::descriptions::Description;
use crate::{
    Enforcement,
    bpf::{bpffs, features},
    host,
    interfaces::{Interfaces, LOOPBACK},
    nftables,
};

const FILE: &str = "capabilities.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Capability {
    BootClock,
    Addresses,
    PacketSockets,
    Bpf,
    Nftables,
    AtomicExchange,
    Tcx,
    Xdp,
    Tunnel,
    Realtime,
    LockedMemory,
    Pidfd,
    SocketList,
    SocketReset,
}

/// The capabilities that were tried, each with the cause if it is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    results: BTreeMap<Capability, Result<(), String>>,
    is_node: bool,
    needs_gate: bool,
}

impl Capabilities {
    /// Tries what the configured member uses, or else what a node uses. This locks the process's memory.
    /// Baton's own BPF programs are not loaded, because that takes a second.
    pub fn try_quickly(config: Option<&Config>) -> Self {
        let is_node = config.and_then(Config::me).is_none_or(|me| me.role == Role::Node);
        let needs_gate = is_node && config.is_none_or(|config| !config.this.unenforced_lease);
        let mut table = Self { results: BTreeMap::new(), is_node, needs_gate };
        if config.is_none_or(|config| config.this.realtime) {
            table.record(Capability::Realtime, realtime::try_fifo());
            table.record(Capability::LockedMemory, realtime::lock_memory());
        }
        table.record(Capability::BootClock, host::refuse_time_namespace());
        table.record(Capability::Pidfd, process::try_pidfd());
        if is_node {
            table.record(Capability::Addresses, RequestSocket::open().and_then(|mut it| link::try_change(&mut it)));
            table.record(Capability::PacketSockets, PacketSocket::open(LOOPBACK));
            table.record(Capability::SocketList, TcpSockets::open().and_then(|mut it| it.try_list()));
            table.record(Capability::SocketReset, TcpSockets::open().and_then(|mut it| it.try_reset()));
            table.record(Capability::Tunnel, File::options().read(true).write(true).open(tap::DEVICE));
        }
        table.record(Capability::AtomicExchange, features::try_atomic_exchange());
        table.record(Capability::Tcx, features::try_tcx());
        table.record(Capability::Xdp, features::try_xdp());
        table.record(Capability::Bpf, features::try_classifier());
        table
    }

    /// Also tries everything that the agent learns when it attaches its programs.
    pub fn try_all(config: Option<&Config>) -> Self {
        let mut table = Self::try_quickly(config);
        if table.has(Capability::Bpf) {
            let interfaces = config.and_then(|config| Interfaces::find(config).ok());
            let mounted = bpffs::try_mount(config.map_or(Path::new("/sys/fs/bpf"), |config| &config.this.bpffs));
            table.record(Capability::Bpf, mounted.and_then(|()| crate::start::rehearse(interfaces.as_ref())));
        }
        table
    }

    /// Lets other processes read what the agent has found.
    pub fn publish(&self, config: &Config) -> io::Result<()> {
        AtomicFile::volatile(&config.this.run_dir.join(FILE)).write(serde_json::to_vec(self)?)
    }

    /// Returns the table of the agent that has started last.
    pub fn published(config: &Config) -> Option<Self> {
        serde_json::from_slice(&fs::read(config.this.run_dir.join(FILE)).ok()?).ok()
    }

    /// Records the result of an attempt. If BPF has failed, its substitute is tried.
    pub fn record<T, E: Error + 'static>(&mut self, capability: Capability, result: Result<T, E>) {
        self.results.insert(capability, result.map(drop).map_err(|error| causes(&error)));
        if capability == Capability::Bpf && !self.has(capability) {
            for part in [Capability::AtomicExchange, Capability::Tcx, Capability::Xdp, Capability::Tunnel] {
                self.results.remove(&part);
            }
            if self.needs_gate {
                self.record(Capability::Nftables, nftables::rehearse());
            }
        }
    }

    pub fn has(&self, capability: Capability) -> bool {
        self.results.get(&capability).is_some_and(Result::is_ok)
    }

    /// Returns why a capability is missing, if it was tried.
    pub fn cause(&self, capability: Capability) -> Option<&str> {
        self.results.get(&capability)?.as_ref().err().map(String::as_str)
    }

    pub fn tried(&self) -> impl Iterator<Item = Capability> {
        self.results.keys().copied()
    }

    /// Returns the capabilities that are missing, with the causes.
    pub fn missing(&self) -> impl Iterator<Item = (Capability, &str)> {
        self.tried().filter_map(|capability| Some((capability, self.cause(capability)?)))
    }

    /// Returns the gate that the agent uses with these capabilities.
    pub fn enforcement(&self) -> Enforcement {
        if self.has(Capability::Bpf) {
            Enforcement::Bpf
        } else if self.has(Capability::Nftables) {
            Enforcement::Nftables
        } else {
            Enforcement::None
        }
    }

    /// Returns whether the agent cannot start because a capability is missing.
    pub fn prevents_start(&self, capability: Capability) -> bool {
        let is_required = match capability {
            Capability::BootClock | Capability::Addresses | Capability::PacketSockets => true,
            Capability::Bpf | Capability::Nftables => self.needs_gate && self.enforcement() == Enforcement::None,
            _ => false,
        };
        is_required && self.cause(capability).is_some()
    }

    /// Fails with one message that lists everything that the agent lacks for a start.
    pub fn ensure_sufficient(&self) -> Result<(), String> {
        let mut lines = Vec::new();
        for (capability, cause) in self.missing().filter(|(capability, _)| self.prevents_start(*capability)) {
            let Description { name, loss, remedy } = self.describe(capability);
            lines.push(format!("\n  - {name}: {loss} ({cause}). To fix this, {remedy}."));
        }
        if lines.is_empty() {
            Ok(())
        } else {
            Err(format!("the agent cannot run without the following:{}", lines.concat()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Capability::*, *};

    fn node(present: &[Capability], missing: &[Capability]) -> Capabilities {
        let results = present.iter().map(|it| (*it, Ok(()))).chain(missing.iter().map(|it| (*it, Err("no".into()))));
        Capabilities { results: results.collect(), is_node: true, needs_gate: true }
    }

    #[test]
    fn a_node_needs_one_of_the_two_gates_and_no_optimization() {
        let optional = [AtomicExchange, Tcx, Xdp, Tunnel, Realtime, LockedMemory, Pidfd, SocketList, SocketReset];
        assert_eq!(node(&[Bpf], &optional).ensure_sufficient(), Ok(()));
        let container = node(&[Nftables], &[Bpf, Realtime]);
        assert_eq!((container.ensure_sufficient(), container.enforcement()), (Ok(()), Enforcement::Nftables));
        assert!(node(&[], &[Bpf, Nftables]).ensure_sufficient().is_err());
        assert_eq!(Capabilities { needs_gate: false, ..node(&[], &[Bpf]) }.ensure_sufficient(), Ok(()));
    }

    #[test]
    fn one_message_lists_every_missing_requirement() {
        let message = node(&[], &[Addresses, PacketSockets, Bpf, Nftables, Realtime]).ensure_sufficient().unwrap_err();
        assert_eq!(message.lines().count(), 5, "{message}");
        assert!(["CAP_NET_ADMIN", "CAP_NET_RAW", "`unenforced_lease = true`"].iter().all(|it| message.contains(it)));
    }
}
