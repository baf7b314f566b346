//! Relates the peers of a DRBD resource to the nodes of its group.

use std::{
    collections::BTreeSet,
    fs,
    net::IpAddr,
    path::{Path, PathBuf},
};

use super::config::Drbd;
use crate::{PeerNodes, common::save_state};
use baton_config::ClusterConfig;
use baton_netlink::drbd::state::{Peer, Resource};
use baton_types::ids::{GroupId, VoterId};

/// Returns the local group that uses a DRBD resource, and the node with the given peer address.
///
/// # Errors
/// Returns a message if there is no such group or node.
pub fn find_peer(
    shared: &ClusterConfig,
    me: VoterId,
    resource: &str,
    peer: Option<IpAddr>,
) -> Result<(GroupId, VoterId), String> {
    let uses_it = |r: &baton_config::Resource| r.kind.get::<Drbd>().is_some_and(|drbd| drbd.resource == resource);
    let group = shared.groups.values().find(|group| group.nodes.contains(&me) && group.resources.iter().any(uses_it));
    let group = group.ok_or_else(|| {
        let name = resource.escape_debug();
        format!(
            "no group on {} uses the DRBD resource \"{name}\"; check the resources with `kind = \"drbd\"`",
            shared.name_of(me)
        )
    })?;
    let replica = PeerNodes::of(shared, me, group).by_address(peer);
    let replica =
        replica.ok_or_else(|| format!("no other node of group {} has the DRBD peer address {peer:?}", group.id))?;
    Ok((group.id.clone(), replica))
}

/// The peers of a DRBD 9 resource that can never own its group, such as a diskless tiebreaker or a
/// remote replica. Baton neither fences nor counts them.
#[derive(Debug)]
pub(super) struct Outsiders {
    /// Their addresses, for the `fence-peer` handler, during which DRBD may not answer queries.
    file: PathBuf,
    nodes: PeerNodes,
}

impl Outsiders {
    pub fn new(run_dir: &Path, resource: &str, nodes: PeerNodes) -> Self {
        Self { file: file_of(run_dir, resource), nodes }
    }

    /// A peer is an outsider only if every node is known to be another peer.
    pub fn remove_from(&self, resource: &mut Resource) {
        let is_at = |peer: &Peer, addresses: &[IpAddr]| peer.ips().any(|ip| addresses.contains(&ip));
        let nodes = || self.nodes.0.values().map(|node| &node.addresses);
        let knows_all = nodes().next().is_some()
            && nodes().all(|addresses| resource.peers.values().any(|peer| is_at(peer, addresses)));
        let removed =
            resource.peers.extract_if(.., |_, peer| knows_all && !nodes().any(|addresses| is_at(peer, addresses)));
        let found: BTreeSet<IpAddr> = removed.flat_map(|(_, peer)| peer.ips().collect::<Vec<_>>()).collect();
        if found != read(&self.file)
            && let Err(error) = save_state(&self.file, &found)
        {
            tracing::warn!(file = %self.file.display(), %error, "cannot record the DRBD peers outside the group");
        }
    }
}

/// Whether the loss of this peer leaves all nodes of the group up to date.
pub fn is_outsider(run_dir: &Path, resource: &str, peer: IpAddr) -> bool {
    !resource.contains('/') && read(&file_of(run_dir, resource)).contains(&peer)
}

fn file_of(run_dir: &Path, resource: &str) -> PathBuf {
    run_dir.join(format!("drbd-{resource}.outsiders"))
}

fn read(file: &Path) -> BTreeSet<IpAddr> {
    fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PeerNode;

    #[test]
    fn a_third_peer_is_ignored_only_while_the_other_node_is_identified() {
        let (dir, address) = (tempfile::tempdir().unwrap(), |host| IpAddr::from([10, 0, 0, host]));
        let nodes = PeerNodes([(VoterId(2), PeerNode { name: "b".into(), addresses: vec![address(2)] })].into());
        let outsiders = Outsiders::new(dir.path(), "r0", nodes);
        let remaining = |hosts: [u8; 2]| {
            let path = |host| baton_netlink::drbd::state::Path {
                own: Vec::new(),
                peer: [&2_u16.to_ne_bytes()[..], &[0, 7, 10, 0, 0, host]].concat(),
            };
            let peers = hosts.map(|host| (u32::from(host), Peer { paths: vec![path(host)], ..Peer::default() }));
            let mut resource = Resource { peers: peers.into(), ..Resource::default() };
            outsiders.remove_from(&mut resource);
            (
                resource.peers.into_keys().collect::<Vec<_>>(),
                hosts.map(|host| is_outsider(dir.path(), "r0", address(host))),
            )
        };
        assert_eq!(remaining([1, 2]), (vec![2], [true, false]));
        assert_eq!(remaining([1, 9]), (vec![1, 9], [false, false]));
    }
}
