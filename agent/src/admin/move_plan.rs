//! Predicts whether a move would break open connections.

use std::{collections::BTreeSet, net::IpAddr};

use crate::{network::steering::Obstacle, node::Snapshot};
use baton_api::{RequestError, protocol::ErrorKind};
use baton_cluster::{
    core::RequestRefused,
    ids::{GroupId, VoterId},
    message::{AdminRequest, Routing},
};
use baton_config::Group;
use baton_netlink::{conntrack, sock_diag::TcpSockets};

const NOT_REPLICATED: &str =
    "the owner forwards them with NAT or connection tracking, and no conntrackd copies that state to the other node";
const ALSO_SERVES: &str = "a router's group moves in one step, which closes connections to services on the owner";
const CANNOT_STEER: &str = "one of the two nodes cannot forward packets to the other (see its agent log)";
const STOPS_FIRST: &str = "the resources must stop before they can start on the target";

/// What a request would do to open connections.
#[derive(Debug, Default)]
pub struct Plan {
    /// Why open connections would break, if they would.
    pub breaks: Option<Obstacle>,
    /// Whether the connections are forwarded, and so have no socket on the owner.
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
        let owned = groups.filter(|group| state.groups.get(&group.id).is_some_and(|group| group.owner == Some(node)));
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
        let (peer, routing) = if is_mine { (Some(to), sampled) } else { (owner, snapshot.core.routing(group)) };
        let breaks = match routing {
            Some(Routing::Replicated) => None,
            Some(Routing::NotReplicated) => Some(Obstacle { why: NOT_REPLICATED, permanent: true }),
            Some(Routing::AlsoServes) => Some(Obstacle { why: ALSO_SERVES, permanent: true }),
            None if snapshot.core.would_steer(group, to) => None,
            // An agent that has just started has not exchanged reports with the others yet.
            None => (peer.and_then(|peer| snapshot.datapath.steering_obstacles.get(&peer).copied()))
                .or(Some(Obstacle { why: CANNOT_STEER, permanent: false })),
        };
        let configured = snapshot.config().shared.groups.get(group).filter(|_| is_mine);
        let local_vips = configured.map(|group| group.vips.iter().map(|vip| vip.address).collect());
        Self { breaks, forwards: routing.is_some_and(|routing| routing != Routing::AlsoServes), local_vips }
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
        Err(RequestError { kind: ErrorKind::Refused, message })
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
        let vips = self.local_vips.as_ref().filter(|_| !self.forwards)?;
        let local = TcpSockets::open().and_then(|mut sockets| sockets.count_connections(vips)).ok()?;
        Some(local + conntrack::count_translated(vips).unwrap_or(0))
    }
}

fn counted(open: Option<usize>) -> String {
    open.map_or_else(|| "open connections".to_owned(), |open| format!("{open} open connections"))
}
