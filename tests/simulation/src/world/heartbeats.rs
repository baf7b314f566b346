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
use crate::{
    agent::{Agent, Process},
    kernel::{Heartbeat, InFlight, Kernel},
};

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
        let (Some(kernel), Some(agent)) = (machine.kernel.as_mut(), machine.agent.as_mut()) else {
            return;
        };
        if self.now < agent.process.heartbeat_at {
            // The core has ended the rest for which this timer was set.
            return;
        }
        let stalled = now > agent.process.heartbeat_due + interval / 2;
        if stalled {
            kernel.control.stalls.total += now - agent.process.heartbeat_due + agent.process.rested;
            kernel.control.stalls.last_end = now;
        }
        let hold = agent.node.core().hold_ns();
        let mut has_new_delay = false;
        if self.timing.is_adaptive {
            let meter = agent.process.meter.get_or_insert_with(|| Meter::new(self.timing, now));
            meter.excuse_rest(agent.process.rested);
            has_new_delay = measure(meter, kernel, now);
        }
        let regained = kernel.renew_alone(kernel.control.limit, now);
        let summary = kernel.summary(now, hold, interval);
        let has_changed = std::mem::replace(&mut agent.process.summary, summary) != summary || stalled;
        // An overlap that a named risk has caused must end in time.
        if regained || self.network_pair.is_some() {
            self.check_serving();
        }
        self.send_heartbeats(position, stalled);
        let expiry_is_near = self.plan_next_tick(position, has_changed || summary.misses_partner());
        if has_changed || expiry_is_near || has_new_delay {
            crate::agent::wake(self, position);
        }
    }

    /// Returns whether an expiry has just become imminent.
    fn plan_next_tick(&mut self, position: usize, is_disturbed: bool) -> bool {
        let interval = self.timing.interval_ns;
        let machine = &mut self.machines[position];
        let now = machine.local(self.now);
        let (Some(kernel), Some(Agent { node, process, .. })) = (&machine.kernel, machine.agent.as_deref_mut()) else {
            return false;
        };
        let hold_end = kernel.first_hold_end(now, node.core().hold_ns());
        let mut pause = interval;
        if let Some((schedule, _)) = &mut process.schedule {
            if is_disturbed || kernel.control.rest == 0 {
                schedule.disturb(now, interval);
            }
            pause = schedule.pause(now, interval, hold_end);
        }
        process.rested = pause - interval;
        self.checker.statistics.rests += u64::from(pause > interval);
        // Missed heartbeats are skipped.
        process.heartbeat_due = (process.heartbeat_due + interval).max(now + interval / 2) + process.rested;
        process.heartbeat_at = machine.clock.instant(process.heartbeat_due);
        self.queue.push(process.heartbeat_at, Event::HeartbeatTimer(position, machine.generation));
        let expiry = if kernel.control.rest > 0 { hold_end } else { hold_end.min(kernel.control.lease_end) };
        let was_steady = process.steady;
        process.steady = expiry > now + pause + interval / 2;
        was_steady && !process.steady
    }

    /// Ends the rest of a heartbeat thread.
    pub fn rouse(&mut self, position: usize, process: &mut Process) {
        let machine = &self.machines[position];
        let now = machine.local(self.now);
        if process.rested > 0 && now < process.heartbeat_due {
            process.rested = process.rested.saturating_sub(process.heartbeat_due - now);
            process.heartbeat_due = now;
            process.heartbeat_at = self.now;
            self.queue.push(self.now, Event::HeartbeatTimer(position, machine.generation));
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
        if !contents.holds_lease {
            kernel.control.lease_missed = now;
        }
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
    let contacts = kernel.view(now).into_iter().map(|(id, peer)| Contact {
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
