//! A problem: what it concerns, how severe it is, its cause and the next step.

use std::fmt;

use serde::Serialize;

use super::Level;

/// How a problem affects the verdict. A more severe value compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Worth knowing. The verdict is not affected.
    Info,
    /// Needs attention. The verdict is at least DEGRADED.
    Warning,
    /// Causes an outage or the loss of quorum. The verdict is DOWN.
    Critical,
}

impl Severity {
    /// The verdict that a problem of this severity implies.
    pub const fn level(self) -> Level {
        match self {
            Self::Info => Level::Ok,
            Self::Warning => Level::Degraded,
            Self::Critical => Level::Down,
        }
    }

    /// The prefix of a problem in text output.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Info => "note",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// What a problem concerns.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "type", content = "name", rename_all = "snake_case")]
pub enum Subject {
    Cluster,
    Member(String),
    /// A group, or one of its resources or VIPs.
    Group(String),
    FenceDevice(String),
}

impl Subject {
    /// The name of the group, if the subject is one.
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Group(name) => Some(name),
            _ => None,
        }
    }
}

/// The type of a problem. Programs should match on this and not on the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ProblemKind {
    /// This member reaches fewer members than a majority.
    NoQuorum,
    /// No Raft leader is known.
    NoLeader,
    /// One node of a two-node cluster is missing.
    PeerMissing,
    /// The network is the tie-breaker, and no probe target answers.
    TieBreaker,
    /// Both nodes of a pair have recently run alone.
    SplitBrain,
    /// A member is not admitted, or the number of members is even.
    Membership,
    /// A key rotation is not finished.
    KeyRotation,
    /// This node's lease is missing, is not enforced, or has expired earlier.
    Lease,
    /// Owners have repeatedly been failed over although they were only paused.
    FalseAlarms,
    /// A member's heartbeats or messages do not arrive.
    MemberUnreachable,
    /// A member's agent or disk does not respond.
    MemberHung,
    /// A member has a different configuration.
    ConfigurationMismatch,
    /// A client-facing interface is down.
    InterfaceDown,
    /// A backplane link is down, slow or loses packets.
    Backplane,
    /// Traffic on the backplane was dropped.
    DroppedTraffic,
    /// An operator requested a stop, maintenance, standby, a ban or similar.
    Operator,
    /// A group that should run is not served.
    NotServed,
    /// This member cannot determine whether a group is served.
    StateUnknown,
    /// A resource cannot be stopped.
    Blocked,
    /// A group waits until its previous owner is fenced.
    FencePending,
    /// A fence device is unusable.
    FenceDevice,
    /// A resource has failed.
    ResourceFailed,
    /// A resource or a storage replica is not ready on a node.
    NotReady,
    /// A health check fails or flaps.
    CheckFailed,
    /// A VIP is missing, unreachable, withheld or used by another machine.
    Vip,
    /// Clients cannot reach a node.
    Unreachable,
    /// A route or a provider's assignment is not confirmed, or cannot be verified.
    Announcement,
    /// The next owner of a routed group could not announce a better route than the current one.
    NoSpareRank,
    /// One more failure would stop or degrade a group.
    AtRisk,
    /// Any other warning of the agent. Its cause includes the next step.
    Other,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub kind: ProblemKind,
    /// The effect on the verdict.
    pub severity: Severity,
    pub subject: Subject,
    /// What is wrong and why, without a final period.
    pub cause: String,
    /// What to do, as a sentence without a final period. Commands are in backticks.
    pub next: Option<String>,
    /// Whether another problem already explains this one.
    #[serde(skip)]
    pub(super) redundant: bool,
}

impl Problem {
    /// A problem with the severity `Warning` and no next step.
    pub(crate) fn new(kind: ProblemKind, subject: Subject, cause: impl Into<String>) -> Self {
        Self { kind, severity: Severity::Warning, subject, cause: cause.into(), next: None, redundant: false }
    }

    /// Sets the next step, unless the text is empty.
    pub(crate) fn next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()).filter(|next| !next.is_empty()), ..self }
    }

    pub(super) fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    pub(super) fn info(self) -> Self {
        self.severity(Severity::Info)
    }

    pub(super) fn critical_if(self, condition: bool) -> Self {
        if condition { self.severity(Severity::Critical) } else { self }
    }

    pub(super) fn redundant_if(self, redundant: bool) -> Self {
        Self { redundant, ..self }
    }
}

/// The cause and the next step, as in the `warnings` of a status report.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.next.as_ref().map_or(Ok(()), |next| write!(f, ". {next}"))
    }
}

/// An optional detail, to be appended to a cause.
pub(super) fn detail(text: Option<&String>) -> String {
    text.filter(|text| !text.is_empty()).map_or_else(String::new, |text| format!(": {text}"))
}
