//! Keeps the programs attached while interfaces appear, disappear and are renamed.

use std::sync::Arc;

use super::{
    Bpf, Device, Kernel,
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
    pub fn cover(&self, present: &[Device]) -> Vec<KernelError> {
        let Some(bpf) = &self.bpf else { return Vec::new() };
        let mut config = bpf.config();
        let current = |known: &Device| present.iter().find(|device| device.ifindex == known.ifindex).cloned();
        let config = &mut *config;
        for known in config.fronts.iter_mut().chain(config.links.iter_mut().map(|link| &mut link.device)) {
            *known = current(known).unwrap_or_else(|| known.clone());
        }
        config.others = config.others.iter().filter_map(current).collect();
        let renamed = |hook: &Hook| match hook.device.ifindex {
            LOOPBACK => Some(hook.clone()),
            _ => Some(Hook { device: current(&hook.device)?, ..hook.clone() }),
        };
        let hooks = self.hooks().iter().filter_map(renamed).collect();

        let folder = bpffs::version_folder(&bpf.folder);
        let voter = filters::voter(config);
        let mut attacher = Attacher { ebpf: None, folder: &folder, chain: config.chain, voter, hooks };
        let mut errors = Vec::new();
        for device in present {
            if attacher.hooks.iter().any(|hook| hook.device.ifindex == device.ifindex) {
                continue;
            }
            match attach_other(&mut attacher, device) {
                Ok(()) => config.others.push(device.clone()),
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
    pub fn move_backplane(&self, link: usize, device: &Device) -> Result<(), KernelError> {
        let Some(bpf) = &self.bpf else { return Ok(()) };
        ethernet_address(device)?;
        bpf.replace_link(link, device);
        self.put_back()?;
        // Only now do the programs treat packets on that interface as heartbeats.
        if let Some(word) = self.tables.control().link_ifindex.get(link) {
            word.store(u64::from(device.ifindex));
        }
        Ok(())
    }
}

impl Bpf {
    fn replace_link(&self, link: usize, device: &Device) {
        let mut config = self.config();
        let Some(slot) = config.links.get_mut(link) else { return };
        let former = std::mem::replace(&mut slot.device, device.clone());
        config.others.retain(|other| other.ifindex != device.ifindex);
        let in_use = config.fronts.contains(&former) || config.links.iter().any(|link| link.device == former);
        if !in_use && device::look(former.ifindex).is_ok() {
            config.others.push(former);
        }
    }
}
