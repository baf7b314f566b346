//! Keeps the programs attached while interfaces appear, disappear and are renamed, and while other
//! software removes filters or inserts its own in front.
//!
//! Everything in this module must run in the agent's network namespace.

pub(crate) mod clsact;
mod coverage;
mod former_name;
mod hooks;
mod order;

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use aya::programs::TcAttachType;
use baton_host::lock;

pub(crate) use self::clsact::refuse_ingress_qdisc;
pub use self::hooks::{Chain, Hook, Mechanism};
use self::{
    coverage::{ATTACHED_MAX, Coverage, Survey},
    hooks::Attacher,
    order::{attach_other, attach_programs},
};
use crate::{
    Interface, KernelConfig, KernelError,
    bpf::{
        bpffs,
        object::{self, GATE_EGRESS, GATE_INGRESS, GATE_OTHER, HEARTBEAT_INGRESS, TUNNEL_EGRESS},
    },
    host,
    interfaces::{self, LOOPBACK},
    nftables::{Need, NftablesGate},
};

/// The programs of a running agent and the interfaces that they are attached to.
#[derive(Debug)]
pub(crate) struct Attachments {
    /// The list is always replaced as a whole.
    hooks: Mutex<Arc<[Hook]>>,
    node_dir: PathBuf,
    /// The current interfaces, without the keys. While the agent runs, only the thread that
    /// maintains the attachments takes this lock.
    config: Mutex<KernelConfig>,
    /// The number of searches for displaced programs.
    searches: AtomicUsize,
}

impl Attachments {
    /// Attaches the programs of a loaded object, and pins them under `node_dir`. With `nftables`, that
    /// gate may cover some interfaces.
    pub(crate) fn attach(
        ebpf: &mut aya::Ebpf,
        node_dir: PathBuf,
        config: &KernelConfig,
        nftables: Option<&NftablesGate>,
    ) -> Result<Self, KernelError> {
        let hooks = attach_programs(ebpf, &bpffs::version_dir(&node_dir), &node_dir, config, &plan(config, nftables)?)?;
        let config = Mutex::new(KernelConfig { key: [0; 2], other_key: None, ..config.clone() });
        Ok(Self { hooks: Mutex::new(hooks.into()), node_dir, config, searches: AtomicUsize::new(0) })
    }

    pub(crate) fn hooks(&self) -> Arc<[Hook]> {
        Arc::clone(&lock(&self.hooks))
    }

    /// Returns the client-facing interfaces that the gate is attached to.
    pub(crate) fn gated_interfaces(&self) -> Vec<Interface> {
        self.hooks().iter().filter(|hook| hook.program == GATE_EGRESS).map(|hook| hook.interface.clone()).collect()
    }

    /// Makes the gate cover exactly these interfaces, which are all that exist except loopback.
    /// Returns an error for each interface that could not be covered. The next call retries those.
    pub(crate) fn cover_interfaces(&self, present: &[Interface], nftables: &NftablesGate) -> Vec<KernelError> {
        let mut config = lock(&self.config);
        let current = |known: &Interface| present.iter().find(|interface| interface.ifindex == known.ifindex).cloned();
        let config = &mut *config;
        for known in config.client_interfaces.iter_mut().chain(config.links.iter_mut().map(|link| &mut link.interface))
        {
            *known = current(known).unwrap_or_else(|| known.clone());
        }
        config.others = present.iter().filter(|it| config.own_interfaces().all(|own| own != *it)).cloned().collect();
        let coverage = match plan(config, Some(nftables)) {
            Ok(coverage) => coverage,
            Err(error) => return vec![error],
        };
        let renamed = |hook: &Hook| match hook.interface.ifindex {
            LOOPBACK => Some(hook.clone()),
            _ => Some(Hook { interface: current(&hook.interface)?, ..hook.clone() }),
        };
        let is_wanted = |hook: &Hook| match hook.program {
            _ if !config.others.contains(&hook.interface) => true,
            GATE_OTHER | TUNNEL_EGRESS => coverage.gated.contains(&hook.interface),
            _ => coverage.has_programs(&hook.interface),
        };
        let (hooks, unwanted): (Vec<_>, Vec<_>) = self.hooks().iter().filter_map(renamed).partition(is_wanted);

        let dir = bpffs::version_dir(&self.node_dir);
        let voter = clsact::voter(config);
        let mut attacher = Attacher { ebpf: None, dir: &dir, chain: config.chain, voter, hooks };
        let mut errors = Vec::new();
        for interface in coverage.gated.iter().chain(&coverage.marked) {
            errors.extend(attach_other(&mut attacher, interface, &coverage).err());
        }
        errors.extend(coverage.open.into_iter().map(|open| KernelError::IngressQdisc { interface: open.name }));
        if !unwanted.is_empty() {
            clsact::remove_except(voter, &attacher.hooks);
        }
        errors.extend(attacher.remove_stale().err());
        *lock(&self.hooks) = Arc::from(attacher.hooks);
        errors
    }

    /// Records that a backplane link has moved to another interface. [`Self::reattach`] applies it.
    pub(crate) fn replace_link(&self, link: usize, interface: &Interface) {
        let mut config = lock(&self.config);
        let Some(slot) = config.links.get_mut(link) else { return };
        let former = std::mem::replace(&mut slot.interface, interface.clone());
        config.others.retain(|other| other.ifindex != interface.ifindex);
        let in_use =
            config.client_interfaces.contains(&former) || config.links.iter().any(|link| link.interface == former);
        if !in_use && interfaces::query(former.ifindex).is_ok() {
            config.others.push(former);
        }
    }

    /// Returns the gate and heartbeat programs that were removed or no longer run first. Interfaces that no
    /// longer exist are ignored. If there are many other interfaces, each call checks some of them.
    pub(crate) fn displaced(&self) -> Vec<DisplacedProgram> {
        let hooks = self.hooks();
        let others: Vec<&Hook> =
            hooks.iter().filter(|hook| [GATE_OTHER, TUNNEL_EGRESS].contains(&hook.program)).collect();
        let mut turns = others.chunks(ATTACHED_MAX + baton_ebpf::wire::LINKS_MAX);
        let others = turns.nth(self.searches.fetch_add(1, Relaxed) % turns.len().max(1)).unwrap_or_default();
        let own = hooks.iter().filter(|hook| [GATE_INGRESS, GATE_EGRESS, HEARTBEAT_INGRESS].contains(&hook.program));
        let doubtful = own.chain(others.iter().copied()).filter(|hook| !hook.is_certainly_first(&hooks));
        let found = doubtful.filter_map(|hook| {
            let before = hook.programs_before().ok()?;
            let removed = before.is_none();
            // A removed interface has empty chains.
            if before == Some(0) || interfaces::query(hook.interface.ifindex).is_err() {
                return None;
            }
            Some(DisplacedProgram { program: hook.program, interface: hook.interface.name.clone(), removed })
        });
        found.collect()
    }

    /// Attaches all programs again at the head of their chains, as at startup, and keeps the maps.
    pub(crate) fn reattach(&self, nftables: &NftablesGate) -> Result<(), KernelError> {
        let exists = |interface: &Interface| interfaces::query(interface.ifindex).is_ok();
        let mut config = lock(&self.config).clone();
        config.client_interfaces.retain(exists);
        config.others.retain(exists);
        config.links.retain(|link| exists(&link.interface));
        let dir = bpffs::version_dir(&self.node_dir);
        self.rescue_heartbeats(&config, &dir);
        let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
        let hooks = attach_programs(&mut ebpf, &dir, &self.node_dir, &config, &plan(&config, Some(nftables))?)?;
        *lock(&self.hooks) = Arc::from(hooks);
        Ok(())
    }

    /// Puts the heartbeat program in front on the links whose gate is displaced. A chain takes no program twice, so
    /// the gate has to be verified again, which takes longer than a lease.
    fn rescue_heartbeats(&self, config: &KernelConfig, dir: &Path) {
        let voter = clsact::voter(config);
        let mut attacher = Attacher { ebpf: None, dir, chain: config.chain, voter, hooks: Vec::new() };
        for hook in self.hooks().iter().filter(|hook| hook.program == GATE_INGRESS) {
            if config.present_links().any(|link| link.interface == hook.interface)
                && hook.is_first() == Some(false)
                && let Err(error) = attacher.tc(HEARTBEAT_INGRESS, &hook.interface, TcAttachType::Ingress, None)
            {
                tracing::debug!(%error, "cannot handle heartbeats until the gate is restored");
            }
        }
    }

    /// Returns the client-facing interfaces that have a foreign XDP program, with the program's ID.
    pub(crate) fn xdp_bypasses(&self) -> io::Result<Vec<(Interface, u32)>> {
        let mut found = Vec::new();
        for hook in self.hooks().iter().filter(|hook| hook.program == GATE_EGRESS) {
            let xdp = match interfaces::xdp_program(hook.interface.ifindex) {
                // A removed interface receives nothing.
                Err(error) if error.raw_os_error() == Some(libc::ENODEV) => None,
                result => result?,
            };
            if let Some(program) = xdp
                && !self.hooks().iter().any(|own| own.program_id == program)
            {
                found.push((hook.interface.clone(), program));
            }
        }
        Ok(found)
    }

    /// Removes everything if the pins may end with the agent's container, but its filters would not.
    pub(crate) fn detach_if_transient(&self) -> Result<(), KernelError> {
        let has_filters = self.hooks().iter().any(|hook| hook.mechanism == Mechanism::Clsact);
        if has_filters && bpffs::is_transient(&self.node_dir) { self.detach() } else { Ok(()) }
    }

    /// Removes all filters and pins.
    pub(crate) fn detach(&self) -> Result<(), KernelError> {
        *lock(&self.hooks) = Arc::default();
        clsact::remove_except(clsact::voter(&lock(&self.config)), &[]);
        bpffs::remove(&self.node_dir)
    }
}

/// Installs the gate in nftables if it should cover the other interfaces, and returns what is left to do.
fn plan(config: &KernelConfig, nftables: Option<&NftablesGate>) -> Result<Coverage, KernelError> {
    let survey = Survey::take(config)?;
    let has_nftables = nftables.is_some_and(|gate| gate.serve(Need::OtherInterfaces, survey.reason_for_nftables()));
    Ok(survey.coverage(has_nftables))
}

/// Removes the programs of an earlier agent or of a failed attempt to attach. They would intercept
/// and acknowledge heartbeats before user space sees them.
pub(crate) fn remove_leftovers(config: &KernelConfig) -> Result<(), KernelError> {
    let node = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let (present, former) = (node.exists(), former_name::remove(config)?);
    if present {
        bpffs::remove(&node)?;
    }
    let had_leftovers = present || former;
    clsact::remove_except(clsact::voter(config), &[]);
    if had_leftovers {
        host::wait_for_programs();
    }
    Ok(())
}

/// A gate program that is not first in its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisplacedProgram {
    pub program: &'static str,
    pub interface: String,
    /// Whether the program is missing. Otherwise, foreign programs run before it.
    pub removed: bool,
}

impl fmt::Display for DisplacedProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, interface, removed } = self;
        let problem = if *removed { "was removed from" } else { "runs after another BPF program on" };
        write!(f, "{program} {problem} {interface}")
    }
}
