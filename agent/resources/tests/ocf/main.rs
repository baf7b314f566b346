//! Tests of OCF resources, with the agents from Debian's resource-agents and with broken ones.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test helpers may panic")]

mod broken;
mod lab;
mod real;
#[path = "../resource_support/mod.rs"]
mod resource_support;
