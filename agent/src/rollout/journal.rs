//! Records an installation in `data_dir` before it changes any file, so that the next agent can
//! complete or undo it.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
};

use anyhow::{Context as _, Result};
use tracing::{error, warn};

use super::fitness::Baseline;
use baton_cluster::{
    entry::Revision,
    rollout::{Contents, Record, StartVerdict, WantedFile},
};
use baton_config::Config;
use baton_host::{files::AtomicFile, lock};
use baton_rollout::{
    bundle::{Bundle, FileVersion},
    document, install,
    store::Store,
};

/// A file whose version is `None` is removed.
pub(super) type Progress = Record<Option<FileVersion>, Baseline>;

pub struct Journal {
    path: PathBuf,
    progress: Mutex<Progress>,
    /// Whether an earlier version has installed revisions on this machine.
    pub(super) is_inherited: bool,
}

/// Returns the bundle of the last installation. Without it, every file counts as an edit.
pub(super) fn base(progress: &Progress, store: &Store) -> Bundle {
    progress.bundle.as_ref().and_then(|name| store.get(name).ok()).unwrap_or_default()
}

/// Compares a bundle with this member's files.
pub(super) fn contents(
    progress: &Progress,
    running: &Config,
    name: String,
    bundle: Bundle,
) -> Contents<Option<FileVersion>> {
    let base = base(progress, &Store::in_data_dir(&running.this.data_dir));
    let mut files = Vec::new();
    for (path, version) in bundle.writes(running.this.id, &base, progress.installation.number) {
        let is_on_disk = install::is_installed(&path, version.as_ref());
        files.push(WantedFile { path, version, is_on_disk });
    }
    Contents { bundle: name, configuration: bundle.configuration, files }
}

/// Compares the bundle that a revision has replaced with this member's files, in order to restore
/// it. The validation has fetched all that this needs.
pub(super) fn previous_contents(
    progress: &Progress,
    running: &Config,
    revision: &Revision,
) -> Result<Contents<Option<FileVersion>>> {
    let store = Store::in_data_dir(&running.this.data_dir);
    let name = revision.previous.clone().context("the revision has no predecessor")?;
    let bundle = if super::is_node(running, running.this.id) {
        store.get(&name)?
    } else {
        Bundle::of_configuration(store.configuration(&name)?)
    };
    warn!(revision = revision.number, "restoring the previous files without the other members");
    Ok(contents(progress, running, name, bundle))
}

/// Writes the recorded files, and then the configuration file with its `[this]` section unchanged.
pub(super) fn write_files(progress: &Progress, running: &Config, file: &Path) -> Result<()> {
    let store = Store::in_data_dir(&running.this.data_dir);
    let directories = base(progress, &store).directories;
    for (path, wanted) in &progress.writes {
        install::install(&store, path, wanted.as_ref(), &directories)?;
    }
    let Some(shared) = &progress.configuration else { return Ok(()) };
    let local = match split_file(file) {
        Some((current, _)) if current == *shared => return Ok(()),
        Some((_, local)) => local,
        None if baton_config::local_file_of(file).exists() => String::new(),
        None => document::split(&running.text.0)?.1,
    };
    install::install_configuration(file, &document::join(shared, &local))
}

impl Journal {
    /// A member without a readable record compares all files with the newest revision.
    pub fn open(config: &Config) -> Self {
        let path = config.this.data_dir.join("installation.json");
        let stored: Option<Progress> = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let is_inherited = stored.is_none() && Store::in_data_dir(&config.this.data_dir).dir().exists();
        Self { path, progress: Mutex::new(stored.unwrap_or_default()), is_inherited }
    }

    /// Creates the file before the first revision is stored. The next agent would otherwise take that revision for
    /// one that an earlier version has installed.
    pub(super) fn create(&self) -> Result<()> {
        if self.is_inherited || self.path.exists() { Ok(()) } else { self.set(self.get()) }
    }

    pub(super) fn get(&self) -> Progress {
        lock(&self.progress).clone()
    }

    pub(super) fn set(&self, progress: Progress) -> Result<()> {
        let written = AtomicFile::durable(&self.path).mode(0o600).write(serde_json::to_vec(&progress)?);
        written.with_context(|| format!("cannot write {}", self.path.display()))?;
        *lock(&self.progress) = progress;
        Ok(())
    }

    /// Saves the edits that an installation will overwrite, and then records it.
    pub(super) fn begin(&self, running: &Config, file: &Path, next: Progress) -> Result<()> {
        let base = base(&self.get(), &Store::in_data_dir(&running.this.data_dir));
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

    /// Counts a start of the agent. If an unconfirmed revision keeps it from starting, this restores
    /// the previous files and returns true.
    pub fn undo_after_failed_starts(&self, config: &Config, file: &Path) -> bool {
        let result = match self.get().at_start() {
            StartVerdict::Proceed => Ok(false),
            StartVerdict::Count(counted) => self.set(counted).map(|()| false),
            StartVerdict::Undo(revision) => self.restore_previous(config, file, &revision).map(|()| true),
        };
        result.unwrap_or_else(|error| {
            error!(error = format!("{error:#}"), "cannot undo the last revision");
            false
        })
    }

    fn restore_previous(&self, config: &Config, file: &Path, revision: &Revision) -> Result<()> {
        let progress = self.get();
        let previous = previous_contents(&progress, config, revision)?;
        self.begin(config, file, progress.undoing(revision, previous))?;
        write_files(&self.get(), config, file)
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
