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
pub struct Displaced {
    /// Its name.
    pub program: &'static str,
    /// The device.
    pub device: String,
    /// It is not there at all; else others run before it.
    pub gone: bool,
}

impl fmt::Display for Displaced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { program, device, gone } = self;
        let what = if *gone { "was removed from" } else { "runs after another BPF program on" };
        write!(f, "{program} {what} {device}")
    }
}

impl Kernel {
    /// The gate's programs that were removed, or that others were put before. A device that is gone needs none.
    /// To be called in the agent's network namespace.
    pub fn displaced(&self) -> Vec<Displaced> {
        let gate = [GATE_INGRESS, GATE_EGRESS, GATE_OTHER, TUNNEL_EGRESS];
        let hooks = self.hooks();
        let found = hooks.iter().filter(|hook| gate.contains(&hook.program)).filter_map(|hook| {
            let before = hook.programs_before().ok()?;
            let gone = before.is_none();
            // The lists of a device that is gone are empty.
            if before == Some(0) || device::look(hook.device.ifindex).is_err() {
                return None;
            }
            Some(Displaced { program: hook.program, device: hook.device.name.clone(), gone })
        });
        found.collect()
    }

    /// Puts all programs back, first on their devices, as a start does; the maps stay as they are. Takes some ten milliseconds.
    ///
    /// # Errors
    /// As [`super::attach`]. What is served on a device without the gate knows no lease then.
    pub fn put_back(&self) -> Result<(), KernelError> {
        let Some(bpf) = &self.bpf else { return Ok(()) };
        let is_there = |device: &super::Device| device::look(device.ifindex).is_ok();
        let mut config = bpf.config().clone();
        config.fronts.retain(is_there);
        config.others.retain(is_there);
        config.links.retain(|link| is_there(&link.device));
        let folder = bpffs::version_folder(&bpf.folder);
        let mut ebpf = object::load(Some(&folder), !config.macs.is_empty())?;
        let hooks = attach_programs(&mut ebpf, &folder, &bpf.folder, &config)?;
        *bpf.hooks() = Arc::from(hooks);
        Ok(())
    }
}
