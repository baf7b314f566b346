//! Fixtures that the integration tests of several crates share. They require root.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a failed setup step should fail the test")]

#[cfg(feature = "bpf")]
pub mod bpf;
pub mod namespace;
pub mod veth;
