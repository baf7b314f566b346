//! The one shape in which every source describes a problem.

use std::{borrow::Cow, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{Declaration, ProblemKind, catalog, shortfall::Shortfalls};
use crate::ids::{GroupId, Nanos};

/// How a problem affects the verdict. A more severe value compares as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The verdict is not affected, and the other members are told only with [`Declaration::is_shared`].
    Info,
    /// The verdict is at least DEGRADED.
    Warning,
    /// The verdict is DOWN. A problem of a group counts only as a warning while the group is
    /// served, or if it concerns a standby.
    Critical,
}

impl Severity {
    /// The prefix of a problem in text output.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Info => "note",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// What a condition does to the placement of groups on the node that publishes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// [`Condition::score`] is added to the node's score.
    Score,
    /// The service works, but less well. Only a failover or a forced move brings the group to the node. With
    /// [`Condition::shortfalls`], that applies only while the node is worse than the owner.
    Degraded,
    /// The node takes the group only in a failover, and only if no other node is ready.
    NoPlannedMove,
    /// The same, and the leader also moves the group from this node to one that is better off.
    LastChoice,
    /// The source has no result yet. The node takes no group, but an owner keeps its group.
    Pending,
    /// The node takes no group, but an owner keeps its group.
    Ineligible,
    /// The node takes no group, and an owner releases its group.
    Release,
    /// The condition is only reported. Effects of newer agents are also read as this one.
    #[default]
    #[serde(other)]
    Note,
}

/// What a problem concerns. An effect applies to the named group, or else to all groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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

impl From<&GroupId> for Subject {
    fn from(group: &GroupId) -> Self {
        Self::Group(group.to_string())
    }
}

/// A problem that holds now. [`Declaration::about`] creates one.
///
/// A condition carries what its readers need, so a member can show one that only a newer agent
/// declares. No code reads `cause`, `next` or `reason` except to display them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub code: Cow<'static, str>,
    pub kind: ProblemKind,
    pub severity: Severity,
    pub subject: Subject,
    /// The part of the subject: the name of a resource, a check or an interface, or an address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<String>,
    /// The members that have the fault.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// What is wrong and why, without a final period. It names the node, because all members show it.
    pub cause: String,
    /// What to do, as a sentence without a final period. Commands are in backticks.
    pub next: Option<String>,
    /// A shorter `cause`, for messages that already name the group and the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    #[serde(default)]
    pub effect: Effect,
    /// See [`Declaration::fallback`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Effect>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub score: i64,
    /// See [`Declaration::delay`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub delay_ns: Nanos,
    /// The parts that [`Effect::Degraded`] compares between the nodes.
    #[serde(skip)]
    pub shortfalls: Option<Arc<Shortfalls>>,
    /// Whether a check fails although the service is serving clients. See [`super::overload`].
    #[serde(skip)]
    pub is_overload: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Condition {
    pub fn is(&self, declaration: &Declaration) -> bool {
        self.code == declaration.code
    }

    /// Returns the declaration with this condition's code, or the defaults if the catalog has none.
    pub fn declaration(&self) -> &'static Declaration {
        catalog::all().find(|declaration| self.is(declaration)).unwrap_or(&Declaration::WARNING)
    }

    /// Whether both describe the same problem, although their texts may differ.
    pub fn is_same_as(&self, other: &Self) -> bool {
        self.code == other.code && self.subject == other.subject && self.item == other.item && self.nodes == other.nodes
    }

    /// Whether the condition has an effect that does not depend on the same problem on the owner.
    pub fn always_affects_placement(&self) -> bool {
        self.effect != Effect::Note && !self.is(&catalog::SERVICE_DEGRADED)
    }

    pub fn is_on(&self, node: &str) -> bool {
        self.nodes.iter().any(|name| name == node)
    }

    /// Returns the reason, or else the cause.
    pub fn brief(&self) -> &str {
        self.reason.as_deref().unwrap_or(&self.cause)
    }

    /// Adds a member that has the fault.
    #[must_use]
    pub fn on(mut self, node: impl Into<String>) -> Self {
        self.nodes.push(node.into());
        self
    }

    #[must_use]
    pub fn item(self, item: impl Into<String>) -> Self {
        Self { item: Some(item.into()), ..self }
    }

    /// Sets the next step, unless the text is empty.
    #[must_use]
    pub fn next(self, next: impl Into<String>) -> Self {
        let next = next.into();
        if next.is_empty() { self } else { Self { next: Some(next), ..self } }
    }

    #[must_use]
    pub fn reason(self, reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..self }
    }

    #[must_use]
    pub fn score(self, score: i64) -> Self {
        Self { score, ..self }
    }
}

/// The cause and the next step.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.next {
            Some(next) => write!(f, "{}. {next}", self.cause),
            None => f.write_str(&self.cause),
        }
    }
}
