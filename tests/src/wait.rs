//! Waits for a condition with a timeout, so that tests never sleep for a guessed time.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Polls until `condition` is true. The error for a timeout includes `what`.
pub fn until(timeout: Duration, what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    until_some(timeout, what, || Ok(condition()?.then_some(())))
}

/// Polls until `poll` returns a value. The error for a timeout includes `what`.
pub fn until_some<T>(timeout: Duration, what: &str, mut poll: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    loop {
        if let Some(found) = poll()? {
            return Ok(found);
        }
        if start.elapsed() > timeout {
            bail!("timed out after {timeout:?} waiting for {what}");
        }
        thread::sleep(POLL_INTERVAL);
    }
}
