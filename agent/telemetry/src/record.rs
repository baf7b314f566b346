//! The record of one change of owner: the nodes, the cause and the time of each phase.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::timestamp::format_millis;
use baton_cluster::{
    entry::{Cause, MoveReason},
    ids::{Epoch, Nanos},
};
use baton_config::duration::{self, brief};

/// A phase of a failover, which is also the `phase` label of the duration metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PhaseName {
    /// The last heartbeat of the old owner arrived.
    LastBeat,
    /// The hold on the old owner expired without a new acknowledgment.
    #[serde(rename = "silent")]
    FailureDetected,
    /// The leader began a round.
    Round,
    /// This voter raised its floor.
    FloorRaised,
    /// A voter promised.
    Promised,
    /// The leader proposed the conclusion.
    Proposed,
    /// A resource failed on the owner.
    ResourceFailed,
    /// The Raft log records that the old owner released the group.
    Released,
    /// A planned move began.
    Prepared,
    /// The target of the move is ready to receive traffic.
    Ready,
    /// The owner forwards new flows.
    Diverted,
    /// The change of owner was committed, and applied on this member.
    Committed,
    /// The local gate closed.
    GateClosed,
    /// This node continues to serve open flows, although another node owns the group.
    Draining,
    /// A resource left the active role.
    ResourceDemoted,
    /// A resource was live-migrated to the new owner.
    #[serde(rename = "resource_sent")]
    ResourceMigrated,
    /// All resources have stopped on this node.
    Stopped,
    /// The new owner waits until the old one is fenced.
    FenceAwaited,
    /// The old owner can no longer write to the group's storage.
    Fenced,
    /// The local gate opened.
    GateOpen,
    /// The VIPs are assigned to their interfaces.
    AddressAdded,
    /// The VIPs were announced.
    Announced,
    /// A resource was started.
    ResourceStarted,
    /// A resource took the active role.
    ResourcePromoted,
    /// All resources are running.
    Started,
    /// A resource could not be started.
    StartFailed,
    /// The first packet of a client passed the gate.
    FirstPacket,
    /// Another member will probe the VIPs. This phase never appears in a record.
    #[serde(rename = "watched")]
    ProbeScheduled,
    /// The probe confirmed that this node responds for the VIPs.
    #[serde(rename = "seen")]
    ProbeSucceeded,
    /// The probe found that this node does not respond, or that another machine also does.
    #[serde(rename = "unseen")]
    ProbeFailed,
}

impl PhaseName {
    /// Whether the phase is the result of a probe after the failover, which does not count toward
    /// its duration.
    pub(super) const fn is_probe_result(self) -> bool {
        matches!(self, Self::ProbeSucceeded | Self::ProbeFailed)
    }

    /// Whether the phase is a step of the protocol that only verbose output shows.
    pub const fn is_internal(self) -> bool {
        matches!(self, Self::FloorRaised | Self::Proposed)
    }

    /// The term that the safety argument uses for the phase, if it has its own.
    const fn protocol_term(self) -> Option<&'static str> {
        match self {
            Self::Round => Some("round"),
            Self::FloorRaised => Some("floor"),
            Self::Promised => Some("promise"),
            Self::Proposed => Some("conclusion"),
            _ => None,
        }
    }

    /// The name in metrics and JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LastBeat => "last_beat",
            Self::FailureDetected => "silent",
            Self::Round => "round",
            Self::FloorRaised => "floor_raised",
            Self::Promised => "promised",
            Self::Proposed => "proposed",
            Self::Released => "released",
            Self::Committed => "committed",
            Self::GateClosed => "gate_closed",
            Self::ResourceFailed => "resource_failed",
            Self::Prepared => "prepared",
            Self::Ready => "ready",
            Self::Diverted => "diverted",
            Self::Draining => "draining",
            Self::ResourceDemoted => "resource_demoted",
            Self::ResourceMigrated => "resource_sent",
            Self::Stopped => "stopped",
            Self::FenceAwaited => "fence_awaited",
            Self::Fenced => "fenced",
            Self::GateOpen => "gate_open",
            Self::AddressAdded => "address_added",
            Self::Announced => "announced",
            Self::ResourceStarted => "resource_started",
            Self::ResourcePromoted => "resource_promoted",
            Self::Started => "started",
            Self::StartFailed => "start_failed",
            Self::FirstPacket => "first_packet",
            Self::ProbeScheduled => "watched",
            Self::ProbeSucceeded => "seen",
            Self::ProbeFailed => "unseen",
        }
    }

    /// The description for operators.
    pub const fn description(self) -> &'static str {
        match self {
            Self::LastBeat => "last heartbeat",
            Self::FailureDetected => "failure detected",
            Self::Round => "failover vote started",
            Self::FloorRaised => "stopped renewing the old lease",
            Self::Promised => "vote received",
            Self::Proposed => "failover decision proposed",
            Self::Released => "released by the old owner",
            Self::Committed => "new owner committed",
            Self::GateClosed => "gate closed",
            Self::ResourceFailed => "resource failed",
            Self::Prepared => "move started",
            Self::Ready => "target ready",
            Self::Diverted => "forwarding new connections",
            Self::Draining => "draining open connections",
            Self::ResourceDemoted => "resource demoted",
            Self::ResourceMigrated => "resource live-migrated",
            Self::Stopped => "resources stopped",
            Self::FenceAwaited => "waiting for fencing",
            Self::Fenced => "fenced",
            Self::GateOpen => "gate opened",
            Self::AddressAdded => "VIPs added",
            Self::Announced => "gratuitous ARP sent",
            Self::ResourceStarted => "resource started",
            Self::ResourcePromoted => "resource promoted",
            Self::Started => "group started",
            Self::StartFailed => "start failed",
            Self::FirstPacket => "first client packet",
            Self::ProbeScheduled => "reachability probe scheduled",
            Self::ProbeSucceeded => "VIP reachable from another member",
            Self::ProbeFailed => "VIP NOT reachable from another member",
        }
    }
}

/// One phase of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phase {
    pub phase: PhaseName,
    /// The time on the recording member's `CLOCK_BOOTTIME`.
    pub at_ns: Nanos,
    /// The time since the previous phase; 0 for the first.
    pub took_ns: Nanos,
    /// The promising voter, the resource or the error, depending on the phase. Often empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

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
    #[serde(default, skip_serializing_if = "MoveReason::is_unsaid")]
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
    /// Whether the outage was still in progress when the record was written. A later event has its
    /// total.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ongoing: bool,
    /// The resource failure that made the old owner release the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The user who requested the move, and on which member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
}

impl FailoverRecord {
    /// Returns the time at which a phase was first reached.
    pub fn at(&self, name: PhaseName) -> Option<Nanos> {
        self.phases.iter().find(|p| p.phase == name).map(|p| p.at_ns)
    }

    /// The identity of the change, which is the same on all members: `web@8` for the start of epoch 8, and
    /// `web@8-down` if the group was left without an owner.
    pub fn id(&self) -> Option<String> {
        let suffix = if self.to.is_some() { "" } else { "-down" };
        self.group.as_ref().map(|group| format!("{group}@{}{suffix}", self.epoch))
    }

    /// Whether the group was not served as a result: the start failed, or no node could take over.
    pub fn is_failure(&self) -> bool {
        self.at(PhaseName::StartFailed).is_some() || self.ongoing && self.to.is_none()
    }

    /// What kind of change this was.
    pub const fn kind(&self) -> &'static str {
        match (self.cause, &self.from, &self.to) {
            (_, None, _) => "start",
            (Cause::Order | Cause::Standby | Cause::Shutdown, _, None) => "stop",
            (Cause::Order | Cause::Standby | Cause::Shutdown, ..) => "switchover",
            _ => "failover",
        }
    }

    /// The headline: what the change meant for clients.
    pub fn outcome(&self) -> String {
        match self.downtime_ns {
            _ if self.group.is_none() => "no failover".to_owned(),
            _ if self.at(PhaseName::StartFailed).is_some() => "start failed".to_owned(),
            Some(_) if self.is_failure() => "not served".to_owned(),
            Some(downtime) if self.ongoing => format!("downtime over {}", brief(downtime)),
            Some(0) => "no downtime".to_owned(),
            Some(downtime) => format!("downtime {}", brief(downtime)),
            None if self.to.is_none() => "stopped".to_owned(),
            None if self.from.is_none() => "started".to_owned(),
            None => format!("took {}", brief(self.total_ns)),
        }
    }

    /// The cause, with the error or the operator if known. It can follow "because".
    pub fn explanation(&self) -> String {
        let cause = describe_cause(self.cause, self.reason);
        match (&self.error, &self.operator) {
            (Some(error), _) => format!("{cause} ({error})"),
            (None, Some(operator)) => format!("{operator} requested it"),
            (None, None) => cause.to_owned(),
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
            if let Some(term) = p.phase.protocol_term().filter(|_| verbose) {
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
}

fn format_offset(nanos: Nanos) -> String {
    duration::show(round_us(nanos))
}

fn format_delta(nanos: Nanos) -> String {
    format!("+{}", duration::show(round_us(nanos)))
}

/// Rounds to whole microseconds, which is the accuracy of the timestamps.
const fn round_us(nanos: Nanos) -> Nanos {
    nanos.saturating_add(500) / 1_000 * 1_000
}

/// Describes a cause for operators. `reason` applies only to planned moves.
pub fn describe_cause(cause: Cause, reason: MoveReason) -> &'static str {
    match cause {
        Cause::Initial => "the group had no owner",
        Cause::Silent => "the owner was unreachable",
        Cause::NoLease => "the owner lost its lease",
        Cause::Wedged => "the owner's agent hung",
        Cause::FrontDown => "the owner's client interface went down",
        Cause::Order => match reason {
            MoveReason::Requested => "an operator requested it",
            MoveReason::Failback => "it failed back to its preferred node",
            MoveReason::Checks => "weighted checks failed on the owner",
            MoveReason::Constraints => "placement constraints required it",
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
        Cause::Silent => "silent",
        Cause::NoLease => "no_lease",
        Cause::Wedged => "wedged",
        Cause::FrontDown => "front_down",
        Cause::Order => "order",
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
