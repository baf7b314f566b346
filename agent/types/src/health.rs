//! The problems that a member can have (docs/internals/health.md).

pub mod catalog;
mod condition;
mod declaration;
mod kind;
pub mod shortfall;

pub use self::{
    condition::{Condition, Effect, Severity, Subject},
    declaration::{CausedBy, Declaration},
    kind::ProblemKind,
};

/// Whether something works after a change. The variants are ordered from best to worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    Healthy,
    /// It is not known to work, for this reason, but may in a moment.
    Pending(String),
    Failed(String),
}
