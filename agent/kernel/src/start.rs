//! Sets up the datapath for a new incarnation, with or without BPF.

use std::sync::Arc;

use baton_host::causes::causes;
use tracing::warn;

use crate::{
    Chain, Enforcement, ExitMonitor, Interface, Kernel, KernelConfig, KernelError, Tables,
    attachments::{self, Attachments},
    bpf::{bpffs, object},
    host,
    interfaces::{self, Interfaces},
    maps::GateMaps,
    nftables::{Need, NftablesGate},
};

/// Loads, pins and attaches the programs, reusing an earlier agent's pins, and starts a new
/// incarnation.
///
/// # Errors
/// If a step fails after the first write to the tables, the gates stay closed and the floors stay
/// infinite.
pub fn attach(config: &KernelConfig) -> Result<Kernel, KernelError> {
    config.validate()?;
    host::refuse_time_namespace()?;
    let client_macs = config.client_interfaces.iter().map(ethernet_address).collect::<Result<Vec<_>, _>>()?;

    bpffs::ensure_mounted(&config.bpffs)?;
    let node = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let dir = bpffs::version_dir(&node);
    bpffs::create(&dir)?;

    let mut ebpf = object::load(Some(&dir), !config.macs.is_empty())?;
    let tables = Arc::new(object::tables(&ebpf)?);
    // An earlier agent's programs may still be running. Disable them, and then wait for the
    // invocations that had already begun.
    tables.quiesce();
    host::wait_for_programs();
    tables.wait_for_renewals(tables.control().lease_ns.load());
    tables.clear_lease();
    tables.configure(config);
    for (number, (interface, mac)) in config.client_interfaces.iter().zip(client_macs).enumerate() {
        tables.steering().set_client_interface(number, interface.ifindex, mac);
    }
    // Fill the maps before attaching, and before another version's programs are removed. A gate
    // that does not know a VIP would pass traffic for an address that an earlier agent left on the
    // interface, while another node serves it.
    let mut maps = GateMaps::take(&mut ebpf)?;
    maps.set_vips(&tables, &config.vips)?;
    maps.set_macs(&tables, &config.macs)?;

    let nftables = NftablesGate::new(&tables, config);
    let attachments =
        Attachments::attach(&mut ebpf, node, &outlast_container(config, Some(&nftables)), Some(&nftables))?;
    nftables.remove_leftover()?;
    let exits = start_exit_monitor(&mut ebpf, config);
    tables.publish(config.incarnation);
    Ok(Kernel::with_bpf(tables, nftables, maps, attachments, exits))
}

/// Makes sure that a gate remains if the agent's container is killed, and takes the pins with it. Returns
/// the configuration for attaching.
pub(crate) fn outlast_container(config: &KernelConfig, nftables: Option<&NftablesGate>) -> KernelConfig {
    let is_at_risk = !config.client_interfaces.is_empty() && bpffs::is_transient(&config.bpffs);
    if is_at_risk
        && !nftables
            .is_some_and(|gate| gate.serve(Need::Container, Some("the BPF programs may end with the container")))
    {
        // A clsact filter needs no pin.
        return KernelConfig { chain: Chain::Clsact, ..config.clone() };
    }
    config.clone()
}

/// Checks that a gate could protect these client-facing interfaces.
pub fn validate(client_interfaces: &[Interface]) -> Result<(), KernelError> {
    client_interfaces.iter().try_for_each(|interface| ethernet_address(interface).map(drop))
}

/// Checks that the kernel accepts the programs, and could attach them. Nothing is attached or pinned.
pub(crate) fn rehearse(interfaces: Option<&Interfaces>) -> Result<(), KernelError> {
    let own = interfaces.iter().flat_map(|found| found.client_interfaces.iter().chain(found.present_links()));
    attachments::refuse_ingress_qdisc(Chain::Auto, own)?;
    object::load(None, true).map(drop)
}

/// Creates the tables without BPF. The agent then handles heartbeats itself, and no gate is
/// enforced.
///
/// # Errors
/// Fails if an earlier agent's programs cannot be removed, because they would keep acknowledging
/// heartbeats by their own floors and break this agent's promises.
pub fn in_memory(config: &KernelConfig) -> Result<Kernel, KernelError> {
    without_bpf(config, Enforcement::None)
}

/// Like [`in_memory`], but nftables enforces the gate.
pub fn with_nftables(config: &KernelConfig) -> Result<Kernel, KernelError> {
    validate(&config.client_interfaces)?;
    without_bpf(config, Enforcement::Nftables)
}

fn without_bpf(config: &KernelConfig, enforcement: Enforcement) -> Result<Kernel, KernelError> {
    config.validate()?;
    host::refuse_time_namespace()?;
    let tables = Tables::in_memory()?;
    tables.quiesce();
    tables.configure(config);
    // The new gate is in place before the old one is removed.
    let kernel = Kernel::without_bpf(tables, config, enforcement)?;
    attachments::remove_leftovers(config)?;
    kernel.publish(config.incarnation);
    Ok(kernel)
}

/// Returns the MAC address of an interface. Fails unless it is an Ethernet interface.
pub(crate) fn ethernet_address(interface: &Interface) -> Result<[u8; 6], KernelError> {
    let info = interfaces::query(interface.ifindex)
        .map_err(|source| KernelError::Interface { interface: interface.name.clone(), source })?;
    info.mac.map(|mac| mac.0).ok_or_else(|| {
        KernelError::Config(format!(
            "{} is not an Ethernet interface; VIPs require one, so name another in `interfaces`",
            interface.name
        ))
    })
}

/// The exit monitor is optional. Without it, exits are detected through pidfds.
pub(crate) fn start_exit_monitor(ebpf: &mut aya::Ebpf, config: &KernelConfig) -> Option<Arc<ExitMonitor>> {
    let attached = ExitMonitor::attach(ebpf, config.realtime);
    attached
        .map(Arc::new)
        .map_err(|error| warn!(error = %causes(&error), "process exits will be detected more slowly"))
        .ok()
}
