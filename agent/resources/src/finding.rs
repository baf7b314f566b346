//! The result of a check by `baton doctor`. It is defined here because resource kinds add checks.

use serde::{Deserialize, Serialize};

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The check passed.
    Good,
    /// Baton works, but the setup should be improved.
    Doubtful,
    /// Baton cannot work with this setup.
    Bad,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub verdict: Verdict,
    /// The object that was checked.
    #[serde(rename = "thing")]
    pub subject: String,
    /// The observation and its consequence.
    pub cause: String,
    /// The fix, or an optional improvement if the verdict is good. Empty if there is nothing to do.
    #[serde(rename = "next")]
    pub remedy: String,
}

impl Finding {
    pub fn good(subject: impl Into<String>, cause: impl Into<String>) -> Self {
        Self { verdict: Verdict::Good, subject: subject.into(), cause: cause.into(), remedy: String::new() }
    }

    /// A valid setup with an optional improvement. It is not a warning.
    pub fn note(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..Self::good(subject, cause) }
    }

    pub fn doubtful(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { verdict: Verdict::Doubtful, subject: subject.into(), cause: cause.into(), remedy: remedy.into() }
    }

    pub fn bad(subject: impl Into<String>, cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { verdict: Verdict::Bad, subject: subject.into(), cause: cause.into(), remedy: remedy.into() }
    }
}
