//! The complete desired state of a revision: the configuration, and every managed file by its hash.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

use crate::permissions::Permissions;
use baton_types::ids::VoterId;

pub const FILES_MAX: usize = 1_000;
pub const FILE_BYTES_MAX: u64 = 4 << 20;
/// The limit for the files of one change.
pub const CHANGE_BYTES_MAX: u64 = 16 << 20;

/// The configuration may contain secrets, so this type does not implement `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The revision for which the bundle was made.
    pub number: u64,
    /// The configuration without `[this]`.
    pub configuration: String,
    /// The files, by their absolute path on the nodes.
    pub files: BTreeMap<PathBuf, FileEntry>,
    /// The permissions with which missing directories are created.
    pub directories: BTreeMap<PathBuf, Permissions>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// The last revision that named the file. Later revisions do not write it again, so they
    /// never overwrite what an operator or a tool has put there since.
    pub revision: u64,
    /// `None` means that the file does not exist.
    pub version: Option<FileVersion>,
    /// This is false after the revision that introduced the file was undone.
    pub is_managed: bool,
    /// What each node had before the revision that this entry undoes.
    pub originals: BTreeMap<VoterId, Option<FileVersion>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileVersion {
    pub hash: String,
    pub size: u64,
    pub permissions: Permissions,
    /// Whether an existing file gets these permissions too. Otherwise it keeps its own.
    pub sets_permissions: bool,
    /// Whether the contents must never be shown.
    pub is_secret: bool,
}

/// The files that a node must write, or remove.
pub type Writes = BTreeMap<PathBuf, Option<FileVersion>>;

/// Whether a file needs no change.
pub fn satisfies(actual: Option<&FileVersion>, wanted: Option<&FileVersion>) -> bool {
    let (Some(actual), Some(wanted)) = (actual, wanted) else { return actual == wanted };
    actual.hash == wanted.hash && (!wanted.sets_permissions || actual.permissions.grants_the_same(&wanted.permissions))
}

impl FileVersion {
    pub fn of(contents: &[u8], permissions: Permissions) -> Self {
        let is_secret = !permissions.is_public();
        Self {
            hash: crate::store::hash(contents),
            size: contents.len() as u64,
            permissions,
            sets_permissions: true,
            is_secret,
        }
    }
}

impl FileEntry {
    pub fn managed(revision: u64, version: Option<FileVersion>) -> Self {
        Self { revision, version, is_managed: true, originals: BTreeMap::new() }
    }

    pub fn on_node(&self, node: VoterId) -> Option<&FileVersion> {
        self.originals.get(&node).unwrap_or(&self.version).as_ref()
    }
}

impl Bundle {
    pub fn of_configuration(configuration: String) -> Self {
        Self { configuration, ..Self::default() }
    }

    /// Returns the files that the bundle's own revision changes.
    pub fn named(&self) -> impl Iterator<Item = (&PathBuf, &FileEntry)> {
        self.files.iter().filter(|(_, entry)| entry.revision == self.number)
    }

    /// Returns the version of a file that all nodes should have.
    pub fn managed(&self, path: &Path) -> Option<&FileVersion> {
        self.files.get(path).filter(|entry| entry.is_managed)?.version.as_ref()
    }

    pub fn versions(&self) -> impl Iterator<Item = &FileVersion> {
        self.files.values().flat_map(|entry| entry.originals.values().chain([&entry.version])).flatten()
    }

    /// Returns what a node must write that has `base`, and all files up to revision `installed`.
    pub fn writes(&self, node: VoterId, base: &Self, installed: u64) -> Writes {
        let mut writes = Writes::new();
        for (path, entry) in self.files.iter().filter(|(_, entry)| entry.revision > installed) {
            let was_managed = base.managed(path).is_some();
            let version = match entry.originals.get(&node) {
                Some(original) if was_managed || entry.revision == self.number => original,
                // The node was down for a change and for its undoing, so it keeps any edit of its own.
                None if !entry.originals.is_empty() && was_managed && base.managed(path) == self.managed(path) => {
                    continue;
                }
                _ if was_managed || entry.is_managed => &entry.version,
                // The node never got the change that this entry undoes.
                _ => continue,
            };
            writes.insert(path.clone(), version.clone());
        }
        writes
    }

    /// Drops the originals of a node that has nothing to undo, such as a machine that has replaced the one
    /// to which they belong.
    pub fn keep_originals_if(&mut self, node: VoterId, has_change: impl Fn(&Path) -> bool) {
        for (path, entry) in &mut self.files {
            if entry.originals.contains_key(&node) && !has_change(path) {
                entry.originals.remove(&node);
            }
        }
    }

    /// Returns the bundle that undoes this one. `nodes` has what each running node has now, with
    /// the most authoritative node first.
    pub fn inverse(&self, parent: &Self, configuration: String, nodes: &[(VoterId, Self)]) -> Self {
        let mut inverse = Self { number: self.number + 1, configuration, ..parent.clone() };
        for (path, new) in self.named() {
            let current = nodes.iter().map(|(node, found)| (*node, found.managed(path).cloned()));
            // A node that already has the new version was edited in place, and needs another's original.
            let originals: Vec<_> =
                current.filter(|(node, found)| !satisfies(found.as_ref(), new.on_node(*node))).collect();
            let managed = parent.managed(path).cloned();
            let is_managed = managed.is_some();
            let version = managed.or_else(|| originals.first().map_or(&new.version, |(_, found)| found).clone());
            let mut all: BTreeMap<_, _> = nodes.iter().map(|(node, _)| (*node, version.clone())).collect();
            all.extend(originals);
            inverse
                .files
                .insert(path.clone(), FileEntry { revision: inverse.number, version, is_managed, originals: all });
        }
        inverse
    }
}

pub fn check_count(files: usize) -> Result<()> {
    ensure!(
        files <= FILES_MAX,
        "Baton manages at most {FILES_MAX} files, and this change would make {files}; copy some with another tool"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [VoterId; 3] = [VoterId(1), VoterId(2), VoterId(3)];

    fn bundle(number: u64, hash: Option<&str>) -> Bundle {
        let version = hash.map(|hash| FileVersion {
            hash: hash.to_owned(),
            size: 1,
            permissions: Permissions::of_root(0o644),
            sets_permissions: false,
            is_secret: false,
        });
        Bundle { number, files: [("/a".into(), FileEntry::managed(number, version))].into(), ..Bundle::default() }
    }

    fn written(bundle: &Bundle, base: &Bundle) -> [String; 3] {
        NODES.map(|node| match bundle.writes(node, base, base.number).pop_first() {
            Some((_, version)) => version.map_or("removed".to_owned(), |version| version.hash),
            None => "kept".to_owned(),
        })
    }

    #[test]
    fn a_later_revision_writes_a_file_only_on_nodes_that_missed_it() {
        let first = bundle(1, Some("new"));
        let later = Bundle { number: 31, ..first.clone() };
        assert_eq!(written(&later, &first), ["kept"; 3]);
        assert_eq!(written(&later, &Bundle::default()), ["new"; 3]);
    }

    #[test]
    fn a_node_that_misses_a_change_and_its_revert_keeps_its_file() {
        let (old, new) = (bundle(1, Some("old")), bundle(2, Some("new")));
        let inverse = new.inverse(&old, String::new(), &[(NODES[0], bundle(0, Some("edited")))]);
        assert_eq!(written(&inverse, &old), ["edited", "kept", "kept"]);
        assert_eq!(written(&inverse, &new), ["edited", "old", "old"]);
    }

    #[test]
    fn a_revert_gives_each_node_what_it_had() {
        let (new, nothing) = (bundle(1, Some("new")), Bundle::default());
        let inverse =
            |a, b| new.inverse(&nothing, String::new(), &[(NODES[0], bundle(0, a)), (NODES[1], bundle(0, b))]);
        assert_eq!(written(&inverse(Some("a"), None), &new), ["a", "removed", "a"]);
        // The first node was edited in place, and the third was down.
        assert_eq!(written(&inverse(Some("new"), Some("b")), &nothing), ["b", "b", "kept"]);
    }
}
