//! Tests of a group's addresses against the real kernel, each in its own network namespaces.
//! Requires root.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod external_changes;
#[allow(dead_code, reason = "these tests use a part")]
#[path = "../../../netlink/tests/netlink/lab.rs"]
mod lab;
mod many;
mod measure;
mod vip;
