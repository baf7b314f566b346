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

use baton_config::Config;
use baton_host::{
    causes::causes,
    files::AtomicFile,
    process, realtime, sanitize,
    transient::{self, Transient},
};
use baton_netlink::{NetlinkError, RequestSocket, link, packet::PacketSocket, sock_diag::TcpSockets, tap};
use baton_types::ids::Role;
use serde::{Deserialize, Serialize};

pub use self::descriptions::Description;
use crate::{
    Enforcement, KernelError,
    bpf::{bpffs, features},
    host,
    interfaces::{Interfaces, LOOPBACK},
    nftables,
};

const FILE: &str = "capabilities.json";
/// An error of the verifier includes its log, which has hundreds of kilobytes.
const CAUSE_BYTES_MAX: usize = 600;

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
    /// Whether the agent runs without eBPF for a reason that may have passed.
    #[serde(default)]
    could_use_bpf: bool,
}

impl Capabilities {
    /// Tries what the configured member uses, or else what a node uses. This locks the process's memory.
    /// Baton's own BPF programs are not loaded, because that takes a second.
    pub fn try_quickly(config: Option<&Config>) -> Self {
        let is_node = config.and_then(Config::me).is_none_or(|me| me.role == Role::Node);
        let needs_gate = is_node && config.is_none_or(|config| !config.this.unenforced_lease);
        let mut table = Self { is_node, needs_gate, ..Self::default() };
        if config.is_none_or(|config| config.this.realtime) {
            table.attempt(Capability::Realtime, realtime::try_fifo);
            table.attempt(Capability::LockedMemory, realtime::lock_memory);
        }
        table.attempt(Capability::BootClock, host::refuse_time_namespace);
        table.attempt(Capability::Pidfd, process::try_pidfd);
        if is_node {
            table.attempt(Capability::Addresses, || RequestSocket::open().and_then(|mut it| link::try_change(&mut it)));
            table.attempt(Capability::PacketSockets, || PacketSocket::open(LOOPBACK));
            table.attempt(Capability::SocketList, || TcpSockets::open().and_then(|mut it| it.try_list()));
            table.attempt(Capability::SocketReset, || TcpSockets::open().and_then(|mut it| it.try_reset()));
            table.attempt(Capability::Tunnel, || File::options().read(true).write(true).open(tap::DEVICE));
        }
        table.attempt(Capability::AtomicExchange, features::try_atomic_exchange);
        table.attempt(Capability::Tcx, features::try_tcx);
        table.attempt(Capability::Xdp, features::try_xdp);
        table.attempt(Capability::Bpf, features::try_classifier);
        table
    }

    /// Also tries everything that the agent learns when it attaches its programs.
    pub fn try_all(config: Option<&Config>) -> Self {
        let mut table = Self::try_quickly(config);
        table.try_programs(config);
        table
    }

    /// Loads the programs, without attaching them.
    pub fn try_programs(&mut self, config: Option<&Config>) {
        if self.has(Capability::Bpf) {
            let interfaces = config.and_then(|config| Interfaces::find(config).ok());
            let bpffs = config.map_or(Path::new("/sys/fs/bpf"), |config| &config.this.bpffs);
            self.attempt(Capability::Bpf, || {
                bpffs::try_mount(bpffs).and_then(|()| crate::start::rehearse(interfaces.as_ref()))
            });
        }
    }

    /// Records that a reload has kept a gate without eBPF, and finds out whether that is still necessary.
    pub fn continue_without_bpf(&mut self, config: &Config) {
        self.try_programs(Some(config));
        if self.has(Capability::Bpf) {
            self.record_failure(
                Capability::Bpf,
                "it failed when the agent started, and a reload keeps the kind of gate".to_owned(),
            );
            self.could_use_bpf = true;
        }
    }

    /// Whether a restart is likely to give the agent the eBPF that it lacks.
    pub fn could_use_bpf(&self) -> bool {
        self.could_use_bpf
    }

    /// Lets other processes read what the agent has found.
    pub fn publish(&self, config: &Config) -> io::Result<()> {
        AtomicFile::volatile(&config.this.run_dir.join(FILE)).write(serde_json::to_vec(self)?)
    }

    /// Returns the table of the agent that has started last.
    pub fn published(config: &Config) -> Option<Self> {
        serde_json::from_slice(&fs::read(config.this.run_dir.join(FILE)).ok()?).ok()
    }

    /// Tries a capability, repeatedly if it fails for a passing reason, and records the result.
    pub fn attempt<T, E: Error + 'static>(
        &mut self,
        capability: Capability,
        attempt: impl FnMut() -> Result<T, E>,
    ) -> Option<T> {
        match transient::retry_classified(classify, attempt) {
            Ok(value) => {
                self.results.insert(capability, Ok(()));
                Some(value)
            }
            Err(error) => {
                let is_bpf = matches!(capability, Capability::Bpf | Capability::AtomicExchange);
                self.could_use_bpf |= is_bpf && classify(&error).is_some();
                self.record_failure(capability, causes(&error));
                None
            }
        }
    }

    /// If BPF has failed, this also tries its substitute.
    fn record_failure(&mut self, capability: Capability, cause: String) {
        self.results.insert(capability, Err(sanitize::abridge(cause, CAUSE_BYTES_MAX).replace('\n', " ")));
        if capability == Capability::Bpf {
            for part in [Capability::AtomicExchange, Capability::Tcx, Capability::Xdp, Capability::Tunnel] {
                self.results.remove(&part);
            }
            if self.needs_gate {
                self.attempt(Capability::Nftables, nftables::rehearse);
            }
        }
    }

    /// Whether the member serves nothing without a gate.
    pub fn needs_gate(&self) -> bool {
        self.needs_gate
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

fn classify(error: &(dyn Error + 'static)) -> Option<Transient> {
    let netlink = match error.downcast_ref() {
        Some(KernelError::Netlink(netlink)) => Some(netlink),
        _ => error.downcast_ref(),
    };
    match netlink {
        Some(NetlinkError::NoAnswer { .. }) => Some(Transient::Shortage),
        Some(netlink) => Transient::from_errno(netlink.errno()?),
        None => Transient::from_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::{Capability::*, *};

    fn node(present: &[Capability], missing: &[Capability]) -> Capabilities {
        let results = present.iter().map(|it| (*it, Ok(()))).chain(missing.iter().map(|it| (*it, Err("no".into()))));
        Capabilities { results: results.collect(), is_node: true, needs_gate: true, could_use_bpf: false }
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

    #[test]
    fn a_passing_error_is_no_verdict_and_a_cause_is_short() {
        let mut table = Capabilities::default();
        let mut results = vec![Ok(()), Err(NetlinkError::NoAnswer { waited_ms: 1 })];
        table.attempt(SocketList, || results.pop().unwrap());
        assert!(table.has(SocketList));

        table.attempt(Bpf, || Err::<(), _>(io::Error::other("r0 = 0\n".repeat(50_000))));
        assert!(table.cause(Bpf).unwrap().len() < 1_000 && !table.could_use_bpf());
        table.attempt(Bpf, || Err::<(), _>(io::Error::from_raw_os_error(libc::ENOMEM)));
        assert!(table.could_use_bpf());
        assert!(table.describe(Bpf).remedy.contains("systemctl restart baton"));
    }
}
