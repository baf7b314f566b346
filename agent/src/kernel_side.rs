//! The kernel side at the start: as a keeper has kept it, attached, or in memory where that is allowed.

use anyhow::anyhow;
use baton_ebpf::layout::SLOTS;
use tracing::{info, warn};

use super::{slots::Slots, stacks, vip_history};
use baton_cluster::ids::{GroupId, Incarnation, Role};
use baton_config::{Config, Hook};
use baton_keeper::KeeperConnection;
use baton_kernel::interfaces::Interfaces;
use baton_kernel::{self as kernel, Chain, Kernel, KernelConfig, LinkConfig, LinkHook};

/// The kernel side: BPF, or memory where that is allowed; as a keeper has kept it, if there is one. And which row of the gate is whose.
pub(super) fn take(
    config: &Config,
    incarnation: Incarnation,
    interfaces: &Interfaces,
    aside: &vip_history::Withheld,
    rows: &[GroupId],
) -> anyhow::Result<(Kernel, Option<KeeperConnection>, Slots)> {
    let me = config.me().ok_or_else(|| anyhow!("this machine is not listed in a [[voter]] section"))?;
    let links = interfaces.links.iter().zip(&me.links).map(|(device, link)| LinkConfig {
        device: device.clone(),
        hook: match link.hook {
            Hook::Auto => LinkHook::Auto,
            Hook::Tc => LinkHook::Tc,
            Hook::Xdp => LinkHook::Xdp,
        },
    });
    let keeper = KeeperConnection::find(&config.this.run_dir);
    let groups = || config.shared.groups.keys();
    let before = keeper.as_ref().map_or(rows, |keeper| &keeper.hello().groups).to_vec();
    let slots = Slots::keeping(&before, groups(), SLOTS as u32).unwrap_or_else(|| Slots::new(groups()));
    // A row that had another group forgets it once its gate is closed.
    let anew = |kernel: &Kernel| {
        let others = slots.iter().filter(|(group, row)| before.get(*row as usize) != Some(group));
        others.for_each(|(_, row)| kernel.tables().clear_row(row));
    };
    let kernel_config = KernelConfig {
        cluster: config.shared.name.clone(),
        cluster_id: config.cluster_hash(),
        node: config.this.name.to_string(),
        bpffs: config.this.bpffs.clone(),
        me: config.this.id,
        voters: config.shared.voters.keys().copied().collect(),
        key: config.key.beat_key(&config.shared.name),
        other_key: config.key.other().map(|key| key.beat_key(&config.shared.name)),
        port: config.shared.port,
        incarnation,
        links: links.collect(),
        fronts: interfaces.fronts.clone(),
        others: interfaces.others.clone(),
        vips: stacks::vips(config, &slots, &interfaces.fronts, aside),
        macs: if interfaces.fronts.is_empty() { Vec::new() } else { stacks::macs(config, &slots) },
        chain: Chain::Auto,
        realtime: config.this.realtime,
    };
    interfaces.accept(&kernel_config.macs);
    if let Some(keeper) = keeper {
        let hello = keeper.hello();
        let goes_on = |row| hello.groups.get(row as usize).is_some_and(|group| slots.of(group) == Some(row));
        match kernel::adopt(&kernel_config, hello.incarnation, goes_on) {
            Ok(kernel) => {
                info!(
                    previous_incarnation = hello.incarnation,
                    "resuming after reload; VIP traffic was not interrupted"
                );
                anew(&kernel);
                return Ok((kernel, Some(keeper), slots));
            }
            Err(error) => {
                warn!(
                    error = %anyhow::Error::new(error),
                    "cannot resume after reload; closing the gates and starting normally"
                );
            }
        }
        if let Err(error) = keeper.watch(|| ()) {
            warn!(%error, "cannot monitor the restart helper");
        }
        keeper.end();
    }
    match kernel::attach(&kernel_config) {
        Ok(kernel) => {
            anew(&kernel);
            Ok((kernel, None, slots))
        }
        Err(error) if me.role == Role::Arbiter || config.this.unenforced_lease => {
            warn!(
                error = %anyhow::Error::new(error),
                "BPF is unavailable; answering heartbeats in user space, without lease enforcement"
            );
            if !kernel_config.macs.is_empty() {
                warn!("`virtual_mac` has no effect without BPF; groups use this machine's own MAC address");
            }
            Ok((kernel::in_memory(&kernel_config)?, None, slots))
        }
        Err(error) => Err(anyhow::Error::new(error).context(
            "cannot enforce the lease without BPF (set `unenforced_lease = true` under [this] to run \
                     without it, at the risk of two owners while an agent is paused)",
        )),
    }
}
