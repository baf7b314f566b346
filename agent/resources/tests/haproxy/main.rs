//! Tests of the HAProxy resource against a real HAProxy, in private network namespaces.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test helpers may panic")]

mod changes;
mod drain;
mod handover;
mod lab;
mod lifecycle;
mod lists;
mod pair;
mod reloads;

use baton_testbed::namespace;
