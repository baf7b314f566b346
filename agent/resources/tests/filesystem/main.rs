//! Tests of filesystem resources on real loop devices, in private mount namespaces. The RBD and LVM
//! tests use fake sysfs files.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "test helpers may panic")]

mod busy;
mod images;
mod lab;
mod lifecycle;
mod refused;
#[path = "../resource_support/mod.rs"]
mod resource_support;
mod volumes;
