//! The record of one change of owner: the nodes, the cause and the time of each phase.

mod phase;

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

pub use self::phase::{Phase, PhaseName};
use crate::{
    absence::Absence,
    downtime::{self, DowntimeBounds},
    timeline::{Bar, Stage},
    timestamp::format_millis,
};
use baton_config::duration::{self, brief};
use baton_protocol::{
    entry::{Cause, MoveReason},
    service::Downtime,
};
use baton_types::{
    ids::{Epoch, Nanos},
    time::nanos,
};

/// Marks an event that did not affect any client, because Baton only observed.
pub(crate) const SIMULATED: &str = "only simulated in the trial";

/// One failover, planned move or first start of one group, as seen by one member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    /// A sequence number that increases with each event on this member, also across agent restarts.
    pub seq: u64,
    pub recorded_by: String,
    /// The group; `None` for a round about `from` that moved no group.
    pub group: Option<String>,
    /// The epoch that began.
    pub epoch: Epoch,
    pub cause: Cause,
    /// The reason for a planned move, if the Raft log records one.
    #[serde(default, skip_serializing_if = "MoveReason::is_unspecified")]
    pub reason: MoveReason,
    /// The old owner, or the node that the round was about.
    pub from: Option<String>,
    /// The new owner; `None` if no node could take the group.
    pub to: Option<String>,
    /// The time of the first phase on the recording member's clock, in nanoseconds since the Unix
    /// epoch.
    pub wall_ns: u64,
    /// The time from the first phase to the last, excluding probe results.
    pub total_ns: Nanos,
    /// The phases in chronological order.
    pub phases: Vec<Phase>,
    /// The time during which clients were not served. `None` if the group was started for the first
    /// time, if an operator started or stopped it, or if the downtime is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_ns: Option<Nanos>,
    /// What is known about the downtime, if it was not measured exactly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub downtime_bounds: Option<DowntimeBounds>,
    /// Whether the outage was still in progress when the record was written. A later event has its
    /// total.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ongoing: bool,
    /// The failure of a resource or a check that took the group from the old owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The user who requested the move, and on which member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// Whether the old owner returned after a failover, and how long it was away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old_owner: Option<Absence>,
    /// Whether Baton only observed, so that the change did not affect any client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trial: bool,
}

impl FailoverRecord {
    /// Returns the time at which a phase was first reached.
    pub fn at(&self, name: PhaseName) -> Option<Nanos> {
        self.phases.iter().find(|p| p.phase == name).map(|p| p.at_ns)
    }

    /// The identity of the change, which is the same on all members: `web@8` for the start of epoch
    /// 8, and `web@8-down` if the group was left without an owner.
    pub fn id(&self) -> Option<String> {
        let suffix = if self.to.is_some() { "" } else { "-down" };
        self.group.as_ref().map(|group| format!("{group}@{}{suffix}", self.epoch))
    }

    /// Whether the group was not served as a result: the start failed, or no node could take over.
    pub fn is_failure(&self) -> bool {
        self.at(PhaseName::StartFailed).is_some() || self.ongoing && self.to.is_none()
    }

    /// For how long clients were not served, if the event is about that.
    pub fn downtime(&self) -> Option<Downtime> {
        downtime::from_fields(self.downtime_ns, self.downtime_bounds)
    }

    /// The cause for metrics and alerts. The Raft log records an escape from a fault as a planned move.
    pub const fn underlying_cause(&self) -> Cause {
        match (self.cause, self.reason) {
            (Cause::Request, MoveReason::Checks) => Cause::Resource,
            (Cause::Request, MoveReason::Impaired | MoveReason::Unreachable) => Cause::InterfaceDown,
            (cause, _) => cause,
        }
    }

    /// What kind of change this was.
    pub const fn kind(&self) -> &'static str {
        match (self.underlying_cause(), &self.from, &self.to) {
            (_, None, _) | (Cause::Initial, ..) => "start",
            (Cause::Request | Cause::Standby | Cause::Shutdown, _, None) => "stop",
            (Cause::Request | Cause::Standby | Cause::Shutdown, ..) => "switchover",
            _ => "failover",
        }
    }

    /// The headline: what the change meant for clients.
    pub fn outcome(&self) -> String {
        if self.group.is_none() {
            return "no failover".to_owned();
        }
        if self.trial {
            return SIMULATED.to_owned();
        }
        if self.at(PhaseName::StartFailed).is_some() {
            return "start failed".to_owned();
        }
        if self.is_failure() {
            return "not served".to_owned();
        }
        match self.downtime() {
            Some(so_far) if self.ongoing => format!("downtime over {}", brief(nanos(so_far.at_least()))),
            Some(Downtime::NONE) => "no downtime".to_owned(),
            Some(downtime) => format!("downtime {}", downtime::describe(downtime)),
            None if self.to.is_none() => "stopped".to_owned(),
            None if self.from.is_none() || self.cause == Cause::Initial => "started".to_owned(),
            // An earlier version wrote the record.
            None => "downtime unknown".to_owned(),
        }
    }

    /// The cause, with the error, the operator or the absence if known. It can follow "because".
    pub fn explanation(&self) -> String {
        if let (Cause::Initial, Some(first_owner)) = (self.cause, &self.from) {
            return format!("the first primary needs the most data, which {first_owner} did not have");
        }
        let cause = describe_cause(self.cause, self.reason);
        match (&self.error, &self.operator) {
            (Some(error), _) => format!("{cause} ({error})"),
            (None, Some(operator)) => format!("{operator} requested it"),
            (None, None) => match self.old_owner {
                Some(absence) => format!("{cause} ({})", absence.describe(self.owners().0)),
                None => cause.to_owned(),
            },
        }
    }

    /// Formats the record as the headline, followed by one line per phase.
    pub fn render(&self) -> String {
        self.render_lines(false)
    }

    /// Like [`Self::render`], with the internal phases and the terms of the protocol.
    pub fn render_verbose(&self) -> String {
        self.render_lines(true)
    }

    fn render_lines(&self, verbose: bool) -> String {
        let mut out = self.headline();
        let shown = || self.phases.iter().filter(|p| verbose || !p.phase.is_internal());
        let start = shown().next().map_or(0, |first| first.at_ns);
        let mut before = start;
        for p in shown() {
            // A damaged file may contain any numbers.
            let (since_start, took) = (p.at_ns.saturating_sub(start), p.at_ns.saturating_sub(before));
            before = p.at_ns;
            // Writing to a String cannot fail.
            _ = write!(
                out,
                "\n  {:>10}  {:>+10}  {}",
                format_offset(since_start),
                format_delta(took),
                p.phase.description()
            );
            if !p.detail.is_empty() {
                _ = write!(out, " ({})", p.detail);
            }
            if verbose && let Some(term) = p.phase.protocol_term() {
                _ = write!(out, " [{term}]");
            }
        }
        out
    }

    /// Returns the names of the old and the new owner, with "none" for a missing one.
    pub fn owners(&self) -> (&str, &str) {
        (self.from.as_deref().unwrap_or("none"), self.to.as_deref().unwrap_or("none"))
    }

    /// The change, its downtime and its cause, in one line.
    pub fn headline(&self) -> String {
        let (from, to) = self.owners();
        let what = match self.id() {
            Some(id) => {
                format!("{} {id}: {from} -> {to}, {}, because {}", self.kind(), self.outcome(), self.explanation())
            }
            None => format!("{from} was declared failed; no group changed its owner"),
        };
        format!("{}#{} {} {what}", self.recorded_by, self.seq, format_millis(self.wall_ns))
    }

    /// Writes the record to the agent log.
    pub(super) fn log(&self) {
        let (from, to) = self.owners();
        let Some(id) = self.id() else {
            return tracing::info!(target: "baton::failover", node = %from, "member declared failed, no group moved");
        };
        let (kind, result, cause) = (self.kind(), self.outcome(), self.explanation());
        if self.is_failure() {
            tracing::warn!(target: "baton::failover", %id, %kind, %from, %to, result, cause, "group is not served");
        } else {
            tracing::info!(target: "baton::failover", %id, %kind, %from, %to, result, cause, "owner changed");
        }
        tracing::debug!(target: "baton::failover", "{}", self.render_verbose());
    }

    /// Returns the bars in order. Probe results are placed at the end with no length, because they
    /// would stretch the scale.
    pub fn bars(&self) -> Vec<Bar<'_>> {
        // A corrupt file may contain any numbers.
        let shown = || self.phases.iter().filter(|phase| !phase.phase.is_internal());
        let start = shown().next().map_or(0, |first| first.at_ns);
        let mut before = 0;
        shown()
            .map(|phase| {
                let at = if phase.phase.is_probe_result() { before } else { phase.at_ns.saturating_sub(start) };
                let to_ns = at.max(before);
                let bar = Bar { phase: phase.phase, from_ns: before, to_ns, detail: &phase.detail };
                before = to_ns;
                bar
            })
            .collect()
    }

    /// Returns the time spent in each stage, in stage order. Stages that took no time are omitted.
    pub fn stages(&self) -> Vec<(Stage, Nanos)> {
        let bars = self.bars();
        let spent = |stage| bars.iter().filter(|b| b.phase.stage() == stage).map(|b| b.to_ns - b.from_ns).sum();
        Stage::ALL.into_iter().map(|stage| (stage, spent(stage))).filter(|(_, nanos)| *nanos > 0).collect()
    }
}

/// Rounds to whole microseconds, which is the accuracy of the timestamps.
fn format_offset(nanos: Nanos) -> String {
    duration::show_rounded(nanos, 1_000)
}

fn format_delta(nanos: Nanos) -> String {
    format!("+{}", format_offset(nanos))
}

/// Describes a cause for operators. `reason` applies only to planned moves.
pub fn describe_cause(cause: Cause, reason: MoveReason) -> &'static str {
    match cause {
        Cause::Initial => "the group had no owner",
        Cause::Unreachable => "the owner was unreachable",
        Cause::NoLease => "the owner lost its lease",
        Cause::Hung => "the owner's agent hung",
        Cause::InterfaceDown => "the owner lost its client network",
        Cause::Request => match reason {
            MoveReason::Requested => "an operator requested it",
            MoveReason::Failback => "it failed back to its preferred node",
            MoveReason::Checks => "a check failed on the owner",
            MoveReason::Impaired => "the owner lost one of its networks",
            MoveReason::Constraints => "placement constraints required it",
            MoveReason::Unreachable => "clients could not reach the owner",
            MoveReason::Expired => "a temporary move expired",
            MoveReason::Unspecified => "an operator or a placement rule moved it",
        },
        Cause::Standby => "the owner was put in standby mode",
        Cause::Shutdown => "the owner's agent was stopped",
        Cause::Resource => "a resource failed on the owner",
        Cause::Restart => "the owner restarted",
    }
}

/// Returns the name of a cause in metric labels and JSON.
pub fn cause_label(cause: Cause) -> &'static str {
    match cause {
        Cause::Initial => "initial",
        Cause::Unreachable => "silent",
        Cause::NoLease => "no_lease",
        Cause::Hung => "wedged",
        Cause::InterfaceDown => "front_down",
        Cause::Request => "order",
        Cause::Standby => "standby",
        Cause::Shutdown => "shutdown",
        Cause::Resource => "resource",
        Cause::Restart => "restart",
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("records", |bytes| {
    for line in bytes.split(|byte| *byte == b'\n') {
        if let Ok(record) = serde_json::from_slice::<FailoverRecord>(line) {
            record.render();
        }
    }
});

#[cfg(test)]
mod tests;
