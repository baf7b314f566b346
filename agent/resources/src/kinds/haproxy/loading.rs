//! Detects that HAProxy's master is loading a configuration, during which no worker may respond.

use std::{
    fs,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use baton_host::process::Process;

pub const LOAD_TIMEOUT: Duration = baton_config::Haproxy::LOAD_TIMEOUT;

/// Returns whether the master blocks the reload signal, which it does while a configuration loads.
pub fn is_loading(master: &Process) -> bool {
    let status = fs::read_to_string(format!("/proc/{}/status", master.pid())).unwrap_or_default();
    let blocked = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigBlk:")?.trim(), 16).ok());
    blocked.is_some_and(|mask| mask & (1 << (Signal::USR2.as_raw() - 1)) != 0)
}

/// Times the wait for a worker's response, without counting the time in which the master loads.
///
/// A reload that cannot bind a port pauses the worker for 2 s, and each overlapping reload pauses
/// HAProxy 3.2 for 1 s. The whole wait is limited to [`LOAD_TIMEOUT`], like a start.
pub struct ResponseTimer {
    began: Instant,
    loaded_at: Instant,
    was_loading: bool,
}

impl ResponseTimer {
    pub fn start(master: &Process) -> Self {
        let now = Instant::now();
        Self { began: now, loaded_at: now, was_loading: is_loading(master) }
    }

    /// Returns whether `limit` has passed since the last load. Call this after each failed query.
    pub fn has_expired(&mut self, master: &Process, limit: Duration) -> bool {
        let now = Instant::now();
        let is_loading = is_loading(master);
        // A load that has ended since the last call may have delayed the whole query.
        if std::mem::replace(&mut self.was_loading, is_loading) || is_loading {
            self.loaded_at = now;
        }
        now >= self.loaded_at + limit || now >= self.began + LOAD_TIMEOUT
    }
}
