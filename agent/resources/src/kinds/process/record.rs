//! The state file of a process, `RUN_DIR/GROUP@NAME.json`, from which the next agent adopts it.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use blake2::{Blake2b, Digest, digest::consts::U16};
use serde::{Deserialize, Serialize};

use super::config;
use super::scope::Scope;
use baton_host::{files::AtomicFile, process::Identity};

/// The contents of the state file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The process that was started.
    pub main: Identity,
    /// The cgroup that tracks the process.
    pub holder: Option<PathBuf>,
    /// All cgroups of the process.
    pub folders: Vec<PathBuf>,
    /// A digest of the settings that the process was started with.
    pub settings: String,
    /// Whether the process has become ready.
    pub ready: bool,
}

impl Record {
    /// Reads the record. Returns `None` if the file is missing or invalid.
    pub fn read(file: &Path) -> Option<Self> {
        match serde_json::from_slice(&fs::read(file).ok()?) {
            Ok(record) => Some(record),
            Err(error) => {
                tracing::warn!(file = %file.display(), %error, "ignoring invalid process state file");
                None
            }
        }
    }

    /// Writes the record atomically.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        AtomicFile::volatile(file).mode(0o600).write(serde_json::to_vec(self)?)
    }

    /// Returns the scope that contains the process and its children.
    pub fn scope(&self) -> Scope {
        match &self.holder {
            Some(dir) => Scope::Cgroup(dir.clone()),
            None => Scope::Session(self.main.clone()),
        }
    }
}

/// Returns a digest of the settings that a process is started with, to detect one that runs with an
/// outdated configuration. Stop settings and readiness probes are excluded.
pub fn settings(spec: &config::Process) -> String {
    let counted = (
        (&spec.command, &spec.environment, &spec.user, &spec.group, &spec.directory),
        (&spec.log, spec.memory, spec.pids, matches!(spec.ready, Some(config::Ready::Notify))),
    );
    let mut hash = Blake2b::<U16>::new();
    // Serializing strings and numbers cannot fail.
    hash.update(serde_json::to_vec(&counted).unwrap_or_default());
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}
