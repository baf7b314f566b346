//! The input and the output of one step, which the core passes to each of its components.

pub(crate) mod context;
pub(crate) mod output;
