//! The faults that a scenario can inject. Each lasts until the scenario ends it or returns.

use baton_cluster::ids::VoterId;

use super::Script;
use crate::{
    client_network::Distraction,
    pair::PairResult,
    raft::RaftMessage,
    world::{Event, Payload, World},
};

/// A class of packets. Losing only some classes lets a scenario shape the Raft logs while the
/// members still consider each other healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Heartbeats, acknowledgments and all messages.
    All,
    /// All Raft messages, including forwarded proposals.
    Raft,
    /// Heartbeats, but not their acknowledgments.
    Heartbeats,
    /// A leader's entries and Raft heartbeats.
    Entries,
    /// A candidate's requests for votes and pre-votes.
    VoteRequests,
}

impl Traffic {
    /// Returns whether the class includes a packet, given its Raft message if it has one.
    const fn includes(self, event: &Event, message: Option<&RaftMessage>) -> bool {
        match self {
            Self::All => true,
            Self::Heartbeats => matches!(event, Event::Heartbeat(..)),
            Self::Raft => message.is_some(),
            Self::Entries => matches!(message, Some(RaftMessage::Append { .. } | RaftMessage::Snapshot { .. })),
            Self::VoteRequests => matches!(message, Some(RaftMessage::PreVote { .. } | RaftMessage::Vote { .. })),
        }
    }
}

/// The faults that act on events.
#[derive(Default)]
pub(super) struct Faults {
    /// The traffic that is dropped, with its sender and its receiver.
    dropped: Vec<(Traffic, VoterId, VoterId)>,
    /// The responses of fence devices, while they are delayed.
    fence_responses: Option<Vec<Event>>,
    /// Whether the scenario has returned.
    have_ended: bool,
}

impl Script {
    /// Drops traffic from one member to another, including what is already on its way.
    pub fn drop_traffic(&mut self, traffic: Traffic, from: VoterId, to: VoterId) {
        self.trace_fault(from, || format!("! traffic to {to} is dropped: {traffic:?}"));
        self.faults.dropped.push((traffic, from, to));
    }

    /// Drops all traffic to and from a member.
    pub fn isolate(&mut self, id: VoterId) {
        let others: Vec<VoterId> = self.world.machines.iter().map(|machine| machine.id).collect();
        for other in others.into_iter().filter(|other| *other != id) {
            self.drop_traffic(Traffic::All, id, other);
            self.drop_traffic(Traffic::All, other, id);
        }
    }

    /// Makes a node's client network pass nothing, or repairs it.
    pub fn set_silent(&mut self, id: VoterId, is_silent: bool) {
        self.trace_fault(id, || format!("! client network is silent: {is_silent}"));
        self.world.machines[World::position(id)].is_silent = is_silent;
    }

    /// Replaces the faults of the client network that do not affect the client.
    pub fn distract(&mut self, distractions: &[Distraction]) {
        self.world.trace_line(None, || format!("! client network: {distractions:?}"));
        self.world.client_network.distractions = distractions.to_vec();
    }

    /// Makes the network drop the packets for a node's VIPs, although the node still answers ARP.
    pub fn drop_vip_traffic(&mut self, id: VoterId) {
        self.trace_fault(id, || "! packets for the VIPs are dropped".to_owned());
        self.world.client_network.black_hole = Some(id);
    }

    /// Makes every packet on the backplane take this many nanoseconds.
    pub fn set_latency(&mut self, latency: u64) {
        self.world.network.conditions.delay_min = latency;
        self.world.network.conditions.delay_max = latency + 1;
    }

    /// Sets how long a network pair's probe target needs to answer, and whether the network drops beacons.
    pub fn set_site(&mut self, target_delay: u64, drops_beacons: bool) {
        if let Some(pair) = &mut self.world.network_pair {
            (pair.target_delay, pair.drops_beacons) = (target_delay, drops_beacons);
        }
    }

    /// Ends the loss of traffic.
    pub fn reconnect(&mut self) {
        self.faults.dropped.clear();
    }

    /// Returns a number below `limit` that depends on the seed.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.world.random.below(limit)
    }

    /// Kills an agent, and immediately starts another with the current configuration.
    pub fn restart_agent(&mut self, id: VoterId) {
        self.world.crash_and_restart_agent(World::position(id), 0);
    }

    /// Restarts an agent as `baton restart` does. Its disk then works again, but has lost the pending writes.
    pub fn reload_agent(&mut self, id: VoterId) {
        let disk = &mut self.world.machines[World::position(id)].disk;
        disk.lose_pending_writes();
        disk.hangs_until = 0;
        self.world.exit_for_restart(World::position(id));
    }

    /// Makes a node's gate pass everything.
    pub fn fail_gate(&mut self, id: VoterId) {
        self.trace_fault(id, || "! gate fails".to_owned());
        self.world.fail_gate(World::position(id));
    }

    pub fn kill_agent(&mut self, id: VoterId) {
        self.trace_fault(id, || "! agent crashes".to_owned());
        self.world.crash_agent(World::position(id));
    }

    /// Stops an agent's core thread, but not its other threads.
    pub fn hang_core(&mut self, id: VoterId) {
        self.trace_fault(id, || "! core thread hangs".to_owned());
        self.world.machines[World::position(id)].hung = true;
    }

    /// Stops an agent's heartbeat thread, but not its other threads.
    pub fn hang_heartbeats(&mut self, id: VoterId) {
        self.trace_fault(id, || "! heartbeat thread hangs".to_owned());
        self.world.machines[World::position(id)].heartbeats_hang = true;
    }

    /// Stops an agent's core thread for a while.
    pub fn hang_core_for(&mut self, id: VoterId, duration: u64) {
        self.world.hang(World::position(id), duration);
    }

    /// Crashes a machine, which loses all pending writes. It stays off until the scenario boots it
    /// or its peer powers it on.
    pub fn crash(&mut self, id: VoterId) {
        self.trace_fault(id, || "! machine crashes".to_owned());
        let position = World::position(id);
        let disk = &mut self.world.machines[position].disk;
        disk.lose_pending_writes();
        disk.hangs_until = 0;
        self.world.crash_machine(position);
    }

    /// Boots a machine that is off.
    pub fn boot(&mut self, id: VoterId) {
        self.world.boot(World::position(id));
    }

    /// Completes no more writes on a machine. The scenario must crash it later, because the writes
    /// do not resume.
    pub fn hang_disk(&mut self, id: VoterId) {
        self.world.hang_disk(World::position(id), u64::MAX - self.world.now);
    }

    /// Lets the fence devices act, but delays their responses.
    pub fn delay_fence_responses(&mut self) {
        self.faults.fence_responses.get_or_insert_default();
    }

    /// Returns whether a fence device has acted and its response is being delayed.
    pub fn has_delayed_fence_response(&self) -> bool {
        self.faults.fence_responses.as_ref().is_some_and(|responses| !responses.is_empty())
    }

    /// Delivers the delayed responses of the fence devices, and delays no more.
    pub fn deliver_fence_responses(&mut self) {
        for response in self.faults.fence_responses.take().unwrap_or_default() {
            self.world.queue.push(self.world.now, response);
        }
    }

    pub(super) fn end_faults(&mut self) {
        self.deliver_fence_responses();
        self.faults.dropped.clear();
        self.faults.have_ended = true;
    }

    /// Returns the event, unless a fault drops, delays or replaces it.
    pub(super) fn intercept(&mut self, event: Event) -> Option<Event> {
        if self.is_dropped(&event) {
            return None;
        }
        match (&event, &mut self.faults.fence_responses) {
            (Event::Pair(_, _, PairResult::PowerOff(..)), Some(delayed)) => {
                delayed.push(event);
                None
            }
            // The world would reboot the fenced machine at a random time.
            (Event::PowerCut(position), _) if !self.faults.have_ended => {
                self.crash(self.world.machines[*position].id);
                None
            }
            _ => Some(event),
        }
    }

    fn is_dropped(&self, event: &Event) -> bool {
        let (sender, receiver, message) = match event {
            Event::Heartbeat(to, _, heartbeat) => (heartbeat.from, *to, None),
            Event::Acknowledged(to, acknowledgment) => (acknowledgment.from, *to, None),
            Event::Channel(to, from, payload) => match payload.as_ref() {
                Payload::Raft(message) => (*from, *to, Some(message)),
                Payload::Core(_) | Payload::Probe(_) => (*from, *to, None),
            },
            _ => return false,
        };
        let mut dropped = self.faults.dropped.iter();
        dropped.any(|&(traffic, from, to)| {
            from == sender && World::position(to) == receiver && traffic.includes(event, message)
        })
    }

    fn trace_fault(&mut self, id: VoterId, text: impl FnOnce() -> String) {
        self.world.trace_line(Some(World::position(id)), text);
    }
}
