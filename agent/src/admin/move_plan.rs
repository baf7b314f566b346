//! Predicts what a move would cost: open connections, or the last route ranks.

use std::{collections::BTreeSet, net::IpAddr};

use baton_api::{RequestError, protocol::ErrorKind};
use baton_cluster::{
    core::RequestRefused,
    entry::Directive,
    ids::{GroupId, VoterId},
    message::{AdminRequest, Routing},
};
use baton_config::{Announce, Group};
use baton_resources::bgp::rank;
use baton_serving::{
    drains::Census,
    network::steering::{Forwarding, Obstacle},
    node::Snapshot,
};

const NOT_REPLICATED: &str =
    "the owner forwards them with NAT or connection tracking, and no conntrackd copies that state to the other node";
const ALSO_SERVES: &str =
    "the group of a router or transparent proxy moves in one step, which closes connections that end on the owner";
const CANNOT_STEER: &str = "one of the two nodes cannot forward packets to the other (see its agent log)";
const STOPS_FIRST: &str = "the resources must stop before they can start on the target";

/// The number of route ranks that planned moves leave for failovers.
const RESERVED_RANKS: u8 = 2;

/// What a request would do to open connections.
#[derive(Debug, Default)]
pub struct Plan {
    /// Why open connections would break, if they would.
    pub breaks: Option<Obstacle>,
    /// Whether the connections are forwarded, and so may have no socket with a VIP.
    forwards: bool,
    /// The group's VIPs if this node owns it, which allows its connections to be counted.
    local_vips: Option<BTreeSet<IpAddr>>,
}

impl Plan {
    /// Returns the plan of a request, or why the core would refuse it.
    pub fn for_request(snapshot: &Snapshot, request: &AdminRequest) -> Result<Self, RequestRefused> {
        snapshot.core.check_request(snapshot.core.stepped_at(), request)?;
        let AdminRequest::Move { group, to, .. } = request else { return Ok(Self::default()) };
        Ok(Self::for_move(snapshot, group, *to))
    }

    /// Returns the groups of a node whose connections would break on every possible target.
    pub fn for_release(snapshot: &Snapshot, node: VoterId, only: Option<&GroupId>) -> Vec<(GroupId, Self)> {
        let state = snapshot.core.state();
        let is_target = |to: &&VoterId| {
            **to != node && !snapshot.is_unreachable(**to) && state.voters.get(to).is_some_and(|voter| !voter.standby)
        };
        let groups = snapshot.config().shared.groups.values().filter(|group| only.is_none_or(|only| *only == group.id));
        let owned = groups.filter(|group| owns(snapshot, node, &group.id));
        let best = |group: &Group| {
            let plans = group.nodes.iter().filter(is_target).map(|to| Self::for_move(snapshot, &group.id, *to));
            Some((group.id.clone(), plans.min_by_key(|plan| plan.breaks.is_some())?))
        };
        owned.filter_map(best).filter(|(_, plan)| plan.breaks.is_some()).collect()
    }

    fn for_move(snapshot: &Snapshot, group: &GroupId, to: VoterId) -> Self {
        let owner = snapshot.core.state().groups.get(group).and_then(|group| group.owner);
        let is_mine = owner == Some(snapshot.me());
        // This node's own report may not reflect the latest sample yet.
        let sampled = snapshot.view.routers.iter().find(|(id, _)| id == group).map(|(_, routing)| *routing);
        let routing = if is_mine { sampled } else { snapshot.core.routing(group) };
        let peer = if is_mine { Some(to) } else { owner };
        let forwarding = peer.and_then(|peer| snapshot.datapath.forwarding.get(&peer)).copied();
        let breaks = match routing {
            Some(Routing::Replicated) => None,
            Some(Routing::NotReplicated) => Some(Obstacle { why: NOT_REPLICATED, permanent: true }),
            Some(Routing::AlsoServes) => Some(Obstacle { why: ALSO_SERVES, permanent: true }),
            None if snapshot.core.would_steer(group, to) && forwarding != Some(Forwarding::Testing) => None,
            None => match forwarding.and_then(Forwarding::obstacle) {
                Some(obstacle) => Some(obstacle),
                // An agent that has just started has not exchanged reports with the others yet.
                None => Some(Obstacle { why: CANNOT_STEER, permanent: false }),
            },
        };
        let local_vips = match snapshot.config().shared.groups.get(group) {
            Some(group) if is_mine => Some(group.addresses().collect()),
            _ => None,
        };
        Self { breaks, forwards: routing.is_some(), local_vips }
    }

    /// Whether waiting a moment would change nothing.
    pub fn is_final(&self) -> bool {
        self.breaks.is_none_or(|obstacle| obstacle.permanent)
    }

    /// Fails if connections would break. `subject` is put before the message.
    pub fn ensure_lossless(&self, subject: &str) -> Result<(), RequestError> {
        let Some(obstacle) = self.breaks else { return Ok(()) };
        let open = self.count_connections();
        if open == Some(0) {
            return Ok(());
        }
        let message =
            format!("{subject}{} would break: {}; add --force to move the group anyway", counted(open), obstacle.why);
        Err(RequestError { kind: ErrorKind::Refused, code: "would_break_connections", message })
    }

    /// Describes what would happen to the open connections.
    pub fn describe(&self, stops_first: bool) -> String {
        let open = counted(self.count_connections());
        match self.breaks {
            Some(obstacle) => format!("{open} would break: {}", obstacle.why),
            None if stops_first => format!("{open} would break: {STOPS_FIRST}"),
            None if self.forwards => "conntrackd keeps the forwarded connections open".to_owned(),
            None => format!("{open} would stay on the old owner until they close"),
        }
    }

    fn count_connections(&self) -> Option<usize> {
        if self.forwards {
            return None;
        }
        let vips = self.local_vips.as_ref()?;
        Census::default().count(vips, 0).ok()
    }
}

/// Returns whether a request would leave the reserved ranks of the routed groups that it moves.
pub fn leaves_ranks(snapshot: &Snapshot, request: &AdminRequest) -> bool {
    let state = snapshot.core.state();
    let is_moved = |id: &GroupId| match request {
        AdminRequest::Move { group, .. } => group == id,
        AdminRequest::Standby { node, on: true } => owns(snapshot, *node, id),
        AdminRequest::Directive(Directive::Ban { group, node, .. }) => group == id && owns(snapshot, *node, id),
        _ => false,
    };
    let routed = snapshot.config().shared.groups.values().filter(|group| group.announce == Announce::Bgp);
    routed
        .filter(|group| is_moved(&group.id))
        .filter_map(|group| Some(rank::spare(&state.attributes.cluster, &group.id, state.groups.get(&group.id)?.epoch)))
        .all(|spare| spare > RESERVED_RANKS)
}

fn owns(snapshot: &Snapshot, node: VoterId, group: &GroupId) -> bool {
    snapshot.core.state().groups.get(group).is_some_and(|group| group.owner == Some(node))
}

fn counted(open: Option<usize>) -> String {
    open.map_or_else(|| "open connections".to_owned(), |open| format!("{open} open connections"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{A, B, C, Fixture, cluster, three_nodes, web};
    use baton_cluster::entry::Entry;

    fn plan(node: &mut Fixture, to: VoterId) -> Result<Plan, RequestRefused> {
        Plan::for_request(&node.snapshot(), &AdminRequest::Move { group: web(), to, force: false })
    }

    /// Lets this node and `peer` steer packets to each other.
    fn enable_steering(node: &mut Fixture, peer: VoterId) {
        node.view.steers |= peer.bit();
        node.reports.get_mut(&peer).unwrap().steers = A.bit();
    }

    #[test]
    fn a_move_that_the_core_would_refuse_has_no_plan() {
        let mut node = Fixture::new(&cluster());
        assert!(matches!(plan(&mut node, A), Err(RequestRefused::AlreadyThere(..))));
        assert!(matches!(plan(&mut node, C), Err(RequestRefused::NotANode(C))));
    }

    #[test]
    fn connections_survive_only_if_the_nodes_can_steer_and_the_resources_can_overlap() {
        let mut node = Fixture::new(&cluster());
        node.hand_over(B);
        assert_eq!(plan(&mut node, A).unwrap().breaks, Some(Obstacle { why: CANNOT_STEER, permanent: false }));
        node.datapath.forwarding.insert(B, Forwarding::Filtered);
        let refused = plan(&mut node, A).unwrap().ensure_lossless("web: ").unwrap_err().message;
        assert_eq!(
            refused,
            "web: open connections would break: forwarded packets pass neither a backplane link nor the tunnel between \
             the nodes; add --force to move the group anyway"
        );

        enable_steering(&mut node, B);
        let lossless = plan(&mut node, A).unwrap();
        assert_eq!(lossless.ensure_lossless(""), Ok(()));
        assert_eq!(lossless.describe(false), "open connections would stay on the old owner until they close");
        assert!(lossless.describe(true).ends_with(STOPS_FIRST));
    }

    #[test]
    fn the_connections_of_a_router_depend_on_conntrackd_and_not_on_steering() {
        let cases = [
            (Routing::Replicated, None),
            (Routing::NotReplicated, Some(NOT_REPLICATED)),
            (Routing::AlsoServes, Some(ALSO_SERVES)),
        ];
        for (routing, expected) in cases {
            let (mut node, expected) =
                (Fixture::new(&cluster()), expected.map(|why| Obstacle { why, permanent: true }));
            node.view.routers = vec![(web(), routing)];
            assert_eq!(plan(&mut node, B).unwrap().breaks, expected);

            // A node that is not the owner relies on the owner's report.
            node.view.routers.clear();
            node.hand_over(B);
            enable_steering(&mut node, B);
            node.reports.get_mut(&B).unwrap().routers = vec![(web(), routing)];
            assert_eq!(plan(&mut node, A).unwrap().breaks, expected);
        }
    }

    #[test]
    fn a_release_breaks_connections_only_if_no_available_target_can_keep_them() {
        let mut node = Fixture::new(&three_nodes());
        let broken = |node: &mut Fixture, owner, only| Plan::for_release(&node.snapshot(), owner, only).len();
        let other = GroupId::new("other");
        assert_eq!(
            [broken(&mut node, A, None), broken(&mut node, B, None), broken(&mut node, A, Some(&other))],
            [1, 0, 0]
        );
        enable_steering(&mut node, C);
        assert_eq!(broken(&mut node, A, None), 0);
        node.apply(Entry::Standby { node: C, on: true });
        assert_eq!(broken(&mut node, A, None), 1);
        node.apply(Entry::Standby { node: C, on: false });
        node.disconnect(C);
        assert_eq!(broken(&mut node, A, None), 1);
    }
}
