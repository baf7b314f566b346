//! Decides whether a client interface passes packets. Missing heartbeats only raise a doubt, because a
//! firewall may drop them. An examination settles it.

use std::{collections::BTreeMap, net::IpAddr};

use baton_cluster::{
    ids::{MILLISECOND, Nanos, Role, VoterId},
    reachability::{Evidence, Finding},
};

use super::examination::{Examination, LinkAnswers};
use crate::node::Snapshot;

/// The time between examinations while heartbeats cover the interface. Gateways limit their replies.
const RELAXED_INTERVAL: Nanos = 10_000 * MILLISECOND;
const INTERVAL: Nanos = 1_000 * MILLISECOND;
/// The interval during the first [`URGENT_PERIOD`] of a silence.
const URGENT_INTERVAL: Nanos = 50 * MILLISECOND;
const URGENT_PERIOD: Nanos = 3_000 * MILLISECOND;

/// What is known without an examination. Any change causes a new one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Situation {
    is_up: bool,
    /// Whether a member acknowledges heartbeats on the interface.
    hears_member: bool,
    /// The members that do so only on other links, with their address on this one.
    missing: Vec<(IpAddr, Role)>,
    /// Whether the VIPs answered the last probe in which this node took part.
    vips_answer: Option<bool>,
    /// The other nodes that report a silent network.
    silent_nodes: Vec<VoterId>,
}

#[derive(Debug, Default)]
pub struct LinkWatch {
    /// The number of acknowledgments by peer and link, and when it last grew.
    acknowledgments: BTreeMap<(VoterId, usize), (u64, Nanos)>,
    situation: Situation,
    changed_at: Nanos,
    /// The situation in which the running examination began.
    examined: Option<Situation>,
    next_at: Nanos,
    /// A target that has never answered proves nothing by its silence.
    has_target: bool,
    misses_target: bool,
    pub has_gateway: bool,
    pub evidence: Evidence,
}

impl LinkWatch {
    /// Returns the examination that is due.
    pub fn update(
        &mut self,
        snapshot: &Snapshot,
        now: Nanos,
        name: &str,
        vips_answer: Option<bool>,
        routers: Vec<IpAddr>,
    ) -> Option<Examination> {
        let situation = self.observe(snapshot, name, vips_answer);
        if self.situation != situation {
            if !situation.is_up {
                self.evidence = Evidence::new(Finding::Silent, format!("{name} is down"));
            } else if situation.hears_member && situation.missing.is_empty() {
                self.evidence = connected(name);
            } else if !self.situation.is_up {
                self.evidence = Evidence::default();
            }
            (self.situation, self.changed_at, self.next_at) = (situation, now, now);
        }
        if now < self.next_at || self.examined.is_some() || !self.situation.is_up {
            return None;
        }
        let Situation { missing, hears_member, silent_nodes, .. } = self.examined.insert(self.situation.clone());
        let is_doubtful = !missing.is_empty()
            || (!*hears_member && (vips_answer == Some(false) || !silent_nodes.is_empty() || self.misses_target));
        let doubt = is_doubtful.then(|| missing.iter().map(|(address, _)| *address).collect());
        Some(Examination::Link { interface: name.to_owned(), routers, doubt })
    }

    fn observe(&mut self, snapshot: &Snapshot, name: &str, vips_answer: Option<bool>) -> Situation {
        let (datapath, now) = (&snapshot.datapath, snapshot.now());
        for (key, count) in &datapath.acknowledgments {
            let known = self.acknowledgments.entry(*key).or_insert((*count, 0));
            if known.0 != *count {
                *known = (*count, now);
            }
        }
        let timeout = (3 * datapath.heartbeat_interval).max(50 * MILLISECOND);
        let works = |key| self.acknowledgments.get(&key).is_some_and(|(_, at)| now <= at + timeout);
        let interface = datapath.network.find(name);
        let mut situation =
            Situation { is_up: interface.is_some_and(|link| link.ready()), vips_answer, ..Situation::default() };
        for peer in snapshot.config().peers().filter(|peer| (0..peer.links.len()).any(|link| works((peer.id, link)))) {
            let links = datapath.backplane.iter().zip(&peer.links).enumerate();
            for (number, (_, link)) in links.filter(|(_, (own, _))| interface.is_some_and(|it| it.has_name(own))) {
                if works((peer.id, number)) {
                    situation.hears_member = true;
                } else if datapath.network.has_own_address(name, link.address) {
                    situation.missing.push((link.address, peer.role));
                }
            }
            let is_silent = snapshot.core.report_of(peer.id).is_some_and(|it| it.reachability.has(Finding::Silent));
            situation.silent_nodes.extend(is_silent.then_some(peer.id));
        }
        // A node that has no carrier says nothing about this one.
        situation.missing.retain(|(address, _)| {
            let peer = snapshot.config().peers().find(|peer| peer.links.iter().any(|link| link.address == *address));
            peer.and_then(|peer| snapshot.core.report_of(peer.id)).is_none_or(|report| report.interfaces_up)
        });
        situation
    }

    pub fn on_answers(&mut self, now: Nanos, name: &str, answers: Option<&LinkAnswers>) {
        if self.examined.take().is_none_or(|examined| examined != self.situation) {
            return;
        }
        self.has_gateway |= answers.is_some_and(|answers| answers.target.is_some());
        self.has_target |= answers.is_some_and(|answers| answers.target == Some(true));
        let misses_target = self.has_target && answers.is_some_and(|answers| answers.target == Some(false));
        if !std::mem::replace(&mut self.misses_target, misses_target)
            && misses_target
            && self.situation.missing.is_empty()
        {
            // The next examination also asks the neighbors, because only the gateway may have failed.
            return;
        }
        let evidence = answers.map(|answers| self.judge(name, answers)).unwrap_or_default();
        if std::mem::replace(&mut self.evidence, evidence).finding != self.evidence.finding {
            self.changed_at = now;
        }
        self.next_at = now
            + match self.evidence.finding {
                Finding::Silent if now < self.changed_at + URGENT_PERIOD => URGENT_INTERVAL,
                _ if self.situation.missing.is_empty() && (self.situation.hears_member || !self.has_gateway) => {
                    RELAXED_INTERVAL
                }
                _ => INTERVAL,
            };
    }

    fn judge(&self, name: &str, LinkAnswers { all, .. }: &LinkAnswers) -> Evidence {
        let Situation { hears_member, missing, vips_answer, .. } = &self.situation;
        let has_lost_target = self.misses_target;
        let has_lost_node =
            missing.iter().any(|(address, role)| *role == Role::Node && all.get(address) == Some(&false));
        if has_lost_target && has_lost_node {
            Evidence::new(Finding::Silent, format!("{name} is cut off from the gateway and from another node"))
        } else if *hears_member
            || all.values().any(|answered| *answered)
            || (*vips_answer == Some(true) && !has_lost_node)
        {
            connected(name)
        } else if has_lost_target || has_lost_node || *vips_answer == Some(false) {
            Evidence::new(Finding::Silent, format!("{name} has a carrier, but no machine answers on it"))
        } else {
            Evidence::default()
        }
    }
}

fn connected(name: &str) -> Evidence {
    Evidence::new(Finding::Connected, format!("other machines answer on {name}"))
}
