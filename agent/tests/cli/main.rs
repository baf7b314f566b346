//! The built program as a user has it: real files, real exit codes, and what is shipped beside it.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]

mod api;
mod commands;
mod doctor;
mod fence;
mod import;
mod join;
mod manual;
mod manual_toml;
mod plan;
mod shipped;
