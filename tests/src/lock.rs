//! The lock that limits concurrent labs, because timing tests need most of a two-CPU machine.
//!
//! The demo, the benchmarks and a test under `cargo test` have the machine to themselves. Tests
//! under cargo-nextest share it, because nextest limits how many run concurrently
//! (`.config/nextest.toml`).

use std::{
    fs::{File, TryLockError},
    io::{self, ErrorKind},
    path::PathBuf,
};

use anyhow::{Context, Result};

/// The environment variable with which another scheduler lets its labs share the machine.
pub const SHARED: &str = "BATON_SHARED_LAB";

/// Held while a lab is in use. The lock is released on drop, or when the process dies.
#[derive(Debug)]
pub struct Exclusive {
    _file: File,
}

impl Exclusive {
    /// Waits until no other process or test uses the machine in a conflicting way.
    pub fn take() -> Result<Self> {
        let machine = open("baton-lab.lock")?;
        if std::env::var_os("NEXTEST").is_some() || std::env::var_os(SHARED).is_some() {
            wait_for(&machine, File::try_lock_shared, File::lock_shared)?;
        } else {
            wait_for(&machine, File::try_lock, File::lock)?;
        }
        Ok(Self { _file: machine })
    }
}

fn open(name: &str) -> Result<File> {
    let path: PathBuf = std::env::temp_dir().join(name);
    let file = File::options().create(true).truncate(false).write(true).open(&path);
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
