//! Judges what the members have reported all along, and the alerts that have arrived.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, bail, ensure};
use baton_types::{ids::Nanos, time::nanos};

use super::{
    balancers::Balancers,
    warnings::{self, Expected, Problem, Report, TRUE_WITHIN},
};
use crate::oracle::{Sampler, first_contradiction};

const PAUSE: Duration = Duration::from_millis(700);
/// The alerts that report an event and not a state.
const EVENT_ALERTS: [&str; 4] = ["BatonFailover", "BatonFlapping", "BatonFalseAlarms", "BatonSplitBrain"];

/// A thread for each member that keeps asking for its status.
pub struct Watch {
    members: Vec<Sampler<Report>>,
    /// Whether anything has happened that could cause a failover.
    has_seen_disruption: bool,
}

impl Watch {
    pub fn start(balancers: &Balancers) -> Result<Self> {
        let mut members = Vec::new();
        for member in balancers.running() {
            let root = balancers.root_link(member);
            members.push(Sampler::start(&balancers.machines.scene.client()?, PAUSE, move || {
                warnings::report(&root).ok()
            })?);
        }
        Ok(Self { members, has_seen_disruption: false })
    }

    pub fn note_disruption(&mut self) {
        self.has_seen_disruption = true;
    }

    /// Checks that each node has said that it serves a group if and only if it did.
    pub fn check_owners(&self, balancers: &Balancers, since: Nanos) -> Result<()> {
        for (node, member) in self.members.iter().enumerate().take(2) {
            let (name, reports) = (balancers.name(node), member.between(since, Nanos::MAX));
            for ((group, _), clients) in balancers.site.groups().iter().zip(&balancers.clients) {
                let claims = |report: &Report| report.owners.get(*group).is_some_and(|owner| owner == name);
                let claims: Vec<_> = reports.iter().map(|(at, report)| (*at, claims(report))).collect();
                if let Some((_, claim)) =
                    first_contradiction(&claims, &clients.attempts(since), node, nanos(TRUE_WITHIN))
                {
                    bail!("{name} has reported serving={claim} for {TRUE_WITHIN:?}, which its clients contradict");
                }
            }
        }
        Ok(())
    }

    /// Checks that no member has warned about anything that was not expected at some time.
    pub fn check_silence(&self, expected: &Expected, since: Nanos) -> Result<()> {
        let mut found = BTreeMap::new();
        for (at, report) in self.members.iter().flat_map(|member| member.between(since, Nanos::MAX)) {
            for problem in report.problems.into_iter().filter(|problem| !expected.explains(problem)) {
                let description = format!("{} after {:.1?}", problem.cause, Duration::from_nanos(at - since));
                found.entry(problem.code).or_insert(description);
            }
        }
        ensure!(found.is_empty(), "planned work has caused {found:?}");
        Ok(())
    }

    /// Checks that each new alert had a cause when it arrived.
    pub fn check_alerts(&self, balancers: &Balancers) -> Result<()> {
        for (at, alert) in balancers.servers.take_alerts() {
            if EVENT_ALERTS.contains(&&*alert) {
                ensure!(self.has_seen_disruption, "{alert} has arrived after nothing but planned work");
                continue;
            }
            let around = |member: &Sampler<Report>| member.between(at - nanos(TRUE_WITHIN), at + nanos(2 * PAUSE));
            let mut problems = self.members.iter().flat_map(around).flat_map(|(_, report)| report.problems);
            ensure!(problems.any(|it| Problem::is_warning(&it)), "{alert} has arrived after its problem had ended");
        }
        Ok(())
    }

    pub fn forget(&self, before: Nanos) {
        self.members.iter().for_each(|member| member.forget(before - nanos(2 * TRUE_WITHIN)));
    }
}
