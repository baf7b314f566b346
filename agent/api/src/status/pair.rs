//! The state of a two-node cluster, as one of its nodes sees it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use baton_config::duration;
use baton_types::{
    health::{Condition, Subject, catalog},
    ids::Nanos,
};

const SECOND: Nanos = 1_000_000_000;
/// How long a split brain is reported after its end.
const SPLIT_REPORT_TIME: Nanos = 900 * SECOND;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairStatus {
    /// The name of the other node.
    pub other: String,
    /// The node that runs alone, or `None` while both run as a pair.
    pub alone: Option<String>,
    /// Whether the other node shut down cleanly and was not fenced.
    pub left: bool,
    /// How long the other node has been unreachable.
    #[serde(rename = "missed_ns")]
    pub unreachable_ns: Option<Nanos>,
    /// Whether the other node is being fenced.
    pub fencing: bool,
    /// The error of the last fencing attempt.
    pub failed: Option<String>,
    /// Whether this node may fence, which requires that it has been part of the pair since it
    /// booted.
    pub may_fence: bool,
    /// Whether this node, as the standby, has a working probe target and so fences a dead owner
    /// early.
    #[serde(default)]
    pub may_fence_early: bool,
    /// The time until the next attempt to fence, if one is planned.
    #[serde(default)]
    pub fence_in_ns: Option<Nanos>,
    /// Why this node neither fences nor takes over, other than a missing permission.
    #[serde(default)]
    pub blocked_by: Option<PairBlocker>,
    /// Whether the network is the tie-breaker, so that nothing is fenced.
    #[serde(default)]
    pub network_tie_breaker: bool,
    /// Whether it is, and no probe target answers.
    #[serde(default)]
    pub lacks_target: bool,
    /// Whether the other node's heartbeats or beacons say that it serves.
    #[serde(default)]
    pub peer_serves: bool,
    /// The answer for a VIP that keeps this node from taking over.
    #[serde(default)]
    pub answered_by: Option<VipAnswer>,
    /// Whether the client networks carry the other node's beacons.
    #[serde(default)]
    pub beacons_arrive: bool,
    /// Whether tests have shown that they do not, although a VIP is announced by ARP.
    #[serde(default)]
    pub beacons_lost: bool,
    /// Whether this node stopped while no probe target answered, and so does not take over.
    #[serde(default)]
    pub has_waived: bool,
    /// Whether this node needs no probe target, because the other node is known to be off.
    #[serde(default)]
    pub peer_is_off: bool,
    /// The time from the other node's last heartbeat to a takeover, if the network is the tie-breaker.
    #[serde(default)]
    pub takeover_ns: Option<Nanos>,
    /// How long ago this node outlasted a split brain.
    #[serde(default)]
    pub split_ago_ns: Option<Nanos>,
    /// How long ago it found that both nodes had run alone, without evidence of a split brain.
    #[serde(default)]
    pub diverged_ago_ns: Option<Nanos>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipAnswer {
    pub address: IpAddr,
    /// `None` if the answer was an echo reply.
    pub mac: Option<String>,
}

/// A reason for which a node of a pair waits indefinitely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PairBlocker {
    /// The cluster or one of its nodes is in maintenance.
    Maintenance,
    /// Another machine answers for a VIP.
    VipAnswered,
    /// This node has started alone, and another machine has answered for a VIP since then.
    VipWasAnswered,
    /// This node has started alone and does not reach the clients' side.
    CutOff,
}

impl PairStatus {
    /// Whether the other node is unreachable and this node may not continue alone yet.
    pub(crate) fn is_waiting(&self, me: &str) -> bool {
        self.unreachable_ns.is_some() && (self.alone.as_deref() != Some(me) || self.blocked_by.is_some())
    }

    /// The problems of the pair, each with the command that ends the wait.
    pub(crate) fn problems(&self, me: &str) -> Vec<Condition> {
        let Self { other, .. } = self;
        let problem = |cause: String| catalog::RUNNING_ALONE.about(Subject::Member(other.clone()), cause).on(other);
        let mut found = Vec::new();
        match self.alone.as_deref() {
            Some(alone) if alone == me && self.blocked_by.is_none() => {
                let how = if self.left {
                    "has left"
                } else if self.network_tie_breaker {
                    "was unreachable"
                } else {
                    "was fenced"
                };
                let next = format!("No failover is possible until you start {other} and its agent");
                return vec![problem(format!("{me} is alone: {other} {how}")).next(next)];
            }
            Some(alone) if alone != me => {
                found.push(
                    problem(format!(
                        "{alone} is alone, and {me} rejoins automatically once it has the complete Raft log"
                    ))
                    .on(me),
                );
            }
            _ => {}
        }
        let Some(unreachable_for) = self.unreachable_ns else { return found };
        let (cause, next) = self.describe_wait(me, unreachable_for);
        found.push(catalog::WAITING_FOR_PEER.about(Subject::Member(other.clone()), cause).on(other).next(next));
        found
    }

    /// The problems of the network as the tie-breaker.
    pub fn tie_breaker_problems(&self, me: &str) -> impl Iterator<Item = Condition> {
        let other = &self.other;
        let no_target = self.lacks_target.then(|| {
            let cause = if self.peer_is_off {
                format!("no probe target answers {me}, which serves only because {other} is known to be off")
            } else {
                format!("no probe target answers {me}, so it cannot serve without {other}")
            };
            catalog::NO_PROBE_TARGET
                .about(Subject::Cluster, cause)
                .next("Check the default gateway, or set `probe_targets` in [cluster]")
        });
        let split = self.split_ago_ns.filter(|ago| *ago < SPLIT_REPORT_TIME).map(|ago| {
            let cause = format!(
                "a split brain ended {} ago: both nodes served, until {other} gave way",
                duration::show_truncated(ago, SECOND)
            );
            catalog::SPLIT_BRAIN.about(Subject::Cluster, cause).next("Find out why the nodes lost contact")
        });
        let diverged = self.diverged_ago_ns.filter(|ago| *ago < SPLIT_REPORT_TIME && split.is_none()).map(|ago| {
            let cause = format!(
                "both nodes had run alone when contact returned {} ago; whether they ever served at the same time is \
                 unknown",
                duration::show_truncated(ago, SECOND)
            );
            catalog::LOGS_DIVERGED
                .about(Subject::Cluster, cause)
                .next(format!("See `baton events`, and repeat the changes that were made while {other} ran alone"))
        });
        let is_in_contact = self.unreachable_ns.is_none() && self.alone.is_none();
        let no_beacons = (self.beacons_lost && is_in_contact && !self.lacks_target).then(|| {
            let cause = format!(
                "the client network does not carry the beacons of {other}, so {me} does not take over while anything \
                 answers for a VIP, such as a switch that caches ARP"
            );
            let next = "Allow ARP packets between the nodes, or add an arbiter";
            catalog::BEACONS_LOST.about(Subject::Cluster, cause).next(next)
        });
        no_target.into_iter().chain(no_beacons).chain(split).chain(diverged)
    }

    /// The second half of the cause if the network is the tie-breaker.
    fn describe_unfenced_wait(&self, me: &str) -> String {
        let answer = match &self.answered_by {
            Some(VipAnswer { address, mac: Some(mac) }) => format!(" ({address} at {mac})"),
            Some(VipAnswer { address, mac: None }) => format!(" ({address})"),
            None => String::new(),
        };
        match self.blocked_by {
            Some(PairBlocker::VipAnswered) if self.peer_serves => {
                format!("but it still answers for a VIP{answer}, so {me} does not take over")
            }
            Some(PairBlocker::VipAnswered) => {
                format!("but another machine answers for a VIP{answer}, so {me} does not take over")
            }
            Some(_) if self.has_waived => format!("and may be serving without a probe target, so {me} serves nothing"),
            Some(_) => format!("and no probe target responds, so {me} serves nothing"),
            None => format!("and {me} continues alone once that node's lease has ended"),
        }
    }

    /// Why this node waits, and the next step.
    fn describe_wait(&self, me: &str, unreachable_for: Nanos) -> (String, String) {
        let Self { other, .. } = self;
        let confirm = format!("If you have verified that {other} is off, run `baton fence confirm {other}`");
        let missing = format!("{other} has been unreachable for {}", duration::show_truncated(unreachable_for, SECOND));
        let time_left = self.fence_in_ns.map(|left| duration::show(left.div_ceil(SECOND) * SECOND));
        match (&self.failed, self.blocked_by) {
            (_, blocker) if self.network_tie_breaker => {
                let next = if blocker.is_some() && !self.peer_serves {
                    format!("Check the network. {confirm}")
                } else {
                    format!("Check the network, the firewalls and the agent on {other}")
                };
                (format!("{missing}, {}", self.describe_unfenced_wait(me)), next)
            }
            (_, Some(PairBlocker::VipAnswered)) => (
                format!("{missing}, but another machine answers for a VIP, so {me} does not take over"),
                format!("Repair the backplane, or power {other} off and run `baton fence confirm {other}`"),
            ),
            (_, Some(PairBlocker::VipWasAnswered)) => (
                format!(
                    "{missing}, and another machine has answered for a VIP since {me} started, so {me} starts no groups"
                ),
                format!("Repair the backplane. {confirm}"),
            ),
            (_, Some(PairBlocker::CutOff)) => (
                format!("{missing}, and no probe target responds, so {me} cannot tell whether {other} is serving"),
                format!("Repair the network. {confirm}"),
            ),
            (_, Some(PairBlocker::Maintenance)) => {
                (format!("{missing}, and maintenance mode prevents fencing"), confirm)
            }
            (Some(why), None) => {
                let retry = time_left.map_or_else(|| "now".to_owned(), |left| format!("in {left}"));
                let next = format!("Baton retries {retry}; no group moves until then. {confirm}");
                (format!("{missing} and could not be fenced: {why}"), next)
            }
            (None, None) if self.fencing => (format!("{missing} and is being fenced"), confirm),
            (None, None) if !self.may_fence => (
                format!(
                    "{other} has been unreachable since {me} booted and may have newer state, so {me} takes nothing \
                     over"
                ),
                format!("Start {other}. If it is lost, keep it off and run `baton fence confirm {other} --forget`"),
            ),
            (None, None) => match time_left {
                Some(left) => (format!("{missing} and will be fenced in {left}"), confirm),
                None => (missing, confirm),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(pair: &PairStatus) -> Vec<String> {
        pair.problems("lb1").iter().map(ToString::to_string).collect()
    }

    #[test]
    fn every_wait_names_its_cause_and_remedy() {
        let pair = PairStatus { other: "lb2".to_owned(), may_fence: true, ..PairStatus::default() };
        assert_eq!(warnings(&pair), [""; 0]);
        let unreachable_for = PairStatus { unreachable_ns: Some(3_200_000_000), ..pair };
        let blocked = |by| PairStatus { blocked_by: Some(by), ..unreachable_for.clone() };
        for (pair, cause) in [
            (
                PairStatus { fence_in_ns: Some(10_800_000_000), ..unreachable_for.clone() },
                "for 3s and will be fenced in 11s",
            ),
            (PairStatus { fencing: true, ..unreachable_for.clone() }, "is being fenced"),
            (PairStatus { failed: Some("no answer".to_owned()), ..unreachable_for.clone() }, "no answer"),
            (PairStatus { may_fence: false, ..unreachable_for.clone() }, "--forget"),
            (blocked(PairBlocker::Maintenance), "maintenance mode"),
            (blocked(PairBlocker::VipAnswered), "answers for a VIP"),
            (PairStatus { alone: Some("lb1".to_owned()), ..blocked(PairBlocker::CutOff) }, "no probe target"),
        ] {
            let warnings = warnings(&pair).join("\n");
            assert!(warnings.contains(cause) && warnings.contains("`baton fence confirm lb2"), "{warnings}");
        }
        let alone = warnings(&PairStatus { alone: Some("lb1".to_owned()), ..unreachable_for });
        assert!(alone.len() == 1 && alone[0].starts_with("lb1 is alone: lb2 was fenced"), "{alone:?}");
    }
}
