//! Cleans up after a voter that was renamed without rebooting its machine.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use aya::programs::{SchedClassifier, TcAttachType, links::PinnedLink};

use super::hooks::LINK_PREFIX;
use crate::{
    Interface, KernelConfig, KernelError,
    bpf::{bpffs, object},
    interfaces,
};

/// Removes this voter's programs that are pinned under other names, and returns whether there were
/// any. Their gates would block the VIPs forever, and they would keep acknowledging heartbeats by
/// their own floors, breaking this agent's promises (docs/internals/safety.md, rule 3).
///
/// Only programs on this agent's interfaces can do either. Agents of other clusters may share those
/// interfaces, and agents in other network namespaces may share the bpffs.
pub(crate) fn remove(config: &KernelConfig) -> Result<bool, KernelError> {
    let own = bpffs::node_dir(&config.bpffs, &config.cluster, &config.node);
    let all = bpffs::node_dir(&config.bpffs, &config.cluster, "");
    let (Some(parent), Some(prefix)) = (own.parent(), all.file_name().and_then(|name| name.to_str())) else {
        return Ok(false);
    };
    if !parent.is_dir() {
        return Ok(false);
    }
    let attached_program_ids = attached_program_ids(config);
    let mut removed = false;
    for name in bpffs::list_dir(parent)?.into_iter().filter(|name| name.starts_with(prefix)) {
        let dir = parent.join(name);
        if dir == own {
            continue;
        }
        let links = links(&dir);
        let on_our_interfaces =
            links.iter().any(|link| program(link).is_some_and(|program| attached_program_ids.contains(&program)));
        if on_our_interfaces && belongs_to_voter(&dir, config) {
            tracing::info!(
                directory = %dir.display(),
                "removing BPF programs pinned under this member's previous name"
            );
            // The kernel detaches a program immediately when the link's last descriptor is closed,
            // but only after a delay when its last pin is removed.
            links.into_iter().filter_map(|link| PinnedLink::from_pin(link).ok()?.unpin().ok()).for_each(drop);
            bpffs::remove(&dir)?;
            removed = true;
        }
    }
    Ok(removed)
}

/// Returns the IDs of the programs on this agent's interfaces.
fn attached_program_ids(config: &KernelConfig) -> BTreeSet<u32> {
    let links = config.present_links().map(|link| &link.interface);
    let on = |interface: &Interface| {
        let chain =
            |direction| SchedClassifier::query_tcx(interface.ifindex, direction).map_or(Vec::new(), |(_, all)| all);
        let chains = [TcAttachType::Ingress, TcAttachType::Egress].into_iter().flat_map(chain);
        let xdp = interfaces::xdp_program(interface.ifindex).ok().flatten();
        chains.map(|program| program.id()).chain(xdp).collect::<Vec<_>>()
    };
    config.client_interfaces.iter().chain(&config.others).chain(links).flat_map(on).collect()
}

/// Returns the pinned links in a node's directory, for all layout versions. A directory that is
/// removed concurrently has none.
fn links(dir: &Path) -> Vec<PathBuf> {
    let names = |dir: &Path| bpffs::list_dir(dir).unwrap_or_default();
    let versions = names(dir).into_iter().map(|version| dir.join(version));
    let pins = versions.flat_map(|version| names(&version).into_iter().map(move |name| (version.clone(), name)));
    pins.filter(|(_, name)| name.starts_with(LINK_PREFIX)).map(|(version, name)| version.join(name)).collect()
}

fn program(link: &PathBuf) -> Option<u32> {
    let link: aya::programs::links::FdLink = PinnedLink::from_pin(link).ok()?.into();
    Some(link.info().ok()?.program_id())
}

/// Returns whether the maps in a directory belong to the same cluster and voter. Maps with another
/// layout cannot be read, so the directory name decides.
fn belongs_to_voter(dir: &Path, config: &KernelConfig) -> bool {
    object::pinned_tables(&bpffs::version_dir(dir), false).map_or(true, |tables| {
        let control = tables.control();
        (control.cluster.load(), control.me.load()) == (u64::from(config.cluster_id), u64::from(config.me.0))
    })
}
