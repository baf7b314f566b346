//! Records an installation in `data_dir` before it changes any file, so that the next agent can
//! complete or undo it.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tracing::{error, warn};

use super::fitness::Baseline;
use baton_cluster::{entry::Revision, rollout::Installation};
use baton_config::Config;
use baton_host::files::AtomicFile;
use baton_rollout::{
    bundle::{Bundle, FileVersion, Writes},
    document, install,
    store::Store,
};

/// After this many starts that did not get as far as the cluster, the revision counts as the cause.
const FAILED_STARTS_MAX: u32 = 3;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    pub installation: Installation,
    pub bundle: Option<String>,
    /// The files that may not be written yet, or whose resources may not be reloaded.
    pub writes: Writes,
    /// The shared configuration that may not be written or loaded yet.
    pub configuration: Option<String>,
    /// Whether the installation takes back a change that this member had.
    pub is_revert: bool,
    pub baseline: Baseline,
    /// The starts of the agent since it was last connected.
    pub starts: u32,
}

pub struct Journal {
    path: PathBuf,
    progress: Mutex<Progress>,
    /// Whether an earlier version has installed revisions on this machine.
    pub(super) is_inherited: bool,
}

impl Progress {
    /// Returns the bundle of the last installation. Without it, every file counts as an edit.
    pub fn base(&self, store: &Store) -> Bundle {
        self.bundle.as_ref().and_then(|name| store.get(name).ok()).unwrap_or_default()
    }

    /// Returns the record of the installation that follows this one.
    pub fn followed_by(&self, config: &Config, installation: Installation, (name, bundle): (&str, &Bundle)) -> Self {
        let base = self.base(&Store::in_data_dir(&config.this.data_dir));
        let is_turn = installation.unconfirmed.is_some() && !installation.is_undone();
        let mut writes = self.writes.clone();
        for (path, wanted) in bundle.writes(config.this.id, &base, self.installation.number) {
            // In its turn, a node also loads a file that the operator has edited in place.
            if is_turn || writes.contains_key(&path) || !install::is_installed(&path, wanted.as_ref()) {
                writes.insert(path, wanted);
            }
        }
        let is_revert = self.is_revert
            || self.installation.unconfirmed.as_ref().is_some_and(|undone| undone.previous.as_deref() == Some(name));
        let configuration = Some(bundle.configuration.clone());
        Self {
            installation,
            bundle: Some(name.to_owned()),
            writes,
            configuration,
            is_revert,
            baseline: self.baseline.clone(),
            starts: 0,
        }
    }

    pub fn write_files(&self, running: &Config, file: &Path) -> Result<()> {
        let store = Store::in_data_dir(&running.this.data_dir);
        let directories = self.base(&store).directories;
        for (path, wanted) in &self.writes {
            install::install(&store, path, wanted.as_ref(), &directories)?;
        }
        let Some(shared) = &self.configuration else { return Ok(()) };
        let local = match split_file(file) {
            Some((current, _)) if current == *shared => return Ok(()),
            Some((_, local)) => local,
            None if baton_config::local_file_of(file).exists() => String::new(),
            None => document::split(&running.text.0)?.1,
        };
        install::install_configuration(file, &document::join(shared, &local))
    }
}

impl Journal {
    /// A member without a readable record compares all files with the newest revision.
    pub fn open(config: &Config) -> Self {
        let path = config.this.data_dir.join("installation.json");
        let stored: Option<Progress> = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_inherited = stored.is_none() && Store::in_data_dir(&config.this.data_dir).dir().exists();
        Self { path, progress: Mutex::new(stored.unwrap_or_default()), is_inherited }
    }

    pub(super) fn get(&self) -> Progress {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set(&self, progress: Progress) -> Result<()> {
        let written = AtomicFile::durable(&self.path).mode(0o600).write(serde_json::to_vec(&progress)?);
        written.with_context(|| format!("cannot write {}", self.path.display()))?;
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = progress;
        Ok(())
    }

    /// Saves the edits that an installation will overwrite, and then records it.
    pub(super) fn begin(&self, running: &Config, file: &Path, next: Progress) -> Result<()> {
        let base = self.get().base(&Store::in_data_dir(&running.this.data_dir));
        let dir = install::edits_dir(&running.this.data_dir, next.installation.number);
        let save = |path: &Path, edit: Option<Vec<u8>>| {
            let Some(contents) = edit else { return Ok(()) };
            let copy = install::save_edit(&dir, path, &contents)?;
            warn!(file = %path.display(), copy = %copy.display(), "saved a local version that a revision replaces");
            anyhow::Ok(())
        };
        for (path, wanted) in &next.writes {
            save(path, file_edit(path, wanted.as_ref(), &base)?)?;
        }
        save(file, next.configuration.as_ref().and_then(|shared| configuration_edit(running, file, shared)))?;
        self.set(next)
    }

    /// Records the return to what a revision has replaced. The validation has fetched all that it needs.
    pub(super) fn begin_undo(&self, running: &Config, file: &Path, revision: &Revision) -> Result<()> {
        let (store, name) = (
            Store::in_data_dir(&running.this.data_dir),
            revision.previous.as_ref().context("the revision has no predecessor")?,
        );
        let bundle = if super::is_node(running, running.this.id) {
            store.get(name)?
        } else {
            Bundle::of_configuration(store.configuration(name)?)
        };
        warn!(revision = revision.number, "restoring the previous files without the other members");
        self.begin(running, file, self.get().followed_by(running, Installation::undoing(revision), (name, &bundle)))
    }

    /// Counts a start of the agent. If an unconfirmed revision keeps it from starting, this restores
    /// the previous files and returns true.
    pub fn undo_after_failed_starts(&self, config: &Config, file: &Path) -> bool {
        let progress = self.get();
        let Some(revision) = progress.installation.unconfirmed.clone().filter(|_| !progress.installation.is_undone())
        else {
            return false;
        };
        let result = if progress.starts < FAILED_STARTS_MAX {
            self.set(Progress { starts: progress.starts + 1, ..progress }).map(|()| false)
        } else {
            self.begin_undo(config, file, &revision).and_then(|()| self.get().write_files(config, file)).map(|()| true)
        };
        result
            .inspect_err(|error| error!(error = format!("{error:#}"), "cannot undo the last revision"))
            .unwrap_or(false)
    }
}

/// Returns the contents of a file, unless they are those of the last or of the next revision.
pub(super) fn file_edit(path: &Path, wanted: Option<&FileVersion>, base: &Bundle) -> Result<Option<Vec<u8>>> {
    let known: BTreeSet<&String> = wanted.into_iter().chain(base.managed(path)).map(|version| &version.hash).collect();
    Ok(install::read(path)?.filter(|found| !known.contains(&found.version.hash)).map(|found| found.contents))
}

/// Returns the configuration file, unless its shared part is the running or the next one.
pub(super) fn configuration_edit(running: &Config, file: &Path, next: &str) -> Option<Vec<u8>> {
    let is_known =
        |shared: &str| shared == next || document::split(&running.text.0).is_ok_and(|(loaded, _)| loaded == shared);
    if split_file(file).is_some_and(|(shared, _)| is_known(&shared)) { None } else { fs::read(file).ok() }
}

/// Returns `None` for a file that is missing or is not TOML, such as a half-finished edit.
pub(super) fn split_file(file: &Path) -> Option<(String, String)> {
    document::split(&baton_config::read(file).ok()?).ok()
}
