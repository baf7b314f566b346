//! Runs and paces the sweeps of all VIPs, and sums up their results by group.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use baton_types::ids::{Epoch, GroupId, Nanos};

use crate::{
    Report,
    segment::Segment,
    sweep::{Hop, Network, Outcome, Sweep},
    table::Table,
    tracker::Tracker,
};

/// At most this many segments are sent per [`BURST_INTERVAL`]. That is 128,000 per second, or about
/// 100 Mbit/s, and a burst fits into the queue of a neighbor whose address is being resolved.
const BURST: usize = 64;
const BURST_INTERVAL: Nanos = 500_000;

/// The sweeps of one group.
#[derive(Debug)]
struct GroupSweeps {
    epoch: Epoch,
    started_at: Nanos,
    sweeps: BTreeMap<IpAddr, Sweep>,
    /// The part of the outcome that has been reported.
    reported: Outcome,
}

impl GroupSweeps {
    /// Returns what has not been reported yet. Unless `is_final`, waits until all clients have responded.
    fn report(&mut self, group: &GroupId, is_final: bool) -> Option<Report> {
        let (mut total, mut ended_at) = (Outcome::default(), self.started_at);
        for (outcome, at) in self.sweeps.values().map(Sweep::outcome) {
            total.reset += outcome.reset;
            total.alive += outcome.alive;
            total.unanswered += outcome.unanswered;
            ended_at = ended_at.max(at);
        }
        if total == self.reported || (total.unanswered > 0 && !is_final) {
            return None;
        }
        let earlier = std::mem::replace(&mut self.reported, total);
        Some(Report {
            group: group.clone(),
            epoch: self.epoch,
            outcome: Outcome { reset: total.reset - earlier.reset, alive: total.alive - earlier.alive, ..total },
            duration: Duration::from_nanos(ended_at - self.started_at),
        })
    }
}

#[derive(Debug, Default)]
pub struct Resetter {
    groups: BTreeMap<GroupId, GroupSweeps>,
    next_burst: Nanos,
}

impl Resetter {
    pub fn is_idle(&self) -> bool {
        self.groups.is_empty()
    }

    pub fn is_sweeping(&self, group: &GroupId) -> bool {
        self.groups.contains_key(group)
    }

    pub fn is_in_first_round(&self) -> bool {
        self.sweeps().any(Sweep::is_in_first_round)
    }

    /// Starts to reset the connections in `table`. `were_local` is set if this node served them.
    pub fn add(&mut self, now: Nanos, (group, epoch): (&GroupId, Epoch), vip: IpAddr, table: Table, were_local: bool) {
        let new = || GroupSweeps { epoch, started_at: now, sweeps: BTreeMap::new(), reported: Outcome::default() };
        let sweeps = &mut self.groups.entry(group.clone()).or_insert_with(new).sweeps;
        sweeps.entry(vip).or_insert_with(|| Sweep::new(vip)).add(table, were_local);
    }

    /// Ends the sweeps of a group that this node no longer owns.
    pub fn abort(&mut self, group: &GroupId) -> Option<Report> {
        self.groups.remove(group)?.report(group, true)
    }

    pub fn receive(&mut self, now: Nanos, segment: Segment, hop: Hop) {
        if let Some(sweep) = self.groups.values_mut().find_map(|group| group.sweeps.get_mut(&segment.connection.vip)) {
            sweep.receive(now, segment, hop);
        }
    }

    /// Sends one burst if it is due, and returns the reports of the groups that have finished.
    pub fn run(&mut self, now: Nanos, network: &mut impl Network, tracker: &Tracker) -> Vec<Report> {
        if now < self.next_burst {
            return Vec::new();
        }
        let mut budget = BURST;
        // No sweep repeats anything while another has yet to send its first tickles.
        let first_round_only = self.is_in_first_round();
        for (vip, sweep) in self.groups.values_mut().flat_map(|group| &mut group.sweeps) {
            if sweep.is_in_first_round() || !first_round_only {
                let local = tracker.get(*vip);
                budget -= sweep.run(now, budget, network, |key| local.is_some_and(|local| local.table().contains(key)));
            }
        }
        self.next_burst = now + BURST_INTERVAL * (BURST - budget) as u64 / BURST as u64;
        let mut reports = Vec::new();
        self.groups.retain(|id, group| {
            let is_finished = group.sweeps.values().all(|sweep| sweep.is_finished(now));
            reports.extend(group.report(id, is_finished));
            !is_finished
        });
        reports
    }

    pub fn next_deadline(&self, now: Nanos) -> Option<Nanos> {
        // A finished sweep waits for the others of its group. If all have finished, `run` is due.
        let next = self.sweeps().filter(|sweep| !sweep.is_finished(now)).map(Sweep::next_deadline).min();
        (!self.is_idle()).then(|| next.unwrap_or(now).max(self.next_burst))
    }

    fn sweeps(&self) -> impl Iterator<Item = &Sweep> {
        self.groups.values().flat_map(|group| group.sweeps.values())
    }
}
