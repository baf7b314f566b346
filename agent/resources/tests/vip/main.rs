//! The addresses of a group on the real kernel, in network namespaces that each test makes for itself. Needs root.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

#[allow(dead_code, reason = "these tests use a part")]
#[path = "../../../netlink/tests/netlink/lab.rs"]
mod lab;
mod many;
mod measure;
mod others;
mod vip;
