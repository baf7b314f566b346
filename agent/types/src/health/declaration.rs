//! What is declared once about each type of problem.

use std::time::Duration;

use super::{Condition, Effect, ProblemKind, Severity, Subject};
use crate::time::nanos;

/// A type of problem. Baton's own are in the [`catalog`](super::catalog).
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The stable name in JSON, metrics and alerts.
    pub code: &'static str,
    pub kind: ProblemKind,
    pub severity: Severity,
    pub effect: Effect,
    /// The milder effect that replaces [`Effect::Release`] while no other node is better off. With
    /// `None`, an owner releases its group even if no other node can take it.
    pub fallback: Option<Effect>,
    /// How long a published condition must hold before it is shown. Its effect is immediate.
    pub delay: Duration,
    /// The problems of which this one is a consequence. The first rule that matches decides.
    pub caused_by: &'static [CausedBy],
    /// Whether the problem keeps its node from taking over, although it is no published effect that
    /// does so. For example, the heartbeats show that a member is unreachable.
    pub is_obstacle: bool,
    /// Whether the source records a more specific event than `problem_began`.
    pub has_own_event: bool,
    /// Whether the health gate ignores the condition, because it asks the source for a fresh result.
    pub is_retested_by_gate: bool,
    /// Whether the other members show the problem even if it is only a note.
    pub is_shared: bool,
    /// Whether `accepted_risks` may name the code.
    pub can_be_accepted: bool,
    /// Typical messages, for the manual.
    pub examples: &'static [&'static str],
    /// The manual's explanation and advice, in Markdown.
    pub manual: &'static str,
}

/// A rule that finds the cause of a problem among the other problems.
#[derive(Clone, Copy, Debug)]
pub enum CausedBy {
    /// Any problem of one of these types.
    Any(&'static [&'static Declaration]),
    /// A problem of one of these types on the same member, unless it is about another group.
    OnSameNode(&'static [&'static Declaration]),
    /// A problem that keeps the same node from taking over the same group.
    Obstacle,
    /// Another critical problem of the same group.
    OutageOfGroup,
    /// An earlier problem with the same code and item, such as the other end of a link.
    SameItem,
}

impl Declaration {
    /// The defaults of a problem that needs attention.
    pub const WARNING: Self = Self {
        code: "",
        kind: ProblemKind::Other,
        severity: Severity::Warning,
        effect: Effect::Note,
        fallback: Some(Effect::Ineligible),
        delay: Duration::ZERO,
        caused_by: &[],
        is_obstacle: false,
        has_own_event: false,
        is_retested_by_gate: false,
        is_shared: false,
        can_be_accepted: false,
        examples: &[],
        manual: "",
    };
    pub const NOTE: Self = Self { severity: Severity::Info, ..Self::WARNING };
    pub const CRITICAL: Self = Self { severity: Severity::Critical, ..Self::WARNING };

    /// Returns a condition of this type.
    pub fn about(&self, subject: impl Into<Subject>, cause: impl Into<String>) -> Condition {
        Condition {
            code: self.code.into(),
            kind: self.kind,
            severity: self.severity,
            subject: subject.into(),
            item: None,
            nodes: Vec::new(),
            cause: cause.into(),
            next: None,
            reason: None,
            effect: self.effect,
            fallback: if self.effect == Effect::Release { self.fallback } else { None },
            score: 0,
            delay_ns: nanos(self.delay),
            shortfalls: None,
            is_overload: false,
        }
    }

    /// Returns a condition of one machine, from a text that does not name the machine.
    pub fn on_machine(&self, node: &str, text: impl std::fmt::Display) -> Condition {
        self.about(Subject::Cluster, format!("{node}: {text}")).on(node)
    }
}
