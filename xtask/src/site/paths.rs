//! Locates, reads and writes the files of the site.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

/// Returns the file that a relative link on `page` refers to. Both are relative to the same root.
pub fn resolve(page: &Path, link: &str) -> Result<PathBuf> {
    ensure!(!link.starts_with('/'), "{}: the link to {link} must be relative", page.display());
    let mut file = page.to_owned();
    if !link.is_empty() {
        file.pop();
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => ensure!(file.pop(), "{}: the link to {link} leaves the top directory", page.display()),
            name => file.push(name),
        }
    }
    Ok(file)
}

pub fn is_external(link: &str) -> bool {
    link.contains("://") || link.starts_with("mailto:")
}

pub fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

/// Returns the sorted paths of all files below `dir`, relative to it, except hidden ones.
pub fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))? {
        let entry = entry?;
        let name = PathBuf::from(entry.file_name());
        if name.to_string_lossy().starts_with('.') {
            continue;
        }
        if entry.file_type()?.is_dir() {
            files.extend(files_below(&entry.path())?.iter().map(|file| name.join(file)));
        } else {
            files.push(name);
        }
    }
    files.sort();
    Ok(files)
}

pub fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Writes a file, and creates its directory if necessary.
pub fn write(file: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    fs::write(file, contents).with_context(|| format!("cannot write {}", file.display()))
}
