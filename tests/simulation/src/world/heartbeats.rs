//! Carries heartbeats and their acknowledgments between the heartbeat threads, the BPF programs and
//! the network.

use baton_cluster::{
    adaptation::{Contact, Meter},
    command::GateRole,
    ids::{Nanos, VoterId},
    pair::LeaseLimit,
    schedule::{Schedule, Tick, Turn},
};

use super::{Event, World};
use crate::kernel::{Heartbeat, InFlight, Kernel};

impl World {
    pub(super) fn kernel_event(&mut self, event: Event) {
        match event {
            Event::Egress(at, boot_number, link, to, mut heartbeat) => {
                let Some(machine) = self.machines.get(at) else {
                    return;
                };
                if machine.boot == boot_number && machine.powered {
                    heartbeat.stamp = machine.local(self.now);
                    self.send_heartbeat(link, to, heartbeat);
                }
            }
            Event::Heartbeat(at, link, heartbeat) => {
                let Some(machine) = self.machines.get_mut(at) else {
                    return;
                };
                let (now, boot_number) = (machine.local(self.now), machine.boot);
                let Some(kernel) = machine.kernel.as_mut() else {
                    return;
                };
                if let Some(in_flight) = kernel.begin_heartbeat(link, heartbeat, now) {
                    if self.random.per_mille(self.racy) {
                        let delay = self.random.spread(1_000, 2 * self.timing.lease_ns);
                        self.queue.push(self.now + delay, Event::FinishHeartbeat(at, boot_number, link, in_flight));
                    } else {
                        self.finish_heartbeat(at, link, in_flight);
                    }
                }
            }
            Event::FinishHeartbeat(at, boot_number, link, in_flight)
                if self.machines.get(at).is_some_and(|m| m.boot == boot_number) =>
            {
                self.finish_heartbeat(at, link, in_flight);
            }
            Event::Acknowledged(at, acknowledgement) => {
                let Some(machine) = self.machines.get_mut(at) else {
                    return;
                };
                let now = machine.local(self.now);
                let Some(kernel) = machine.kernel.as_mut() else {
                    return;
                };
                if kernel.acknowledged(acknowledgement, now)
                    && kernel.gates.iter().any(|gate| gate.1 != GateRole::Closed)
                {
                    self.check_serving();
                }
            }
            _ => {}
        }
    }

    fn finish_heartbeat(&mut self, at: usize, link: usize, in_flight: InFlight) {
        let Some(kernel) = self.machines.get_mut(at).and_then(|machine| machine.kernel.as_mut()) else {
            return;
        };
        let Some(acknowledgement) = kernel.finish_heartbeat(in_flight) else {
            return;
        };
        let to = in_flight.from();
        for arrival in self.network.datagram(self.now, acknowledgement.from.0, to.0, link).into_iter().flatten() {
            self.queue.push(arrival, Event::Acknowledged(Self::position(to), acknowledgement));
        }
    }

    /// Sends a timestamped heartbeat on a link.
    pub fn send_heartbeat(&mut self, link: usize, to: VoterId, heartbeat: Heartbeat) {
        self.send_to_old_machines(link, to, heartbeat);
        for arrival in self.network.datagram(self.now, heartbeat.from.0, to.0, link).into_iter().flatten() {
            self.queue.push(arrival, Event::Heartbeat(Self::position(to), link, heartbeat));
        }
    }

    /// Runs the heartbeat thread once: sends heartbeats, and wakes the event loop if anything has
    /// changed.
    pub(super) fn heartbeat_tick(&mut self, position: usize) {
        let interval = self.timing.interval_ns;
        let Some(machine) = self.machines.get_mut(position) else {
            return;
        };
        let now = machine.local(self.now);
        let generation = machine.generation;
        let (Some(kernel), Some(agent)) = (machine.kernel.as_mut(), machine.agent.as_mut()) else {
            return;
        };
        let stalled = now > agent.process.heartbeat_due + interval / 2;
        if stalled {
            kernel.control.stalls.total += now - agent.process.heartbeat_due;
            kernel.control.stalls.last_end = now;
        }
        // Missed heartbeats are skipped.
        agent.process.heartbeat_due = (agent.process.heartbeat_due + interval).max(now + interval / 2);
        let next = machine.clock.instant(agent.process.heartbeat_due);
        let hold = agent.node.core().hold_ns();
        let has_new_delay = self.timing.is_adaptive
            && measure(agent.process.meter.get_or_insert_with(|| Meter::new(self.timing, now)), kernel, now);
        let regained = kernel.renew_alone(kernel.control.limit, now);
        let summary = kernel.summary(now, hold, interval);
        let steady = kernel.next_expiry(hold) > now + interval + interval / 2;
        let expiry_is_near = std::mem::replace(&mut agent.process.steady, steady) && !steady;
        let wakes = std::mem::replace(&mut agent.process.summary, summary) != summary || stalled || expiry_is_near;
        // An overlap that a named risk has caused must end in time.
        if regained || self.network_pair.is_some() {
            self.check_serving();
        }
        self.send_heartbeats(position, stalled);
        self.queue.push(next, Event::HeartbeatTimer(position, generation));
        if wakes || has_new_delay {
            crate::agent::wake(self, position);
        }
    }

    /// Sends the heartbeats of one tick, unless the heartbeat thread cannot run.
    pub fn send_heartbeats(&mut self, position: usize, has_stalled: bool) {
        let Some(machine) = self.machines.get_mut(position).filter(|machine| !machine.stalled && !machine.paused)
        else {
            return;
        };
        let (me, boot_number, now) = (machine.id, machine.boot, machine.local(self.now));
        let (Some(kernel), Some(agent)) = (machine.kernel.as_mut(), machine.agent.as_mut()) else {
            return;
        };
        if agent.node.lifecycle().is_adopting() {
            return;
        }
        let peers: Vec<VoterId> = self.voters.iter().map(|(voter, _)| *voter).filter(|&voter| voter != me).collect();
        let contents = Heartbeat { stamp: 0, token: 0, ..kernel.heartbeat(0, now) };
        // A heartbeat has only the flags of the limit.
        let limit = contents.limit.map(|it| LeaseLimit { allowance: 0, extended_since: 0, extended_until: 0, ..it });
        let contents = Some(Heartbeat { limit, ..contents });
        let tick = Tick {
            now,
            interval: self.timing.interval_ns,
            hold: agent.node.core().hold_ns(),
            may_alternate: kernel.control.may_alternate && self.network.alternates,
            has_news: std::mem::replace(&mut agent.process.last_contents, contents) != contents || has_stalled,
        };
        let mut schedule = match agent.process.schedule {
            Some((schedule, count)) if count == peers.len() => schedule,
            _ => Schedule::new(peers.len(), self.network.links(), agent.process.heartbeat),
        };
        let turns = schedule.next(tick, &|turn| kernel.is_acknowledged(peers[turn.peer], turn));
        let turns: Vec<_> = turns.map(|turn| (turn, kernel.heartbeat(turn.sequence, now))).collect();
        (agent.process.schedule, agent.process.heartbeat) = (Some((schedule, peers.len())), schedule.sequence());
        for (Turn { peer, link, .. }, heartbeat) in turns {
            if self.random.per_mille(self.racy) {
                let delay = self.random.spread(1_000, self.timing.lease_ns);
                self.queue.push(self.now + delay, Event::Egress(position, boot_number, link, peers[peer], heartbeat));
            } else {
                self.send_heartbeat(link, peers[peer], heartbeat);
            }
        }
    }
}

/// Returns whether the measurement has changed.
fn measure(meter: &mut Meter, kernel: &Kernel, now: Nanos) -> bool {
    let contacts = kernel.view().into_iter().map(|(id, peer)| Contact {
        id: Some(id),
        acknowledged: peer.lease_basis,
        last_seen: peer.last_seen,
        incarnation: peer.incarnation,
        knows_leader: peer.leader.is_some(),
    });
    let before = meter.result();
    meter.observe(now, &Vec::from_iter(contacts));
    meter.result() != before
}
