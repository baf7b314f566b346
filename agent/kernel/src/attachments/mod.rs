//! Keeps the programs attached while interfaces appear, disappear and are renamed, and while other
//! software removes filters or inserts its own in front.
//!
//! Everything in this module must run in the agent's network namespace.

mod clsact;
mod former_name;
mod hooks;
mod order;

use std::{
    fmt, io,
    path::PathBuf,
    sync::{Arc, Mutex},
};

pub use self::hooks::{Chain, Hook, Mechanism};
use self::{
    hooks::Attacher,
    order::{attach_other, attach_programs},
};
use crate::{
    Interface, KernelConfig, KernelError,
    bpf::{
        bpffs,
        object::{self, GATE_EGRESS, GATE_INGRESS, GATE_OTHER, TUNNEL_EGRESS},
    },
    host,
    interfaces::{self, LOOPBACK},
    lock,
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
}

impl Attachments {
    /// Attaches the programs of a loaded object, and pins them under `node_dir`.
    pub(crate) fn attach(ebpf: &mut aya::Ebpf, node_dir: PathBuf, config: &KernelConfig) -> Result<Self, KernelError> {
        let hooks = attach_programs(ebpf, &bpffs::version_dir(&node_dir), &node_dir, config)?;
        let config = Mutex::new(KernelConfig { key: [0; 2], other_key: None, ..config.clone() });
        Ok(Self { hooks: Mutex::new(hooks.into()), node_dir, config })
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
    pub(crate) fn cover_interfaces(&self, present: &[Interface]) -> Vec<KernelError> {
        let mut config = lock(&self.config);
        let current = |known: &Interface| present.iter().find(|interface| interface.ifindex == known.ifindex).cloned();
        let config = &mut *config;
        for known in config.client_interfaces.iter_mut().chain(config.links.iter_mut().map(|link| &mut link.interface))
        {
            *known = current(known).unwrap_or_else(|| known.clone());
        }
        config.others = config.others.iter().filter_map(current).collect();
        let renamed = |hook: &Hook| match hook.interface.ifindex {
            LOOPBACK => Some(hook.clone()),
            _ => Some(Hook { interface: current(&hook.interface)?, ..hook.clone() }),
        };
        let hooks = self.hooks().iter().filter_map(renamed).collect();

        let dir = bpffs::version_dir(&self.node_dir);
        let voter = clsact::voter(config);
        let mut attacher = Attacher { ebpf: None, dir: &dir, chain: config.chain, voter, hooks };
        let mut errors = Vec::new();
        for interface in present {
            if attacher.hooks.iter().any(|hook| hook.interface.ifindex == interface.ifindex) {
                continue;
            }
            match attach_other(&mut attacher, interface) {
                Ok(()) => config.others.push(interface.clone()),
                Err(error) => errors.push(error),
            }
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

    /// Returns the gate programs that were removed or no longer run first. Interfaces that no
    /// longer exist are ignored.
    pub(crate) fn displaced(&self) -> Vec<DisplacedProgram> {
        let gate = [GATE_INGRESS, GATE_EGRESS, GATE_OTHER, TUNNEL_EGRESS];
        let hooks = self.hooks();
        let found = hooks.iter().filter(|hook| gate.contains(&hook.program)).filter_map(|hook| {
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
    /// This takes about 10 ms.
    pub(crate) fn reattach(&self) -> Result<(), KernelError> {
        let exists = |interface: &Interface| interfaces::query(interface.ifindex).is_ok();
        let mut config = lock(&self.config).clone();
        config.client_interfaces.retain(exists);
        config.others.retain(exists);
        config.links.retain(|link| exists(&link.interface));
        let dir = bpffs::version_dir(&self.node_dir);
        let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
        let hooks = attach_programs(&mut ebpf, &dir, &self.node_dir, &config)?;
        *lock(&self.hooks) = Arc::from(hooks);
        Ok(())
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

    /// Removes all filters and pins.
    pub(crate) fn detach(self) -> Result<(), KernelError> {
        let voter = clsact::voter(&lock(&self.config));
        self.hooks().iter().for_each(|hook| hook.remove_filter(voter));
        bpffs::remove(&self.node_dir)
    }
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
    let links = config.present_links().map(|link| &link.interface);
    for interface in config.client_interfaces.iter().chain(&config.others).chain(links).chain([&interfaces::loopback()])
    {
        hooks::remove_filters(interface, clsact::voter(config));
    }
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
