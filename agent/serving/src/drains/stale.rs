//! Resets the connections that remain on this node after a group has failed over.
//!
//! Such connections can never continue. If the group returned, a leftover socket would also answer
//! its client's next connection from the same port.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use crate::components::{Action, Component, Context};
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId},
};

/// A group that another node owns, and that does not drain on this one.
#[derive(Clone, Debug)]
pub struct LostGroup {
    pub group: GroupId,
    pub slot: u32,
    pub vips: BTreeSet<IpAddr>,
}

/// Requests one reset for each new epoch.
#[derive(Debug, Default)]
pub struct StaleConnections {
    handled: BTreeMap<GroupId, Epoch>,
}

impl Component for StaleConnections {
    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, me) = (context.snapshot, context.snapshot.me());
        for (id, group) in &snapshot.core.state().groups {
            let is_elsewhere = group.owner.is_some_and(|owner| owner != me) && group.draining() != Some(me);
            // A gate that is not closed means that the group is about to return.
            // Before the barrier, the state may lack a failover that has granted this node a grace period.
            if is_elsewhere
                && snapshot.core.is_started()
                && self.handled.get(id).is_none_or(|epoch| *epoch < group.epoch)
                && snapshot.gate(id) == GateRole::Closed
                && let Some((slot, configured)) =
                    snapshot.active.slots.of(id).zip(snapshot.config().shared.groups.get(id))
            {
                let vips = configured.addresses().collect();
                context.act(Action::ResetConnections(LostGroup { group: id.clone(), slot, vips }));
                self.handled.insert(id.clone(), group.epoch);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{A, B, Fixture, VIP, cluster, web};
    use baton_cluster::entry::Entry;

    #[test]
    fn connections_are_reset_once_for_each_loss_of_the_group() {
        let (mut node, mut stale) = (Fixture::new(&cluster()), StaleConnections::default());
        for _ in 0..2 {
            assert!(node.update(&mut stale).is_empty());
            node.hand_over(B);
            let [Action::ResetConnections(lost)] = &node.update(&mut stale)[..] else { panic!("expected one reset") };
            assert_eq!((&lost.group, lost.slot, &lost.vips), (&web(), 0, &BTreeSet::from([VIP])));
            assert!(node.update(&mut stale).is_empty());
            node.hand_over(A);
        }
    }

    #[test]
    fn draining_connections_are_kept_until_the_drain_ends() {
        let (mut node, mut stale) = (Fixture::new(&cluster()), StaleConnections::default());
        let movement = node.prepare_move(B);
        node.complete_move(movement, true);
        assert!(node.update(&mut stale).is_empty());
        node.apply(Entry::Drained { group: web(), epoch: 2, node: A, summary: None });
        assert_eq!(node.update(&mut stale).len(), 1);
    }

    #[test]
    fn the_reset_waits_until_the_gate_is_closed() {
        let (mut node, mut stale) = (Fixture::new(&cluster()), StaleConnections::default());
        node.hand_over(B);
        node.datapath.gates.insert(web(), GateRole::Receive { from: B });
        assert!(node.update(&mut stale).is_empty());
        node.datapath.gates.insert(web(), GateRole::Closed);
        assert_eq!(node.update(&mut stale).len(), 1);
    }
}
