//! Reads the files that `--file` names.

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail, ensure};

use super::Change;
use crate::{client::ClientError, exit::CliError};
use baton_rollout::{
    bundle::{self, CHANGE_BYTES_MAX, FileEntry},
    certificates, install,
    permissions::Permissions,
    store::Store,
};

/// Adds files to a change. Each argument is PATH or PATH=SOURCE.
pub(super) fn add(change: &mut Change, arguments: &[String], store: &Store, force: bool) -> Result<()> {
    bundle::check_count(arguments.len())?;
    let (mut total, mut unstored) = (0, Vec::new());
    for argument in arguments {
        let (path, source) = argument.split_once('=').unwrap_or((argument, argument));
        let (path, source) = (absolute(path)?, absolute(source)?);
        let install::Found { version, contents } = read(&path, &source, &mut change.warnings)?;
        total += version.size;
        ensure!(total <= CHANGE_BYTES_MAX, "the files are larger than 16 MiB together; carry fewer at a time");
        match certificates::check(&contents) {
            Err(problem) if force => change.warnings.push(format!("{}: {problem}", path.display())),
            Err(problem) => bail!("cannot use {}: {problem}; choose another file, or add `--force`", source.display()),
            Ok(()) => {}
        }
        for dir in path.ancestors().skip(1).filter(|dir| dir.is_dir()) {
            if !change.directories.contains_key(dir) {
                change.directories.insert(dir.to_owned(), Permissions::read(&File::open(dir)?)?);
            }
        }
        let earlier = change.files.insert(path.clone(), FileEntry::managed(0, Some(version.clone())));
        ensure!(
            earlier.is_none_or(|earlier| earlier.version.as_ref() == Some(&version)),
            "{} is given twice with different contents",
            path.display()
        );
        unstored.push((version, contents));
    }
    unstored.iter().try_for_each(|(version, contents)| store.put_contents(version, contents))
}

/// Adds to a failed validation that it has not undone the edit of a rejected file.
pub(super) fn mention_edits(mut error: CliError, arguments: &[String]) -> CliError {
    // PATH=SOURCE names a draft, and leaves the file itself unchanged.
    let mut edited = arguments.iter().filter(|argument| !argument.contains('=')).flat_map(absolute);
    if let CliError::Client(ClientError::Refused { code: Some(code), message, .. }) = &mut error
        && code == "validation_failed"
        && let Some(path) = edited.find(|path| message.contains(&*path.to_string_lossy()))
    {
        let path = path.display();
        *message += &format!("\nIf you have edited {path} on this machine, correct it before its service restarts");
    }
    error
}

/// Resolves `..`, so that a file has one name in all revisions.
pub(super) fn absolute(path: impl AsRef<Path>) -> Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let Some(up) = path.ancestors().find(|prefix| prefix.ends_with("..")) else { return Ok(path) };
    Ok(up.canonicalize()?.join(path.strip_prefix(up)?))
}

fn read(path: &Path, source: &Path, warnings: &mut Vec<String>) -> Result<install::Found> {
    let missing = || format!("{} does not exist", source.display());
    let existing = install::read(path)?;
    let mut found = if path == source {
        existing.with_context(missing)?
    } else {
        // A draft may belong to any user, so only its contents and its mode count.
        let mut draft = install::read(&source.canonicalize().with_context(missing)?)?.with_context(missing)?;
        let version = &mut draft.version;
        version.permissions =
            existing.map_or_else(|| Permissions::of_root(version.permissions.mode), |found| found.version.permissions);
        version.sets_permissions = false;
        if version.is_secret && version.permissions.is_public() {
            warnings.push(format!("{} keeps its mode, which lets every user read it", path.display()));
        }
        draft
    };
    found.version.is_secret |= !found.version.permissions.is_public() || install::is_in_closed_dir(path);
    Ok(found)
}
