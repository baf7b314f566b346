//! Operators' commands. The member that receives one validates it, and proposes its entry until
//! the log records the outcome.

pub(crate) mod entries;
pub(crate) mod queue;
pub(crate) mod validation;
