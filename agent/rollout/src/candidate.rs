//! Shows the files of a revision to a validating process at their real paths, so that they can
//! refer to each other in any notation.

use std::{collections::BTreeMap, io, path::PathBuf};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::{
    bundle::{FileVersion, Writes},
    install,
    store::Store,
};
use baton_host::files::private_view;

/// The variable with the path of a file that contains the [`Source`] of a new agent or of a check.
pub const SOURCE_VARIABLE: &str = "BATON_CONFIG_SOURCE";

/// What a process uses in place of the files on the disk, which may have edits that nobody has applied.
#[derive(Serialize, Deserialize)]
pub struct Source {
    /// The configuration, including `[this]`.
    pub text: String,
    pub candidate: Option<Candidate>,
}

#[derive(Serialize, Deserialize)]
pub struct Candidate {
    pub store: Store,
    pub writes: Writes,
    /// Whether the agent would restart in place, and so load its BPF programs again.
    pub restarts: bool,
}

impl Candidate {
    /// Installs the files for this process and its children only. Returns false if the machine
    /// does not permit that, as in some containers.
    pub fn enter(&self) -> Result<bool> {
        let mut staged = self.writes.clone();
        for (path, wanted) in &mut staged {
            let old = install::read(path)?.map(|found| found.version.permissions);
            *wanted = wanted.take().map(|wanted| FileVersion {
                permissions: install::resulting_permissions(&wanted, old).without_attributes(),
                ..wanted
            });
        }
        if staged.is_empty() {
            return Ok(true);
        }
        match private_view::detach(staged.keys()) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(false),
            detached => detached.context("cannot create a mount namespace for the new files")?,
        }
        for (path, wanted) in &staged {
            install::install(&self.store, path, wanted.as_ref(), &BTreeMap::new())?;
        }
        Ok(true)
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        self.writes.keys().cloned().collect()
    }
}
