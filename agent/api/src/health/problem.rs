//! A problem as the status shows it: a condition, with its consequences.

use std::{fmt, ops::Deref};

use serde::{Deserialize, Serialize};

use baton_types::{health::Condition, ids::Nanos};

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    #[serde(flatten)]
    pub condition: Condition,
    /// The member that has found the problem, unless every member derives it from the cluster state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_by: Option<String>,
    /// How long the problem has lasted, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_ns: Option<Nanos>,
    /// The problems that this one causes, directly or not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<Problem>,
}

impl Problem {
    pub fn reported(condition: Condition, member: &str) -> Self {
        Self { reported_by: Some(member.to_owned()), ..condition.into() }
    }

    /// This problem, followed by its consequences.
    pub fn with_consequences(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.consequences)
    }

    /// Describes the first `limit` consequences, and counts the rest.
    pub fn consequence_lines(&self, limit: usize) -> Vec<String> {
        let mut lines: Vec<String> = self.consequences.iter().take(limit).map(|it| it.cause.clone()).collect();
        if self.consequences.len() > limit {
            lines.push(format!("and {} more", self.consequences.len() - limit));
        }
        lines
    }
}

impl From<Condition> for Problem {
    fn from(condition: Condition) -> Self {
        Self { condition, reported_by: None, age_ns: None, consequences: Vec::new() }
    }
}

impl Deref for Problem {
    type Target = Condition;

    fn deref(&self) -> &Condition {
        &self.condition
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.condition.fmt(f)
    }
}

/// An optional detail, to be appended to a cause.
pub(super) fn detail(text: Option<&String>) -> String {
    match text {
        Some(text) if !text.is_empty() => format!(": {text}"),
        _ => String::new(),
    }
}
