//! Shortens RCU grace periods during the takeover of a group with storage.
//!
//! Disconnecting DRBD, promoting it, mounting, and moving a process between cgroups each wait for
//! an RCU grace period, which takes up to tens of milliseconds. `/sys/kernel/rcu_expedited` makes
//! the kernel interrupt all CPUs instead, which takes microseconds (see `rcupdate.rcu_expedited` in
//! kernel-parameters.txt). Because that disturbs other workloads, it is enabled for only a few
//! seconds, however long the start takes.

use std::{fs, io, path::Path, sync::Mutex, time::Duration};

use tracing::debug;

use crate::{lock, tasks};

const SYSFS_PATH: &str = "/sys/kernel/rcu_expedited";
/// Any nonzero value enables the setting. This value lets an agent recognize what an earlier agent
/// left behind.
const ON_BY_BATON: &str = "2";
const OFF: &str = "0";

/// Most takeovers finish within this time.
const DURATION: Duration = Duration::from_secs(3);

/// The number of live [`Expedited`] guards.
static COUNT: Mutex<u32> = Mutex::new(0);

/// Grace periods are expedited while one of these guards exists.
struct Expedited;

/// Expedites grace periods for the next few seconds. Requires a tokio runtime. Does nothing if an
/// operator has enabled the setting or the kernel lacks it.
pub fn expedite() {
    adjust_count(1);
    let expedited = Expedited;
    tasks::spawn(async move {
        tokio::time::sleep(DURATION).await;
        drop(expedited);
    });
}

impl Drop for Expedited {
    fn drop(&mut self) {
        adjust_count(-1);
    }
}

/// Resets the setting if an earlier agent left it enabled.
pub fn clean_up() {
    adjust_count(0);
}

fn adjust_count(delta: i32) {
    let mut count = lock(&COUNT);
    *count = count.saturating_add_signed(delta);
    if let Err(error) = set_expedited(Path::new(SYSFS_PATH), *count > 0) {
        debug!(%error, "cannot change rcu_expedited");
    }
}

fn set_expedited(file: &Path, on: bool) -> io::Result<()> {
    let (from, to) = if on { (OFF, ON_BY_BATON) } else { (ON_BY_BATON, OFF) };
    if fs::read_to_string(file)?.trim() == from { fs::write(file, to) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_setting_is_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("switch");
        for (before, on, after) in
            [("0\n", true, "2"), ("2", false, "0"), ("1\n", true, "1\n"), ("1\n", false, "1\n"), ("0", false, "0")]
        {
            fs::write(&file, before).unwrap();
            set_expedited(&file, on).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after, "{before:?} {on}");
        }
    }
}
