//! Identifies the group and the node that a call from DRBD's fence-peer handler is about.

use std::net::IpAddr;

use super::config::Drbd;
use crate::PeerNodes;
use baton_cluster::ids::{GroupId, VoterId};
use baton_config::ClusterConfig;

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
