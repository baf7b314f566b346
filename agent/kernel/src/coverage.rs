//! Keeps the programs attached while interfaces appear, disappear and are renamed.

use std::sync::Arc;

use super::{
    Bpf, Interface, Kernel,
    attachments::attach_other,
    bpffs, device,
    error::KernelError,
    ethernet_address, filters,
    hooks::{Attacher, Hook},
    interfaces::LOOPBACK,
};

impl Kernel {
    /// Makes the gate cover exactly these interfaces, which are all that exist except loopback.
    /// Must be called in the agent's network namespace.
    ///
    /// Returns an error for each interface that could not be covered. The next call retries those.
    pub fn cover_interfaces(&self, present: &[Interface]) -> Vec<KernelError> {
        let Some(bpf) = &self.bpf else { return Vec::new() };
        let mut config = bpf.config();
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

        let dir = bpffs::version_dir(&bpf.dir);
        let voter = filters::voter(config);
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
        *bpf.hooks() = Arc::from(attacher.hooks);
        errors
    }

    /// Moves the programs of a backplane link to the interface that has the link's address now.
    ///
    /// # Errors
    /// The interface is not an Ethernet interface, or the programs cannot be attached.
    pub fn move_backplane(&self, link: usize, interface: &Interface) -> Result<(), KernelError> {
        let Some(bpf) = &self.bpf else { return Ok(()) };
        ethernet_address(interface)?;
        bpf.replace_link(link, interface);
        self.reattach()?;
        // Only now do the programs treat packets on that interface as heartbeats.
        if let Some(word) = self.tables.control().link_ifindex.get(link) {
            word.store(u64::from(interface.ifindex));
        }
        Ok(())
    }
}

impl Bpf {
    fn replace_link(&self, link: usize, interface: &Interface) {
        let mut config = self.config();
        let Some(slot) = config.links.get_mut(link) else { return };
        let former = std::mem::replace(&mut slot.interface, interface.clone());
        config.others.retain(|other| other.ifindex != interface.ifindex);
        let in_use =
            config.client_interfaces.contains(&former) || config.links.iter().any(|link| link.interface == former);
        if !in_use && device::query(former.ifindex).is_ok() {
            config.others.push(former);
        }
    }
}
