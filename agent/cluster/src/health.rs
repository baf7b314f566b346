//! What is wrong with a member, and what follows from it (docs/internals/health.md).
//!
//! A source publishes [`Condition`]s to the core, which keeps them in one table. In every step,
//! `assessment` decides what they mean for each group on this node. The member's report carries
//! that result and the conditions to the other members, and [`eligibility`] reads the reports.

pub(crate) mod assessment;
pub mod eligibility;
pub mod gate;
pub mod overload;
pub mod quorum;
mod relative_readiness;
pub(crate) mod table;

pub use self::table::Held;
pub use baton_types::health::{
    CausedBy, Condition, Declaration, Effect, ProblemKind, Severity, Subject, catalog, shortfall,
};
