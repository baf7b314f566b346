//! Combines all evidence into one finding per group.
//!
//! The `on_` methods record what has happened. [`Assessor::update`] then steps the state machine of each
//! interface ([`LinkWatch`]), of each group ([`GroupWatch`]) and of the [`Probes`].

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{
    Finding, Reachability,
    group::{Facts, GroupWatch},
    host::{Action, Examination, GroupLayout, Host, Layout},
    interfaces,
    links::{LinkAnswers, LinkTest, LinkWatch},
    probes::{ProbeReply, ProbeResult, Probes},
    situation::PathWatch,
    timers::Query,
};
use crate::{
    ids::{Epoch, GroupId, VoterId},
    time::Instant,
};

/// The shortest and the longest time between two assessments.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const INTERVAL_MAX: Duration = Duration::from_millis(125);
/// The time while all is well. Lost heartbeats and the findings of other members cause an assessment at once.
const CALM_INTERVAL: Duration = Duration::from_millis(500);
/// The time between two queries of the routing daemon.
const DAEMON_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Default)]
pub struct Assessor {
    layout: Layout,
    paths: PathWatch,
    links: BTreeMap<String, LinkWatch>,
    groups: BTreeMap<GroupId, GroupWatch>,
    probes: Probes,
    daemon_query: Query,
    /// The findings that the core has.
    reported: Reachability,
    assessed_at: Instant,
    /// Whether something has happened since the last assessment.
    is_outdated: bool,
}

impl Assessor {
    /// Sets the configuration, at the start and after each reload.
    pub fn on_configured(&mut self, now: Instant, layout: Layout) {
        self.links.retain(|name, _| layout.interfaces.contains(name));
        for name in &layout.interfaces {
            self.links.entry(name.clone()).or_default();
        }
        self.groups.retain(|id, _| layout.groups.contains_key(id));
        self.groups.values_mut().for_each(GroupWatch::on_reload);
        self.layout = layout;
        self.on_network_changed(now);
    }

    /// An interface, an address or a route has changed.
    pub fn on_network_changed(&mut self, now: Instant) {
        self.probes.repeat_soon(now);
        self.is_outdated = true;
    }

    pub fn on_group_started(&mut self, now: Instant, group: &GroupId, epoch: Epoch) {
        if let Some(group) = self.layout.groups.get(group) {
            self.probes.start(now, group, epoch);
        }
    }

    /// Completes an [`Examination::Link`]. `answers` is `None` if the interface cannot be tested.
    pub fn on_link_tested(&mut self, now: Instant, interface: &str, answers: Option<&LinkAnswers>) {
        if let Some(link) = self.links.get_mut(interface) {
            link.finish_test(now, answers);
        }
        self.is_outdated = true;
    }

    /// Completes an [`Examination::RoutingDaemon`], whose result the [`Host`] now reports.
    pub fn on_daemon_queried(&mut self, now: Instant) {
        self.daemon_query = Query::Scheduled { at: now + DAEMON_INTERVAL };
        self.is_outdated = true;
    }

    /// Completes an [`Examination::Providers`].
    pub fn on_providers_tested(&mut self, now: Instant, id: &GroupId, result: Result<(), String>) {
        if let Some(watch) = self.groups.get_mut(id)
            && let Some(group) = self.layout.groups.get(id)
        {
            watch.on_provider_result(now, group, result);
        }
        self.is_outdated = true;
    }

    /// This member has probed VIPs for their owner.
    pub fn on_probed(&mut self, now: Instant, host: &dyn Host, owner: VoterId, reply: ProbeReply) -> Action {
        Action::ReplyToProbe(owner, self.probes.on_probed(now, host, reply))
    }

    /// Another member has probed this node's VIPs.
    pub fn on_probe_reply(&mut self, now: Instant, host: &dyn Host, by: VoterId, reply: &ProbeReply) -> Vec<Action> {
        self.is_outdated = true;
        self.probes.on_reply(now, host, by, reply)
    }

    /// Returns the result of the last probe of a group in an epoch.
    pub fn last_probe(&self, group: &GroupId, epoch: Epoch) -> Option<&ProbeResult> {
        self.probes.last_result(group, epoch)
    }

    /// Returns when [`Self::update`] must be called at the latest.
    pub fn deadline(&self) -> Option<Instant> {
        if self.layout.groups.is_empty() {
            return self.probes.deadline();
        }
        let is_alerted = self.links.values().any(|link| link.is_alerted(self.assessed_at));
        let is_calm =
            self.links.values().all(LinkWatch::is_calm)
                && self.layout.groups.values().all(|group| {
                    group.is_on_one_segment() && self.reported.of(&group.id).finding == Finding::Connected
                });
        let interval = if self.is_outdated || is_alerted {
            INTERVAL_MIN
        } else if is_calm {
            CALM_INTERVAL
        } else {
            INTERVAL_MAX
        };
        let next_test = self.links.values().filter_map(LinkWatch::next_test).min().filter(|_| is_calm);
        let assessment = next_test.map_or(self.assessed_at + interval, |at| {
            at.clamp(self.assessed_at + INTERVAL_MIN, self.assessed_at + interval)
        });
        Some(self.probes.deadline().map_or(assessment, |probe| probe.min(assessment)))
    }

    pub fn update(&mut self, now: Instant, host: &dyn Host) -> Vec<Action> {
        let mut actions = Vec::new();
        // An assessment that comes too soon is made up for.
        self.is_outdated = now < self.assessed_at + INTERVAL_MIN;
        if !self.is_outdated {
            self.assessed_at = now;
            self.observe_links(now, host);
            self.begin_examinations(now, host, &mut actions);
            let findings = self.step_groups(now, host, &mut actions);
            if findings != self.reported {
                self.reported = findings.clone();
                actions.push(Action::Report(findings));
            }
        }
        self.probes.send_due(now, host, &self.layout, &mut actions);
        actions
    }

    fn observe_links(&mut self, now: Instant, host: &dyn Host) {
        let heartbeats = host.heartbeats();
        self.paths.observe(&heartbeats);
        for (name, link) in &mut self.links {
            let groups = self.layout.groups.values().filter(|group| group.vip_interfaces.contains(name));
            let vips_answer = self.probes.vips_answer(now, groups);
            link.observe(now, self.paths.situation(host, &heartbeats, name, vips_answer));
        }
    }

    fn begin_examinations(&mut self, now: Instant, host: &dyn Host, actions: &mut Vec<Action>) {
        for (name, link) in &mut self.links {
            if let Some(scope) = link.begin_test(now) {
                let routers = host.routers(name).into_iter().flatten().collect();
                actions.push(Action::Examine(Examination::Link(LinkTest { interface: name.clone(), routers, scope })));
            }
        }
        if self.daemon_query.is_due(now) && self.layout.groups.values().any(GroupLayout::uses_bgp) {
            self.daemon_query = Query::Running;
            actions.push(Action::Examine(Examination::RoutingDaemon));
        }
    }

    fn step_groups(&mut self, now: Instant, host: &dyn Host, actions: &mut Vec<Action>) -> Reachability {
        let mut findings = BTreeMap::new();
        let mut secondary_faults = BTreeSet::new();
        for (id, group) in &self.layout.groups {
            let interfaces = interfaces::judge(host, group, &self.links);
            if interfaces.has_secondary_fault {
                secondary_faults.insert(id.clone());
            }
            let facts = Facts {
                now,
                group,
                link: interfaces.evidence,
                routing: if group.uses_bgp() { host.routing_fault(id) } else { None },
                probe: self.probes.summary(host, id),
            };
            let watch = self.groups.entry(id.clone()).or_default();
            watch.observe(host, &facts);
            let verdict = watch.verdict(&facts);
            watch.follow_up(host, &facts, &verdict, actions);
            if let Some(advice) = watch.probe_advice(host, &facts, &verdict) {
                self.probes.advise(id, advice);
            }
            if verdict.is_unreachable() != self.reported.of(id).is_unreachable() {
                actions.push(Action::LogChange(id.clone(), verdict.clone()));
            }
            findings.insert(id.clone(), verdict);
        }
        Reachability { secondary_faults, ..Reachability::new(findings) }
    }
}

#[cfg(test)]
mod tests;
