//! Tests of a group's addresses against the real kernel, each in its own network namespaces.
//! Requires root.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod external_changes;
mod many;
mod measure;
mod vip;

use baton_testbed::veth as lab;
