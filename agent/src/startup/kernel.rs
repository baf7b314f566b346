//! Sets up the best gate that the machine allows.

use anyhow::anyhow;
use baton_ebpf::layout::SLOTS;
use tracing::{info, warn};

use baton_cluster::ids::{GroupId, Incarnation};
use baton_config::{Config, Hook};
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{
    self as kernel, Chain, Enforcement, Kernel, KernelConfig, LinkConfig, LinkHook,
    capabilities::{Capabilities, Capability},
};
use baton_restart_helper::HelperConnection;
use baton_serving::{configuration::vip_history, network::slots::GateSlots, stacks};

/// Adopts the programs and maps that a restart helper has kept, or attaches new ones. Falls back to
/// nftables, or to no gate if that is allowed. Also returns the helper and the gate slots.
pub(super) fn attach_or_adopt(
    config: &Config,
    incarnation: Incarnation,
    interfaces: &Interfaces,
    withheld: &vip_history::Withheld,
    rows: &[GroupId],
    capabilities: &mut Capabilities,
) -> anyhow::Result<(Kernel, Option<HelperConnection>, GateSlots)> {
    let me = config.me().ok_or_else(|| anyhow!("this machine is not listed in a [[voter]] section"))?;
    let links = interfaces.links.iter().zip(&me.links).map(|(interface, link)| LinkConfig {
        interface: interface.clone(),
        hook: match link.hook {
            Hook::Auto => LinkHook::Auto,
            Hook::Tc => LinkHook::Tc,
            Hook::Xdp => LinkHook::Xdp,
        },
    });
    let restart_helper = HelperConnection::connect(&config.this.run_dir);
    let groups = || config.shared.groups.keys();
    let before = restart_helper.as_ref().map_or(rows, |restart_helper| &restart_helper.hello().groups).to_vec();
    let slots = GateSlots::preserving(&before, groups(), SLOTS as u32).unwrap_or_else(|| GateSlots::new(groups()));
    // A slot that belonged to another group is cleared after its gate has been closed.
    let clear_reassigned_rows = |kernel: &Kernel| {
        let others = slots.iter().filter(|(group, row)| before.get(*row as usize) != Some(group));
        others.for_each(|(_, row)| kernel.tables().gates().clear(row));
    };
    let kernel_config = KernelConfig {
        cluster: config.shared.name.clone(),
        cluster_id: config.cluster_hash(),
        node: config.this.name.to_string(),
        bpffs: config.this.bpffs.clone(),
        me: config.this.id,
        voters: config.shared.voters.keys().copied().collect(),
        key: config.key.heartbeat_key(&config.shared.name),
        other_key: config.key.other().map(|key| key.heartbeat_key(&config.shared.name)),
        port: config.shared.port,
        incarnation,
        links: links.collect(),
        client_interfaces: interfaces.client_interfaces.clone(),
        others: interfaces.others.clone(),
        vips: stacks::vips(config, &slots, &interfaces.client_interfaces, withheld),
        macs: if interfaces.client_interfaces.is_empty() { Vec::new() } else { stacks::macs(config, &slots) },
        chain: Chain::Auto,
        realtime: config.this.realtime,
    };
    if capabilities.has(Capability::Bpf) {
        interfaces.accept_macs(&kernel_config.macs);
    }
    if let Some(mut restart_helper) = restart_helper {
        let memory = restart_helper.memory.take();
        let hello = restart_helper.hello();
        let is_kept = |row| hello.groups.get(row as usize).is_some_and(|group| slots.of(group) == Some(row));
        let adopted = match memory {
            Some(memory) => {
                capabilities.continue_without_bpf(config);
                kernel::adopt_memory(memory, &kernel_config, capabilities.enforcement(), hello.incarnation, is_kept)
            }
            None => kernel::adopt(&kernel_config, hello.incarnation, is_kept),
        };
        match adopted {
            Ok(kernel) => {
                info!(
                    previous_incarnation = hello.incarnation,
                    "resuming after reload; VIP traffic was not interrupted"
                );
                clear_reassigned_rows(&kernel);
                return Ok((kernel, Some(restart_helper), slots));
            }
            Err(error) => {
                warn!(
                    error = %anyhow::Error::new(error),
                    "cannot resume after reload; closing the gates and starting normally"
                );
            }
        }
        if let Err(error) = restart_helper.on_exit(|| ()) {
            warn!(%error, "cannot monitor the restart helper");
        }
        restart_helper.stop();
    }
    let kernel = start(&kernel_config, capabilities)?;
    clear_reassigned_rows(&kernel);
    Ok((kernel, None, slots))
}

fn start(config: &KernelConfig, capabilities: &mut Capabilities) -> anyhow::Result<Kernel> {
    if capabilities.has(Capability::Bpf)
        && let Some(kernel) = capabilities.attempt(Capability::Bpf, || kernel::attach(config))
    {
        return Ok(kernel);
    }
    capabilities.ensure_sufficient().map_err(anyhow::Error::msg)?;
    if !config.macs.is_empty() {
        warn!("`virtual_mac` has no effect without BPF; groups use this machine's own MAC address");
    }
    match capabilities.enforcement() {
        Enforcement::Nftables => Ok(kernel::with_nftables(config)?),
        _ => Ok(kernel::in_memory(config)?),
    }
}
