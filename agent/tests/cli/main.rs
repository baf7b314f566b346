//! Tests the built binary and the files that are shipped with it.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a panic is how a test fails")]

mod api;
mod commands;
mod doctor;
mod fence;
mod import;
mod join;
mod manual;
mod manual_messages;
mod manual_toml;
mod plan;
mod shared_mechanisms;
mod shipped;
