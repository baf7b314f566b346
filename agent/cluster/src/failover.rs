//! Failure detection and the failover decision (docs/internals/safety.md, rules 1 to 5).
//!
//! The `detector` finds a failed owner. The leader opens a round in `rounds`, and each other voter
//! waits for its `hold` before it answers in `promises`. The leader then proposes the conclusion.
//! An owner that may only be paused gets a `grace` period or a `delay`, unless a `crash` is evident.

pub(crate) mod crash;
pub(crate) mod delay;
pub(crate) mod detector;
pub(crate) mod grace;
pub(crate) mod hold;
pub(crate) mod liveness;
pub(crate) mod promises;
pub(crate) mod rounds;
