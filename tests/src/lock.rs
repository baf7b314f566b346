//! The lock that limits concurrent labs, because timing tests need most of a two-CPU machine.
//!
//! The demo, the benchmarks and a test under `cargo test` have the machine to themselves. Tests
//! under cargo-nextest share it, because nextest limits how many run concurrently
//! (`.config/nextest.toml`), until one of them has to repeat a scenario because of a stall.

use std::{
    cell::Cell,
    fs::{File, TryLockError},
    io::{self, ErrorKind},
    path::Path,
};

use anyhow::{Context, Result};

/// The environment variable with which another scheduler lets its labs share the machine.
pub const SHARED: &str = "BATON_SHARED_LAB";

thread_local! {
    static MAY_SHARE: Cell<bool> = const { Cell::new(true) };
}

/// Gives this thread's later labs the machine to themselves. A hypervisor that limits CPU time pauses a saturated
/// machine again and again, so a repetition beside other labs would fail too.
pub(crate) fn stop_sharing() {
    MAY_SHARE.set(false);
}

/// Held while a lab is in use. The lock is released on drop, or when the process dies.
#[derive(Debug)]
pub struct Exclusive {
    _file: File,
}

impl Exclusive {
    /// Waits until no other process or test uses the machine in a conflicting way.
    pub fn take() -> Result<Self> {
        let is_scheduled = std::env::var_os("NEXTEST").is_some() || std::env::var_os(SHARED).is_some();
        Self::take_in(&std::env::temp_dir(), is_scheduled && MAY_SHARE.get())
    }

    fn take_in(dir: &Path, is_shared: bool) -> Result<Self> {
        // Without the queue, overlapping shared locks would keep an exclusive one waiting forever.
        let queue = open(&dir.join("baton-lab.queue"))?;
        wait_for(&queue, File::try_lock, File::lock)?;
        let machine = open(&dir.join("baton-lab.lock"))?;
        if is_shared {
            wait_for(&machine, File::try_lock_shared, File::lock_shared)?;
        } else {
            wait_for(&machine, File::try_lock, File::lock)?;
        }
        Ok(Self { _file: machine })
    }
}

fn open(path: &Path) -> Result<File> {
    let file = File::options().create(true).truncate(false).write(true).open(path);
    file.with_context(|| format!("cannot open the lab's lock {}", path.display()))
}

fn wait_for(
    file: &File,
    attempt: fn(&File) -> Result<(), TryLockError>,
    lock: fn(&File) -> io::Result<()>,
) -> Result<()> {
    match attempt(file) {
        Ok(()) => return Ok(()),
        Err(TryLockError::WouldBlock) => eprintln!("baton-lab: waiting for another lab to finish"),
        Err(TryLockError::Error(error)) => return Err(error).context("cannot lock the lab"),
    }
    while let Err(error) = lock(file) {
        if error.kind() != ErrorKind::Interrupted {
            return Err(error).context("cannot lock the lab");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{sync::Mutex, thread, time::Duration};

    use super::*;
    use crate::wait;

    #[test]
    fn a_lab_that_needs_the_whole_machine_is_not_overtaken() {
        let (dir, order) = (tempfile::tempdir().unwrap(), Mutex::new(Vec::new()));
        let run = |name, is_shared| {
            let _lock = Exclusive::take_in(dir.path(), is_shared).unwrap();
            order.lock().unwrap().push(name);
        };
        let running = Exclusive::take_in(dir.path(), true).unwrap();
        run("beside", true);
        thread::scope(|scope| {
            scope.spawn(|| run("alone", false));
            let is_queued = || Ok(open(&dir.path().join("baton-lab.queue"))?.try_lock().is_err());
            wait::until(Duration::from_secs(60), "the lab to wait", is_queued).unwrap();
            scope.spawn(|| run("later", true));
            thread::sleep(Duration::from_millis(100));
            drop(running);
        });
        assert_eq!(*order.lock().unwrap(), ["beside", "alone", "later"]);
    }
}
