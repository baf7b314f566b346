//! Tests real services under faults. The examples in `config/` are installed as an administrator
//! would, on machines with Debian's systemd, and a client checks that the service recovers on its
//! VIP.

mod mariadb;
mod nfs;
mod patroni;
mod postgresql;
mod redis;
mod replicated;
mod site;
mod web;

use baton_lab::example;
use std::time::Duration;

/// The timeout of all waits, which allows for slow service recovery.
const TIMEOUT: Duration = Duration::from_secs(60);
