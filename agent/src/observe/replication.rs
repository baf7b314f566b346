//! What the status says about replicated services.

use baton_cluster::{
    health::{Condition, Subject, catalog},
    ids::{GroupId, VoterId},
    names,
    replication::{EXTERNAL, Mode},
};

use baton_serving::node::Snapshot;

/// Returns the nodes that may lack writes of a group.
pub(super) fn outdated<'a>(snapshot: &'a Snapshot, id: &'a GroupId) -> impl Iterator<Item = VoterId> + 'a {
    let state = snapshot.core.state();
    let nodes = snapshot.config().shared.groups.get(id).into_iter().flat_map(|group| &group.nodes);
    // No replica can be in sync before the first promotion, and the resource says why that waits.
    let has_had_primary = !state.awaits_first_primary(id);
    nodes.copied().filter(move |node| state.outdated(id, *node) || (has_had_primary && state.is_unproven(id, *node)))
}

/// Returns the names of a group's resources that have a replica set.
pub(super) fn resources(snapshot: &Snapshot, id: &GroupId) -> Vec<String> {
    let sets = snapshot.core.state().replication.get(id).into_iter().flatten();
    sets.map(|(name, _)| name.clone()).filter(|name| name != EXTERNAL).collect()
}

pub fn findings(snapshot: &Snapshot) -> Vec<Condition> {
    let mut found = Vec::new();
    for (id, group) in &snapshot.config().shared.groups {
        let claimants = snapshot.core.primary_claimants(id);
        if claimants.len() > 1 {
            let cause = format!("{} each claim to be the primary of {id}", names::list(claimants));
            let next = "Stop the one that does not own the group, and make it a replica";
            found.push(catalog::TWO_PRIMARIES.about(Subject::Cluster, cause).next(next));
        }
        for name in group.resources.iter().map(|resource| &resource.name) {
            if snapshot.core.state().replica_set(id, name).is_some_and(|set| set.mode == Mode::Asynchronous) {
                let cause = format!(
                    "{id}/{name} replicates asynchronously, so a failover can lose the writes that no replica has \
                     received"
                );
                found.push(catalog::ASYNCHRONOUS_REPLICATION.about(Subject::Cluster, cause));
            }
        }
    }
    found
}
