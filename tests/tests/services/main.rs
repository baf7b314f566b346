//! Real services through faults: every example of `config/` as an administrator installs it, on two machines with Debian's systemd, and
//! a client that is served again by its VIP.

mod example;
mod mariadb;
mod nfs;
mod patroni;
mod postgresql;
mod redis;
mod site;
mod web;

use std::time::Duration;

/// For whatever is waited for: services recover in their own time.
const LIMIT: Duration = Duration::from_secs(60);
