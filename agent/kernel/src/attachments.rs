//! Which program is put on which device, and in which order.

use std::path::Path;

use aya::programs::TcAttachType;
use baton_host::causes::causes;

use super::{
    Device, KernelConfig, LinkHook, bpffs, device,
    error::KernelError,
    features::Features,
    filters, former_name,
    hooks::{Attacher, Hook},
    host, interfaces,
    object::{
        self, BEAT_EGRESS, BEAT_INGRESS, GATE_EGRESS, GATE_INGRESS, GATE_OTHER, MAC_EGRESS, MAC_INGRESS,
        ORIGIN_INGRESS, STEER_INGRESS, STEER_LOCAL, TUNNEL_EGRESS, TUNNEL_INGRESS,
    },
};

/// Puts the programs on all devices, and removes what an earlier agent has left of others.
pub(super) fn attach_programs(
    ebpf: &mut aya::Ebpf,
    folder: &Path,
    node: &Path,
    config: &KernelConfig,
) -> Result<Vec<Hook>, KernelError> {
    let voter = filters::voter(config);
    let mut attacher = Attacher { ebpf: Some(ebpf), folder, chain: config.chain, voter, hooks: Vec::new() };
    attach_all(&mut attacher, config)?;
    attacher.remove_stale()?;
    let hooks = attacher.hooks;
    for program in object::loaded(!config.macs.is_empty()) {
        object::pin_program(ebpf, program, folder)?;
    }
    bpffs::remove_other_versions(node)?;
    Ok(hooks)
}

/// Attaches the gate to an interface that is not a front. An interface that has just been removed needs no gate.
pub(super) fn attach_other(attacher: &mut Attacher<'_>, other: &Device) -> Result<(), KernelError> {
    let before = attacher.hooks.len();
    let seen = device::look(other.ifindex).map_err(|source| KernelError::Device { device: other.name.clone(), source });
    let attached = seen.and_then(|seen| {
        let (egress, ingress) =
            if seen.mac.is_some() { (GATE_OTHER, ORIGIN_INGRESS) } else { (TUNNEL_EGRESS, TUNNEL_INGRESS) };
        attacher.tc(egress, other, TcAttachType::Egress, None)?;
        attacher.tc(ingress, other, TcAttachType::Ingress, None)
    });
    attached.or_else(|error| {
        attacher.hooks.truncate(before);
        let removed = device::look(other.ifindex).is_err_and(|error| error.raw_os_error() == Some(libc::ENODEV));
        if removed { Ok(()) } else { Err(error) }
    })
}

fn attach_all(attacher: &mut Attacher<'_>, config: &KernelConfig) -> Result<(), KernelError> {
    // The gate first: nothing is served that it has not seen.
    for front in &config.fronts {
        attacher.tc(GATE_INGRESS, front, TcAttachType::Ingress, None)?;
        attacher.tc(GATE_EGRESS, front, TcAttachType::Egress, None)?;
        for (program, direction) in [(MAC_INGRESS, TcAttachType::Ingress), (MAC_EGRESS, TcAttachType::Egress)] {
            if config.macs.is_empty() {
                attacher.without(program, front, direction);
            } else {
                // After the gate, and so before it in the chain: it steers only what is sent to this machine.
                attacher.tc(program, front, direction, None)?;
            }
        }
        // Before the gate, which may send the packet elsewhere.
        attacher.tc(ORIGIN_INGRESS, front, TcAttachType::Ingress, None)?;
    }
    if !config.fronts.is_empty() {
        attacher.tc(STEER_LOCAL, &interfaces::loopback(), TcAttachType::Egress, None)?;
    }
    // A route may lead over the backplane, and what leaves by it may be forwarded by another machine.
    let links = config.links.iter().map(|link| &link.device).filter(|device| !config.fronts.contains(device));
    for other in config.others.iter().chain(links) {
        attach_other(attacher, other)?;
    }
    // Only now: what it left on the fronts was never without a gate. And before XDP, of which a device has one program.
    if former_name::remove(config)? {
        host::wait_for_programs();
    }
    let features = Features::of_kernel();
    for link in &config.links {
        // Before the heartbeats' program, so that in a TCX chain that one comes first.
        attacher.tc(STEER_INGRESS, &link.device, TcAttachType::Ingress, None)?;
        if !features.exchange {
            continue;
        }
        attacher.tc(BEAT_EGRESS, &link.device, TcAttachType::Egress, None)?;
        let fallback = match link.hook {
            LinkHook::Xdp if !features.xdp => {
                Some("XDP cannot read heartbeats on this kernel (requires Linux 5.18)".to_owned())
            }
            LinkHook::Xdp => attacher.xdp(&link.device).err().map(|error| causes(&error)),
            LinkHook::Auto | LinkHook::Tc => None,
        };
        if link.hook != LinkHook::Xdp || fallback.is_some() {
            attacher.tc(BEAT_INGRESS, &link.device, TcAttachType::Ingress, fallback)?;
        }
    }
    Ok(())
}
