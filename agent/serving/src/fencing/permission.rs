//! A node's permission to fence the other node of a pair (docs/internals/safety.md, rule 12).
//!
//! The permission is a file that a reboot or a suspend invalidates. It proves that this node has
//! been part of the pair since it booted. A node that returns after being fenced has no permission,
//! and must first get the missing log entries from the other node.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use baton_cluster::ids::{Incarnation, MILLISECOND, Nanos};
use baton_host::{clock, files::AtomicFile, process};

/// The suspended time is the difference of two clocks, which cannot be read at the same instant.
const TOLERANCE: Nanos = 10 * MILLISECOND;

/// A time in which this machine has been running without a reboot or a suspend.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Boot {
    id: String,
    suspended_ns: Nanos,
}

impl Boot {
    pub fn current() -> io::Result<Self> {
        Ok(Self { id: process::boot()?, suspended_ns: clock::suspended_time() })
    }

    pub fn is(&self, other: &Self) -> bool {
        self.id == other.id && self.suspended_ns.abs_diff(other.suspended_ns) < TOLERANCE
    }
}

#[derive(Debug)]
pub struct FencePermission {
    path: PathBuf,
    /// The boot in which this agent started.
    boot: Boot,
    incarnation: Incarnation,
    granted: bool,
}

impl FencePermission {
    /// Reads the permission that a previous agent has stored since the last boot.
    pub fn open(run_dir: &Path, incarnation: Incarnation) -> io::Result<Self> {
        let path = run_dir.join("may-fence");
        let mut permission = Self { path, boot: Boot::current()?, incarnation, granted: false };
        permission.granted = fs::read_to_string(&permission.path).is_ok_and(|text| permission.is_valid(&text));
        Ok(permission)
    }

    pub const fn is_granted(&self) -> bool {
        self.granted
    }

    /// Grants or revokes the permission. After an error, the permission is not granted.
    pub fn set(&mut self, granted: bool) -> io::Result<()> {
        self.granted = false;
        if granted {
            let text = format!("{} {} {}\n", self.boot.id, self.boot.suspended_ns, self.incarnation);
            AtomicFile::volatile(&self.path).write(text)?;
        } else if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        self.granted = granted;
        Ok(())
    }

    /// Returns whether a stored permission is from this boot, with no suspend since. A later
    /// incarnation invalidates it too, because the data directory is then an old copy.
    fn is_valid(&self, text: &str) -> bool {
        let mut parts = text.split_whitespace();
        let id = parts.next().unwrap_or_default().to_owned();
        let suspended_ns = parts.next().and_then(|text| text.parse::<Nanos>().ok());
        let start = parts.next().and_then(|start| start.parse::<Incarnation>().ok());
        suspended_ns.is_some_and(|suspended_ns| self.boot.is(&Boot { id, suspended_ns }))
            && start.is_some_and(|start| start <= self.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_permission_survives_a_restart_but_not_a_reboot_a_suspend_or_an_old_data_dir() {
        let dir = tempfile::tempdir().unwrap();
        let open = |incarnation| FencePermission::open(dir.path(), incarnation).unwrap();
        assert!(!open(1).is_granted());
        open(3).set(true).unwrap();
        assert!(open(4).is_granted() && !open(2).is_granted());

        let file = dir.path().join("may-fence");
        let text = fs::read_to_string(&file).unwrap();
        let suspended_ns = text.split_whitespace().nth(1).unwrap();
        for other in
            [text.replacen('-', "_", 1), text.replace(&format!(" {suspended_ns} "), " 5000000000000 "), String::new()]
        {
            fs::write(&file, other).unwrap();
            assert!(!open(4).is_granted());
        }
        open(4).set(true).unwrap();
        open(4).set(false).unwrap();
        assert!(!open(4).is_granted());
    }
}
