//! The permission of one of two machines to fence the other (docs/internals/safety.md, rule 12): a file that no boot outlives, nor a sleep.
//!
//! It says that this machine has been a part of the pair since it booted. One that was fenced, and comes back, has none: what it does not
//! know of the log it must learn from the other.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_cluster::ids::{Incarnation, MILLISECOND, Nanos};
use baton_host::{clock, files::write_atomic, process};

/// Two clocks are not read at one instant.
const TOLERANCE: Nanos = 10 * MILLISECOND;

/// The file, and whether it holds.
#[derive(Debug)]
pub struct FencePermission {
    path: PathBuf,
    boot: String,
    /// How long the machine had slept when this agent started.
    slept: Nanos,
    incarnation: Incarnation,
    granted: bool,
}

impl FencePermission {
    /// That of the agent's start, as an earlier agent of this boot has left it.
    ///
    /// # Errors
    /// The boot has no name.
    pub fn open(run_dir: &Path, incarnation: Incarnation) -> io::Result<Self> {
        let path = run_dir.join("may-fence");
        let mut permission =
            Self { path, boot: process::boot()?, slept: clock::suspended_time(), incarnation, granted: false };
        permission.granted = fs::read_to_string(&permission.path).is_ok_and(|text| permission.is_valid(&text));
        Ok(permission)
    }

    /// Whether this machine may fence the other.
    pub const fn is_granted(&self) -> bool {
        self.granted
    }

    /// Gives it, or takes it back; where the file cannot be written there is none.
    ///
    /// # Errors
    /// The file system's.
    pub fn set(&mut self, on: bool) -> io::Result<()> {
        self.granted = false;
        if on {
            let text = format!("{} {} {}\n", self.boot, self.slept, self.incarnation);
            write_atomic(&self.path, text.as_bytes())?;
        } else if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        self.granted = on;
        Ok(())
    }

    /// Whether a permission is of this boot, of before any sleep, and not from a later start: then the data folder is an old copy.
    fn is_valid(&self, text: &str) -> bool {
        let mut parts = text.split_whitespace();
        let boot = parts.next() == Some(&self.boot);
        let slept = parts.next().and_then(|slept| slept.parse::<Nanos>().ok());
        let start = parts.next().and_then(|start| start.parse::<Incarnation>().ok());
        boot && slept.is_some_and(|slept| slept.abs_diff(self.slept) < TOLERANCE)
            && start.is_some_and(|start| start <= self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permission_survives_a_restart_but_not_a_reboot_a_suspend_or_an_old_data_dir() {
        let dir = tempfile::tempdir().expect("a folder");
        let open = |incarnation| FencePermission::open(dir.path(), incarnation).expect("opened");
        assert!(!open(1).is_granted());
        open(3).set(true).expect("given");
        assert!(open(4).is_granted() && !open(2).is_granted());

        let file = dir.path().join("may-fence");
        let text = fs::read_to_string(&file).expect("read");
        let slept = text.split_whitespace().nth(1).expect("how long it slept");
        for other in [text.replacen('-', "_", 1), text.replace(&format!(" {slept} "), " 5000000000000 "), String::new()]
        {
            fs::write(&file, other).expect("written");
            assert!(!open(4).is_granted());
        }
        open(4).set(true).expect("given");
        open(4).set(false).expect("taken back");
        assert!(!open(4).is_granted());
    }
}
