//! What this machine left in the kernel under an earlier name: a voter that was renamed while its machine ran on.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use aya::programs::{SchedClassifier, TcAttachType, links::PinnedLink};

use super::{Device, KernelConfig, bpffs, device, error::KernelError, hooks::LINK_PREFIX, object};

/// Removes the programs of this very voter under other names; returns whether there were any. Their gates would hold the VIPs for ever,
/// and they would go on acknowledging by their own floors what this agent promises not to (docs/internals/safety.md, rule 3).
///
/// Only what is on this agent's own devices can do either. Agents of other clusters may share those, and agents in other network
/// namespaces the file system.
///
/// # Errors
/// Pins that cannot be removed.
pub(super) fn remove(config: &KernelConfig) -> Result<bool, KernelError> {
    let own = bpffs::node_folder(&config.bpffs, &config.cluster, &config.node);
    let all = bpffs::node_folder(&config.bpffs, &config.cluster, "");
    let (Some(parent), Some(prefix)) = (own.parent(), all.file_name().and_then(|name| name.to_str())) else {
        return Ok(false);
    };
    if !parent.is_dir() {
        return Ok(false);
    }
    let attached = attached(config);
    let mut removed = false;
    for name in bpffs::names(parent)?.into_iter().filter(|name| name.starts_with(prefix)) {
        let folder = parent.join(name);
        if folder == own {
            continue;
        }
        let links = links(&folder);
        let here = links.iter().any(|link| program(link).is_some_and(|program| attached.contains(&program)));
        if here && is_of(&folder, config) {
            tracing::info!(
                directory = %folder.display(),
                "removing BPF programs pinned under this member's previous name"
            );
            // The kernel takes a program off at once when the last descriptor of its link is closed, and later when the last pin goes.
            links.into_iter().filter_map(|link| PinnedLink::from_pin(link).ok()?.unpin().ok()).for_each(drop);
            bpffs::remove(&folder)?;
            removed = true;
        }
    }
    Ok(removed)
}

/// The programs on this agent's devices, by number.
fn attached(config: &KernelConfig) -> BTreeSet<u32> {
    let links = config.links.iter().map(|link| &link.device);
    let on = |device: &Device| {
        let chain = |direction| SchedClassifier::query_tcx(&device.name, direction).map_or(Vec::new(), |(_, all)| all);
        let chains = [TcAttachType::Ingress, TcAttachType::Egress].into_iter().flat_map(chain);
        let xdp = device::look(device.ifindex).ok().and_then(|seen| seen.xdp);
        chains.map(|program| program.id()).chain(xdp).collect::<Vec<_>>()
    };
    config.fronts.iter().chain(&config.others).chain(links).flat_map(on).collect()
}

/// The pinned links in a node's folder, of whatever layout version. A folder that somebody else removes meanwhile has none.
fn links(folder: &Path) -> Vec<PathBuf> {
    let names = |folder: &Path| bpffs::names(folder).unwrap_or_default();
    let versions = names(folder).into_iter().map(|version| folder.join(version));
    let pins = versions.flat_map(|version| names(&version).into_iter().map(move |name| (version.clone(), name)));
    pins.filter(|(_, name)| name.starts_with(LINK_PREFIX)).map(|(version, name)| version.join(name)).collect()
}

fn program(link: &PathBuf) -> Option<u32> {
    let link: aya::programs::links::FdLink = PinnedLink::from_pin(link).ok()?.into();
    Some(link.info().ok()?.program_id())
}

/// Whether the maps in a folder name the same cluster and voter. Maps of another layout cannot be read: then the name speaks for them.
fn is_of(folder: &Path, config: &KernelConfig) -> bool {
    object::pinned_tables(&bpffs::version_folder(folder), false).map_or(true, |tables| {
        let control = tables.control();
        (control.cluster.load(), control.me.load()) == (u64::from(config.cluster_id), u64::from(config.me.0))
    })
}
