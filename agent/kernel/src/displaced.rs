//! Whether the gate is still where it was put. Other programs' daemons remove filters, replace them, and put their own before ours.

use std::{fmt, sync::Arc};

use super::{
    Kernel,
    attachments::attach_programs,
    bpffs, device,
    error::KernelError,
    object::{self, GATE_EGRESS, GATE_INGRESS, GATE_OTHER, TUNNEL_EGRESS},
};

/// A program of the gate that is not the first on its device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DisplacedProgram {
    /// Its name.
    pub program: &'static str,
    /// The device.
    pub interface: String,
    /// It is not there at all; else others run before it.
    pub removed: bool,
}

impl fmt::Display for DisplacedProgram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, interface, removed } = self;
        let problem = if *removed { "was removed from" } else { "runs after another BPF program on" };
        write!(f, "{program} {problem} {interface}")
    }
}

impl Kernel {
    /// The gate's programs that were removed, or that others were put before. A device that is gone needs none.
    /// To be called in the agent's network namespace.
    pub fn displaced(&self) -> Vec<DisplacedProgram> {
        let gate = [GATE_INGRESS, GATE_EGRESS, GATE_OTHER, TUNNEL_EGRESS];
        let hooks = self.hooks();
        let found = hooks.iter().filter(|hook| gate.contains(&hook.program)).filter_map(|hook| {
            let before = hook.programs_before().ok()?;
            let removed = before.is_none();
            // The lists of a device that is gone are empty.
            if before == Some(0) || device::query(hook.interface.ifindex).is_err() {
                return None;
            }
            Some(DisplacedProgram { program: hook.program, interface: hook.interface.name.clone(), removed })
        });
        found.collect()
    }

    /// Puts all programs back, first on their devices, as a start does; the maps stay as they are. Takes some ten milliseconds.
    ///
    /// # Errors
    /// As [`super::attach`]. What is served on a device without the gate knows no lease then.
    pub fn reattach(&self) -> Result<(), KernelError> {
        let Some(bpf) = &self.bpf else { return Ok(()) };
        let exists = |interface: &super::Interface| device::query(interface.ifindex).is_ok();
        let mut config = bpf.config().clone();
        config.client_interfaces.retain(exists);
        config.others.retain(exists);
        config.links.retain(|link| exists(&link.interface));
        let dir = bpffs::version_dir(&bpf.dir);
        let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
        let hooks = attach_programs(&mut ebpf, &dir, &bpf.dir, &config)?;
        *bpf.hooks() = Arc::from(hooks);
        Ok(())
    }
}
