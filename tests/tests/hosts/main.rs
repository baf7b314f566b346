//! Baton beside Debian's network managers, firewalls and Docker, on booted machines.

mod cluster;
mod docker;
mod firewalls;
mod network_managers;

const PAGE: &str = include_str!("../../../docs/how-to/firewalls-and-network-managers.md");
const CACHE: &str = env!("CARGO_TARGET_TMPDIR");
