//! The driver's part of planned moves: what an order would do, the letters of other agents, and what follows from the gate's role.

use tracing::{info, warn};

use super::Driver;
use crate::{
    drains::{Drain, LostGroup},
    executor::{Job, Stage, Ticket},
    inputs::Plan,
    peer_message::PeerMessage,
    steering::Obstacle,
};
use baton_cluster::{
    command::GateRole,
    core::RequestRefused,
    entry::Entry,
    ids::{Epoch, GroupId, Index, MILLISECOND, Nanos, VoterId},
    message::{AdminRequest, Routing},
};
use baton_host::clock;
use baton_telemetry::mark::Mark;

/// How long the old owner has for telling which flows without connections it goes on serving. Until then it gets new ones as well.
const FLOWS_WITHIN: Nanos = 1_000 * MILLISECOND;

const NOT_REPLICATED: &str =
    "the owner forwards them with NAT or connection tracking, and no conntrackd copies that state to the other node";
const ALSO_SERVES: &str = "a router's group moves in one step, which closes connections to services on the owner";

impl Driver {
    /// What an order would do.
    pub(super) fn plan(&self, now: Nanos, order: &AdminRequest) -> Result<Plan, RequestRefused> {
        self.core.check_request(now, order)?;
        let AdminRequest::Move { group, to, .. } = order else { return Ok(Plan::default()) };
        Ok(self.plan_move(group, *to))
    }

    /// The groups of a node whose connections would break wherever they went.
    pub(super) fn plan_leaving(&self, node: VoterId, only: Option<&GroupId>) -> Vec<(GroupId, Plan)> {
        let (state, silent) = (self.core.state(), self.core.unreachable_mask());
        let is_target = |to: &&VoterId| {
            **to != node && silent & to.bit() == 0 && state.voters.get(to).is_some_and(|voter| !voter.standby)
        };
        let groups = self.facts.config.shared.groups.values().filter(|group| only.is_none_or(|only| *only == group.id));
        let owned = groups.filter(|group| state.groups.get(&group.id).is_some_and(|g| g.owner == Some(node)));
        let best = |group: &baton_config::Group| {
            let plans = group.nodes.iter().filter(is_target).map(|to| self.plan_move(&group.id, *to));
            Some((group.id.clone(), plans.min_by_key(|plan| plan.breaks.is_some())?))
        };
        owned.filter_map(best).filter(|(_, plan)| plan.breaks.is_some()).collect()
    }

    fn plan_move(&self, group: &GroupId, to: VoterId) -> Plan {
        let owner = self.core.state().groups.get(group).and_then(|g| g.owner);
        let peer = if owner == Some(self.me) { Some(to) } else { owner };
        // This node's own report may not reflect the latest sample yet.
        let own = self.observed.routers.iter().find(|(id, _)| id == group).map(|(_, routing)| *routing);
        let routing = if owner == Some(self.me) { own } else { self.core.routing(group) };
        let breaks = match routing {
            Some(Routing::Replicated) => None,
            Some(Routing::NotReplicated) => Some(Obstacle { why: NOT_REPLICATED, permanent: true }),
            Some(Routing::AlsoServes) => Some(Obstacle { why: ALSO_SERVES, permanent: true }),
            None => (!self.core.would_steer(group, to)).then(|| {
                let here = peer.and_then(|peer| {
                    self.backplane.steering.obstacle(peer, self.gate.kernel.acknowledges_heartbeats())
                });
                // An agent that has just started has not told the others yet, and has not heard them.
                here.unwrap_or(Obstacle {
                    why: "one of the two nodes cannot forward packets to the other (see its agent log)",
                    permanent: false,
                })
            }),
        };
        let vips = self.facts.config.shared.groups.get(group).map(|g| g.vips.iter().map(|vip| vip.address).collect());
        let forwards = routing.is_some_and(|routing| routing != Routing::AlsoServes);
        Plan { breaks, forwards, here: vips.filter(|_| owner == Some(self.me)) }
    }

    pub(super) fn receive_message(&mut self, now: Nanos, from: VoterId, message: PeerMessage) {
        match message {
            PeerMessage::Core(message) => self.core.on_message(now, from, message),
            PeerMessage::Flows { group, epoch, flows, last } => {
                let Some(slot) = self.gate.slots.of(&group) else { return };
                if let Err(error) = self.gate.kernel.learn_flows(slot, &flows) {
                    warn!(%group, %error, "cannot store the UDP flows of the old owner; they move to this node");
                }
                if last {
                    self.gate.kernel.tables().tenures().flows_received(slot, epoch + 1);
                    self.moves.flows_received.insert(group, epoch);
                }
            }
            PeerMessage::Configuration { digest, sections } => self.compare_with(from, digest, &sections),
            PeerMessage::ResourceRequest { number, request: resource_order } => {
                self.resource_order(now, &resource_order, Ticket { requester: from, number });
            }
            PeerMessage::Service(reports) => self.service_reported(now, reports),
            PeerMessage::MoveRequest(request) => self.recorder.request(request),
            // If the inbox is full, the request times out.
            PeerMessage::Events(message) => drop(self.observed.event_inbox.try_send((from, message))),
            PeerMessage::ProbeRequest(question) => self.ask_the_front(from, question),
            PeerMessage::ProbeReply(heard) => self.heard(now, from, heard),
            PeerMessage::ResourceReply { number, answer } => self.resource_order_answered(now, from, number, answer),
            PeerMessage::RunQuery { number, group } => {
                self.send(from, &PeerMessage::RunReply { number, run: self.observed.runs.get(&group).cloned() });
            }
            PeerMessage::RunReply { number, run } => self.run_answered(now, from, number, run),
            PeerMessage::Handover { group, movement, resources, refused } => {
                self.moves.handovers.put(group, movement, refused.map_or(Ok(resources), Err));
            }
        }
    }

    /// The group was given to this node while another one goes on serving the flows that it has. Which ones those are it may have told
    /// before the log told of the change.
    pub(super) fn await_flows(&self, group: &GroupId, epoch: Epoch) {
        if let Some(slot) = self.gate.slots.of(group)
            && self.moves.flows_received.get(group).is_none_or(|told| told + 1 != epoch)
        {
            self.gate.kernel.tables().tenures().await_flows(slot, epoch, FLOWS_WITHIN);
        }
    }

    /// A planned move away from here has begun.
    pub(super) fn export(&self, group: &GroupId, movement: Index, to: VoterId) {
        let state = self.core.state();
        let current = state.groups.get(group).and_then(|g| g.movement).filter(|now| now.id == movement);
        // Another one began before this agent, and will be given up.
        if current.is_some_and(|now| state.incarnation(self.me) == Some(now.from_incarnation)) {
            self.order(group, |wanted| {
                wanted.leaving = Some((movement, to));
                true
            });
        }
    }

    /// An entry was applied: notes the planned move by which it gave a group to its owner, if it did.
    pub(super) fn note_diverted(&mut self, index: Index, entry: Option<&Entry>) {
        if let Some(Entry::Diverted { group, movement, .. }) = entry
            && self.core.state().groups.get(group).is_some_and(|now| now.since == index)
        {
            self.moves.diverted.insert(group.clone(), (index, *movement));
        }
    }

    /// The planned move by which the present owner has the group. A state that came as a whole does not tell, and nobody relies on it.
    pub(super) fn by_move(&self, group: &GroupId) -> Option<Index> {
        let (since, movement) = self.moves.diverted.get(group)?;
        self.core.state().groups.get(group).filter(|now| now.since == *since).map(|_| *movement)
    }

    /// A group's gate was set: the flight recorder hears of it, and the new owner of flows that it cannot know.
    pub(super) fn gate_is_set(&mut self, group: GroupId, epoch: Epoch, role: GateRole, slot: u32) {
        let now = clock::now();
        if let Some(configured) = self.facts.config.shared.groups.get(&group) {
            let vips = configured.vips.iter().map(|vip| vip.address).collect();
            self.moves.drains.role_changed(group.clone(), vips, role);
        }
        match role {
            GateRole::Owner { .. } => {
                let configured = self.facts.config.shared.groups.get(&group);
                if configured.is_some_and(|group| self.witness(group, None).is_some()) {
                    self.recorder.mark(now, Mark::ProbeScheduled { group: group.clone(), epoch });
                }
                self.recorder.mark(now, Mark::GateOpen { group, epoch });
            }
            GateRole::Closed => self.recorder.mark(now, Mark::GateClosed { group, epoch }),
            GateRole::Receive { .. } => {}
            GateRole::Drain { to } => {
                self.recorder.mark(now, Mark::Diverted { group: group.clone(), epoch });
                self.executor.send(Job::SendFlows { group, slot, epoch, to });
            }
        }
    }

    /// Has the connections reset that groups have left here which other nodes have now; once for each change of owner.
    pub(super) fn clear_lost(&mut self) {
        let tables = self.gate.kernel.tables();
        for (id, group) in &self.core.state().groups {
            let elsewhere = group.owner.is_some_and(|owner| owner != self.me) && group.drain != Some(self.me);
            if !elsewhere || self.moves.cleared.get(id).is_some_and(|epoch| *epoch >= group.epoch) {
                continue;
            }
            let (Some(slot), Some(configured)) = (self.gate.slots.of(id), self.facts.config.shared.groups.get(id))
            else {
                continue;
            };
            // It may be about to come back.
            if tables.gates().state(slot).1 == GateRole::Closed {
                let vips = configured.vips.iter().map(|vip| vip.address).collect();
                self.moves.drains.lost(LostGroup { group: id.clone(), slot, vips });
                self.moves.cleared.insert(id.clone(), group.epoch);
            }
        }
    }

    /// Serves the flows of a group that went to another node.
    pub(super) fn drain(&mut self, group: GroupId, epoch: Epoch) {
        let (Some(slot), Some(configured)) = (self.gate.slots.of(&group), self.facts.config.shared.groups.get(&group))
        else {
            return;
        };
        info!(%group, epoch, "draining connections");
        let vips = configured.vips.iter().map(|vip| vip.address).collect();
        self.moves.drains.begin(Drain {
            group: group.clone(),
            epoch,
            slot,
            vips,
            timeout: configured.drain_timeout_ns,
        });
        self.order(&group, |wanted| wanted.set_stage(Stage::Draining(epoch)));
    }
}
