//! What is wrong with a member, and what follows from it (docs/internals/health.md).
//!
//! A source publishes [`Condition`]s to the core, which keeps them in one table. In every step,
//! `assessment` decides what they mean for each group on this node. The member's report carries
//! that result and the conditions to the other members, and [`eligibility`] reads the reports.

pub(crate) mod assessment;
pub mod catalog;
mod condition;
mod declaration;
pub mod eligibility;
pub mod gate;
mod kind;
pub mod overload;
pub mod quorum;
pub mod shortfall;
pub(crate) mod table;

pub use self::{
    condition::{Condition, Effect, Severity, Subject},
    declaration::{CausedBy, Declaration},
    kind::ProblemKind,
    table::Held,
};
