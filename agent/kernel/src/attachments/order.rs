//! Determines which programs are attached to which interfaces, and in which order.

use std::path::Path;

use aya::programs::TcAttachType;
use baton_host::causes::causes;

use super::{
    clsact,
    coverage::Coverage,
    former_name,
    hooks::{Attacher, Hook},
};
use crate::{
    Features, Interface, KernelConfig, KernelError, LinkHook,
    bpf::{
        bpffs,
        object::{
            self, GATE_EGRESS, GATE_INGRESS, GATE_OTHER, HEARTBEAT_EGRESS, HEARTBEAT_INGRESS, MAC_EGRESS, MAC_INGRESS,
            ORIGIN_INGRESS, STEER_INGRESS, STEER_LOCAL, TUNNEL_EGRESS, TUNNEL_INGRESS,
        },
    },
    host, interfaces,
};

/// Attaches the programs to all interfaces, and removes an earlier agent's attachments that are no
/// longer needed.
pub(super) fn attach_programs(
    ebpf: &mut aya::Ebpf,
    dir: &Path,
    node: &Path,
    config: &KernelConfig,
    coverage: &Coverage,
) -> Result<Vec<Hook>, KernelError> {
    clsact::refuse_ingress_qdisc(config.chain, config.own_interfaces())?;
    let voter = clsact::voter(config);
    let mut attacher = Attacher { ebpf: Some(ebpf), dir, chain: config.chain, voter, hooks: Vec::new() };
    attach_all(&mut attacher, config, coverage)?;
    attacher.remove_stale()?;
    let hooks = attacher.hooks;
    clsact::remove_except(voter, &hooks);
    for program in object::loaded(!config.macs.is_empty()) {
        object::pin_program(ebpf, program, dir)?;
    }
    bpffs::remove_other_versions(node)?;
    Ok(hooks)
}

/// Attaches the programs that an interface that is not client-facing still lacks. An interface that has
/// just been removed needs none.
pub(super) fn attach_other(
    attacher: &mut Attacher<'_>,
    other: &Interface,
    coverage: &Coverage,
) -> Result<(), KernelError> {
    if attacher.has(GATE_OTHER, other) || attacher.has(TUNNEL_EGRESS, other) {
        return Ok(());
    }
    let before = attacher.hooks.len();
    let info = interfaces::query(other.ifindex)
        .map_err(|source| KernelError::Interface { interface: other.name.clone(), source });
    let attached = info.and_then(|info| {
        let (egress, ingress) =
            if info.mac.is_some() { (GATE_OTHER, ORIGIN_INGRESS) } else { (TUNNEL_EGRESS, TUNNEL_INGRESS) };
        if !coverage.marked.contains(other) {
            attacher.tc(egress, other, TcAttachType::Egress, None)?;
        }
        if !attacher.has(ingress, other) {
            attacher.tc(ingress, other, TcAttachType::Ingress, None)?;
        }
        let (cluster, _) = attacher.voter;
        if other.name == interfaces::tunnel_name(cluster as u32) {
            attacher.tc(STEER_INGRESS, other, TcAttachType::Ingress, None)?;
        }
        Ok(())
    });
    attached.or_else(|error| {
        attacher.hooks.truncate(before);
        let removed = interfaces::query(other.ifindex).is_err_and(|error| error.raw_os_error() == Some(libc::ENODEV));
        if removed { Ok(()) } else { Err(error) }
    })
}

fn attach_all(attacher: &mut Attacher<'_>, config: &KernelConfig, coverage: &Coverage) -> Result<(), KernelError> {
    // Attach the gate first, so that no traffic is served without it.
    for interface in &config.client_interfaces {
        attacher.tc(GATE_INGRESS, interface, TcAttachType::Ingress, None)?;
        attacher.tc(GATE_EGRESS, interface, TcAttachType::Egress, None)?;
        if !config.macs.is_empty() {
            // Attaching after the gate puts these programs before it in the chain. The gate steers
            // only frames addressed to this machine.
            attacher.tc(MAC_INGRESS, interface, TcAttachType::Ingress, None)?;
            attacher.tc(MAC_EGRESS, interface, TcAttachType::Egress, None)?;
        }
    }
    if !config.client_interfaces.is_empty() {
        attacher.tc(STEER_LOCAL, &interfaces::loopback(), TcAttachType::Egress, None)?;
    }
    // A route may lead over the backplane, and another machine may forward what leaves through it.
    let links =
        config.present_links().map(|link| &link.interface).filter(|device| !config.client_interfaces.contains(device));
    for other in coverage.gated.iter().chain(&coverage.marked).chain(links) {
        attach_other(attacher, other, coverage)?;
    }
    // Do this after attaching the gate, so that the client-facing interfaces are never ungated, and
    // before attaching XDP, because an interface can have only one XDP program.
    if former_name::remove(config)? {
        host::wait_for_programs();
    }
    let features = Features::detect();
    for link in config.present_links() {
        // An IP tunnel carries heartbeats, but no Ethernet frames.
        if link.interface.ifindex != interfaces::LOOPBACK
            && interfaces::query(link.interface.ifindex).is_ok_and(|found| found.mac.is_none())
        {
            if features.atomic_exchange {
                attacher.tc(object::HEARTBEAT_IP_EGRESS, &link.interface, TcAttachType::Egress, None)?;
                attacher.tc(object::HEARTBEAT_IP_INGRESS, &link.interface, TcAttachType::Ingress, None)?;
            }
            continue;
        }
        let fallback = match link.hook {
            _ if !features.atomic_exchange => None,
            LinkHook::Xdp if !features.xdp => {
                Some("XDP cannot read heartbeats on this kernel (requires Linux 5.18)".to_owned())
            }
            LinkHook::Xdp => attacher.xdp(&link.interface).err().map(|error| causes(&error)),
            LinkHook::Auto | LinkHook::Tc => None,
        };
        // An arbiter has no VIPs, so it can only be routing their packets.
        if !config.client_interfaces.is_empty() && !attacher.has(GATE_INGRESS, &link.interface) {
            attacher.tc(GATE_INGRESS, &link.interface, TcAttachType::Ingress, None)?;
        }
        if !features.atomic_exchange {
            continue;
        }
        attach_heartbeats(attacher, &link.interface, TcAttachType::Egress, None)?;
        if link.hook != LinkHook::Xdp || fallback.is_some() {
            attach_heartbeats(attacher, &link.interface, TcAttachType::Ingress, fallback)?;
        }
    }
    if features.atomic_exchange {
        attach_to_other_cards(attacher, config, coverage);
    }
    Ok(())
}

/// Attaches a heartbeat program, unless the interface has the gate, which includes it.
fn attach_heartbeats(
    attacher: &mut Attacher<'_>,
    interface: &Interface,
    direction: TcAttachType,
    fallback: Option<String>,
) -> Result<(), KernelError> {
    let (gate, program) = match direction {
        TcAttachType::Ingress => (GATE_INGRESS, HEARTBEAT_INGRESS),
        _ => (GATE_EGRESS, HEARTBEAT_EGRESS),
    };
    let is_gate = |hook: &&mut Hook| hook.program == gate && hook.interface.ifindex == interface.ifindex;
    let Some(hook) = attacher.hooks.iter_mut().find(is_gate) else {
        return attacher.tc(program, interface, direction, fallback);
    };
    hook.fallback = fallback;
    Ok(())
}

/// Handles heartbeats on the cards that are not links. Linux answers ARP for a link's address on every
/// card of the same switch, and may send through any card of the same subnet.
fn attach_to_other_cards(attacher: &mut Attacher<'_>, config: &KernelConfig, coverage: &Coverage) {
    let links: Vec<u32> = config.present_links().map(|link| link.interface.ifindex).collect();
    for card in interfaces::other_cards(&links) {
        if !coverage.has_programs(&card.interface) && !config.client_interfaces.contains(&card.interface) {
            continue;
        }
        let mut attached = attach_heartbeats(attacher, &card.interface, TcAttachType::Ingress, None);
        if attached.is_ok() && card.shares_subnet {
            attached = attach_heartbeats(attacher, &card.interface, TcAttachType::Egress, None);
        }
        if let Err(error) = attached {
            // The interface may just have been removed, and the status reports a link without heartbeats.
            tracing::debug!(error = causes(&error), "cannot handle heartbeats on another interface");
        }
    }
}
