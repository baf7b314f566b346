//! Integration tests of the replicated log, with the real channel, loopback links and real files.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a panic fails the test")]

mod channel;
mod cluster;
mod crashes;
mod latency;
mod pair;
mod storage;
mod support;
