//! Checks that the reported states and downtimes agree with what the clients saw.

use baton_cluster::{
    entry::Cause,
    ids::{Epoch, MILLISECOND, VoterId},
    service::{Downtime, Outage, Service},
    time::nanos,
};

use super::client::Experience;
use crate::{
    agent::Agent,
    clock::{DRIFT_PPM_MAX, Instant},
    world::World,
};

const MILLION: u64 = 1_000_000;
/// How long the restart helper keeps the lease.
const RESTART_TIME_MAX: u64 = 10_000 * MILLISECOND;

/// The outages of one group that its owners have reported.
#[derive(Default)]
pub struct Reported(Vec<Recovery>);

struct Recovery {
    at: Instant,
    epoch: Epoch,
    /// The owner's figure, which has been checked.
    downtime: Option<Downtime>,
}

impl World {
    /// The documented accuracy of a downtime on the slowest clock, which is also the time that a verdict
    /// may need to follow a change.
    fn tolerance(&self) -> u64 {
        let lease_ns = self.checker.newest().map_or(0, |state| state.longest_lease_ns());
        on_slowest_clock(250 * MILLISECOND + 2 * self.timing.hold_ns().max(lease_ns))
    }

    /// Checks that no verdict of a member contradicts the client for longer than a report takes.
    pub(super) fn check_verdicts(&mut self, position: usize, agent: &mut Agent) {
        // An agent that was paused has reported nothing meanwhile.
        if self.now - std::mem::replace(&mut agent.process.observer.checked_at, self.now) > self.tolerance() {
            agent.process.observer.wrong_since.clear();
        }
        for slot in 0..self.groups.len() {
            let verdict = agent.process.observer.watch.verdict(&self.group_ids[slot]);
            let experience = self.services.clients[slot].present();
            let is_wrong = match experience {
                Experience::Served if verdict == Service::Unreachable => !self.is_owner_restarting(agent, slot),
                Experience::Served if verdict == Service::Down && self.is_owner_hidden(agent, slot) => false,
                Experience::Served if verdict == Service::Down && self.is_owner_restarting(agent, slot) => {
                    // Its last report may be about an outage that the restart helper has ended.
                    let restart = self.now.saturating_sub(RESTART_TIME_MAX)..self.now;
                    self.services.clients[slot].time(Experience::Served, &restart) == restart.end - restart.start
                }
                Experience::Served => verdict.is_outage(),
                Experience::Down | Experience::Off => verdict == Service::Serving,
                Experience::Disturbed => false,
            };
            if !is_wrong || !self.is_informed(position, agent, slot) {
                agent.process.observer.wrong_since.remove(&slot);
                continue;
            }
            let since = *agent.process.observer.wrong_since.entry(slot).or_insert(self.now);
            // The agent may have been paused since, while the experience changed back and forth.
            let lasted = self.services.clients[slot].time(experience, &(since..self.now));
            if lasted == self.now - since && lasted > 2 * self.tolerance() {
                let what =
                    format!("is {verdict:?}, but its client has been {experience:?} for {} ms", lasted / MILLISECOND);
                self.record_untruth(agent, slot, &what);
            }
        }
    }

    /// Whether the group's owner is another member, which cannot withdraw its last finding before its agent has started.
    fn is_owner_restarting(&self, agent: &Agent, slot: usize) -> bool {
        self.other_owner(agent, slot).is_some_and(|owner| {
            self.machines[Self::position(owner)].agent.as_ref().is_none_or(|agent| !agent.node.core().is_started())
        })
    }

    /// Whether the group's owner is the other node of a pair, and is indistinguishable from a dead node.
    fn is_owner_hidden(&self, agent: &Agent, slot: usize) -> bool {
        self.is_pair_separated() && self.other_owner(agent, slot).is_some()
    }

    fn other_owner(&self, agent: &Agent, slot: usize) -> Option<VoterId> {
        let core = agent.node.core();
        core.state().groups.get(&self.group_ids[slot])?.owner.filter(|owner| *owner != core.settings().me)
    }

    /// Whether a member knows the group's owner and its fence, and the network is holding up no report for it.
    fn is_informed(&self, position: usize, agent: &Agent, slot: usize) -> bool {
        let id = &self.group_ids[slot];
        let core = agent.node.core();
        let is_alone = |machine: &crate::machine::Machine| {
            let agent = if machine.id == core.settings().me { Some(agent) } else { machine.agent.as_deref() };
            agent.and_then(|agent| agent.process.raft.record()?.alone()) == Some(machine.id)
        };
        let is_outsider = core.state().pair().is_some_and(|pair| !pair.contains(&core.settings().me));
        core.is_started()
            && !is_outsider
            && self.machines.iter().filter(|machine| is_alone(machine)).count() < 2
            && self.checker.newest().is_some_and(|newest| {
                newest.groups.get(id) == core.state().groups.get(id) && newest.unfenced(id) == core.state().unfenced(id)
            })
            && self.services.in_transit.iter().all(|transmission| transmission.to != position)
    }

    /// Notes that an owner serves without having to report an outage, because it has reloaded or the
    /// group was off. Other members may report one that ends now.
    pub(super) fn note_service(&mut self, agent: &Agent, slot: usize, epoch: Epoch) {
        let core = agent.node.core();
        let id = &self.group_ids[slot];
        let is_owner = core.state().groups.get(id).is_some_and(|group| group.owner == Some(core.settings().me));
        let has_adopted = core.settings().adopted.get(id).is_some_and(|(adopted, _)| *adopted == epoch);
        let last_report = self.services.reported[slot].0.last().map_or(0, |recovery| recovery.at);
        let was_off = self.services.clients[slot].time(Experience::Off, &(last_report..self.now)) > 0;
        // A group may have been new or stopped in this node's log, while it ran under the other log of a split pair.
        let cause = core.state().groups.get(id).map(|group| group.cause);
        let was_off_here = self.checker.has_split && matches!(cause, Some(Cause::Initial | Cause::Request));
        if is_owner && (has_adopted || was_off || was_off_here) {
            self.services.reported[slot].0.push(Recovery { at: self.now, epoch, downtime: None });
        }
    }

    /// Checks a downtime that a member has just recorded.
    pub(super) fn check_outage(&mut self, agent: &Agent, slot: usize, outage: &Outage) {
        // At a named risk, the other node may serve without a sign.
        let can_know = !self.has_been_at_named_risk();
        let core = agent.node.core();
        let group = core.state().groups.get(&self.group_ids[slot]);
        if group.is_some_and(|group| group.owner == Some(core.settings().me) && group.epoch == outage.epoch) {
            let recovery = Recovery { at: self.now, epoch: outage.epoch, downtime: Some(outage.downtime) };
            self.services.reported[slot].0.push(recovery);
            match outage.downtime {
                Downtime::Unknown { .. } => self.checker.statistics.unknown_downtimes += 1,
                Downtime::Measured(_) | Downtime::SinceDetection(_) => self.checker.statistics.measured_downtimes += 1,
            }
            if let Some(what) = self.contradiction(slot, outage.downtime, self.now).filter(|_| can_know) {
                self.record_untruth(agent, slot, &what);
            }
            return;
        }
        // Another member may learn of a recovery much later, when there have been several.
        let mut recoveries = self.services.reported[slot].0.iter().filter(|recovery| recovery.epoch == outage.epoch);
        let fits = |it: &Recovery| {
            it.downtime == Some(outage.downtime) || self.contradiction(slot, outage.downtime, it.at).is_none()
        };
        if can_know && !recoveries.any(fits) {
            self.record_untruth(agent, slot, &format!("had an outage that its client did not see: {outage:?}"));
        }
    }

    /// Describes how the client's experience contradicts a downtime that ended at `end`, if it does.
    fn contradiction(&self, slot: usize, downtime: Downtime, end: Instant) -> Option<String> {
        let client = &self.services.clients[slot];
        let longest = downtime.at_most().map(|at_most| on_slowest_clock(nanos(at_most)));
        let window = longest.map_or(0, |longest| end.saturating_sub(longest))..end;
        let unserved = window.end - window.start - client.time(Experience::Served, &window);
        if on_fastest_clock(nanos(downtime.at_least())) > unserved + self.tolerance() {
            return Some(format!("was down for {downtime:?}, but its client lost only {} ms", unserved / MILLISECOND));
        }
        let outages =
            client.periods().filter(|(period, experience)| *experience == Experience::Down && period.start < end);
        let (last, _) = outages.last()?;
        let lost = last.end.min(end) - last.start;
        let is_reported_already = self.services.reported[slot].0.iter().any(|it| (last.end..end).contains(&it.at));
        let has_just_ended = end.saturating_sub(last.end) < self.timing.hold_ns();
        // An owner that forwards to a dead target reports a recovery before it can know, and thus splits the outage.
        let parts = self.services.reported[slot].0.iter().filter(|it| (last.start..last.end.min(end)).contains(&it.at));
        let earlier: u64 = parts.filter_map(|it| Some(nanos(it.downtime?.at_least()))).sum();
        if has_just_ended && !is_reported_already && lost > earlier + longest? + self.tolerance() {
            return Some(format!("was down for {downtime:?}, but its client lost {} ms", lost / MILLISECOND));
        }
        None
    }

    /// Checks, once the cluster is stable, that all members see every group as served, and that an
    /// outage was reported after each one that the client saw.
    pub(super) fn check_final_reports(&mut self) {
        for (slot, id) in self.group_ids.iter().enumerate() {
            let client = &self.services.clients[slot];
            let recent = self.now.saturating_sub(300 * MILLISECOND)..self.now;
            if client.time(Experience::Served, &recent) < recent.end - recent.start {
                continue;
            }
            for agent in self.machines.iter().filter_map(|machine| machine.agent.as_ref()) {
                let verdict = agent.process.observer.watch.verdict(id);
                if verdict != Service::Serving && agent.node.core().is_started() {
                    let member = agent.node.core().settings().me;
                    self.checker
                        .record_violation(self.now, format!("untrue report: {id} stays {verdict:?} on {member}"));
                }
            }
            let last_report = self.services.reported[slot].0.last().map_or(0, |recovery| recovery.at);
            for ((period, experience), (_, next)) in client.periods().zip(client.periods().skip(1)) {
                let is_long = period.end - period.start > self.tolerance();
                if experience == Experience::Down && next == Experience::Served && is_long && period.start > last_report
                {
                    let description = format!("untrue report: the outage of {id} in {period:?} was never reported");
                    self.checker.record_violation(self.now, description);
                }
            }
        }
    }

    fn record_untruth(&mut self, agent: &Agent, slot: usize, what: &str) {
        let member = agent.node.core().settings().me;
        let description = format!("untrue report: according to {member}, {} {what}", self.group_ids[slot]);
        self.checker.record_violation(self.now, description);
    }
}

/// Returns the true time that passes while the slowest clock advances by `measured`.
const fn on_slowest_clock(measured: u64) -> u64 {
    measured * MILLION / (MILLION - DRIFT_PPM_MAX)
}

const fn on_fastest_clock(measured: u64) -> u64 {
    measured * MILLION / (MILLION + DRIFT_PPM_MAX)
}
