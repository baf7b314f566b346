//! Tests of a group's addresses against the real kernel, each in its own network namespaces.
//! Requires root.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod external_changes;
#[allow(dead_code, reason = "these tests use only part of the fixture")]
#[path = "../../../netlink/tests/netlink/lab.rs"]
mod lab;
mod many;
mod measure;
mod vip;
