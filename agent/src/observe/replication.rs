//! What the status says about replicated services.

use baton_api::status::StatusReport;
use baton_cluster::{
    ids::{GroupId, VoterId},
    names,
    replication::Mode,
};

use crate::node::Snapshot;

/// Returns the nodes that may lack writes of a group.
pub(super) fn outdated<'a>(snapshot: &'a Snapshot, id: &'a GroupId) -> impl Iterator<Item = VoterId> + 'a {
    let state = snapshot.core.state();
    let nodes = snapshot.config().shared.groups.get(id).into_iter().flat_map(|group| &group.nodes);
    nodes.copied().filter(move |node| state.outdated(id, *node) || state.is_unproven(id, *node))
}

pub(super) fn add_findings(report: &mut StatusReport, snapshot: &Snapshot) {
    for (id, group) in &snapshot.config().shared.groups {
        let claimants = snapshot.core.primary_claimants(id);
        if claimants.len() > 1 {
            report.warnings.push(format!(
                "{} each claim to be the primary of {id}; stop the one that does not own the group, and make it a replica",
                names::list(claimants)
            ));
        }
        let is_asynchronous = |name: &&String| {
            snapshot.core.state().replica_set(id, name).is_some_and(|set| set.mode == Mode::Asynchronous)
        };
        let asynchronous = group.resources.iter().map(|resource| &resource.name).filter(is_asynchronous);
        report.add_advisories(asynchronous.map(|name| {
            format!(
                "{id}/{name} replicates asynchronously, so a failover can lose the writes that no replica has received"
            )
        }));
    }
}
