//! The directory in which a member keeps bundles and the contents of files, by their hashes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result, ensure};
use blake2::{Blake2s256, Digest as _};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use crate::{
    bundle::{Bundle, FileEntry, FileVersion},
    permissions::Permissions,
};
use baton_host::files::{AtomicFile, create_private_dir};
use baton_protocol::entry::Revision;

/// The maximum size of an object.
pub const BYTES_MAX: usize = 16 << 20;
/// How long an object that belongs to no revision is kept, for a command that waits at its prompt.
const UNUSED_AGE_MAX: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Object {
    Bundle(String),
    /// Only the configuration of the bundle with this hash, which is all that an arbiter needs.
    Configuration(String),
    File(String),
}

pub fn hash(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Blake2s256::digest(bytes))
}

/// Only root can read the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Store {
    dir: PathBuf,
}

/// A bundle of protocol 5 or 6, which contains the files that its revision changes.
#[derive(Deserialize)]
struct InlineBundle {
    configuration: String,
    files: BTreeMap<PathBuf, InlineFile>,
}

#[derive(Deserialize)]
struct InlineFile {
    text: String,
    mode: u32,
}

impl Store {
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("revisions") }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn path(&self, object: &Object) -> Result<PathBuf> {
        let (name, extension) = match object {
            Object::Bundle(name) => (name, ""),
            Object::Configuration(name) => (name, "toml"),
            Object::File(name) => (name, "file"),
        };
        ensure!(name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()), "invalid hash");
        Ok(self.dir.join(name).with_extension(extension))
    }

    pub fn read(&self, object: &Object) -> Result<Vec<u8>> {
        let path = self.path(object)?;
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(is_intact(object, &bytes), "{} is damaged", path.display());
        Ok(bytes)
    }

    /// Fails unless the store has an object intact, and protects it from being pruned for a while.
    pub fn retain(&self, object: &Object) -> Result<()> {
        match (self.read(object), object) {
            (Err(_), Object::Configuration(name)) => self.write(object, self.get(name)?.configuration.as_bytes()),
            (found, _) => found.and_then(|_| Ok(fs::File::open(self.path(object)?)?.set_modified(SystemTime::now())?)),
        }
    }

    pub fn configuration(&self, bundle: &str) -> Result<String> {
        Ok(String::from_utf8(self.read(&Object::Configuration(bundle.to_owned()))?)?)
    }

    /// Stores an object durably.
    pub fn write(&self, object: &Object, bytes: &[u8]) -> Result<()> {
        ensure!(is_intact(object, bytes), "the contents do not match their hash");
        let path = self.path(object)?;
        // A command and the agent may store the same object. `prune` removes what a crash leaves.
        create_private_dir(&self.dir)
            .and_then(|()| AtomicFile::concurrent(&path).mode(0o600).write(bytes))
            .with_context(|| format!("cannot write to {}", self.dir.display()))
    }

    /// Stores a bundle, and returns its hash.
    pub fn put(&self, bundle: &Bundle) -> Result<String> {
        let bytes = serde_json::to_vec(bundle)?;
        let name = hash(&bytes);
        self.write(&Object::Bundle(name.clone()), &bytes).map(|()| name)
    }

    pub fn get(&self, name: &str) -> Result<Bundle> {
        let bytes = self.read(&Object::Bundle(name.to_owned()))?;
        if let Ok(bundle) = serde_json::from_slice(&bytes) {
            return Ok(bundle);
        }
        // The parser's message could quote a secret.
        let inline: InlineBundle = serde_json::from_slice(&bytes).ok().context("the revision is malformed")?;
        let mut bundle = Bundle::of_configuration(inline.configuration);
        for (path, InlineFile { text, mode }) in inline.files {
            let version =
                FileVersion { sets_permissions: false, ..FileVersion::of(text.as_bytes(), Permissions::of_root(mode)) };
            if self.contents(&version).is_err() {
                self.put_contents(&version, text.as_bytes())?;
            }
            bundle.files.insert(path, FileEntry::managed(0, Some(version)));
        }
        Ok(bundle)
    }

    /// Whether an object includes the contents of a managed file.
    pub fn reveals_files(&self, object: &Object) -> bool {
        let inline = || serde_json::from_slice::<InlineBundle>(&self.read(object).ok()?).ok();
        matches!(object, Object::File(_)) || inline().is_some_and(|bundle| !bundle.files.is_empty())
    }

    pub fn contents(&self, version: &FileVersion) -> Result<Vec<u8>> {
        self.read(&Object::File(version.hash.clone()))
    }

    pub fn put_contents(&self, version: &FileVersion, bytes: &[u8]) -> Result<()> {
        self.write(&Object::File(version.hash.clone()), bytes)
    }

    /// Returns the complete state that results from the revisions of [`parts`].
    pub fn combine(&self, parts: &[Revision]) -> Result<Bundle> {
        let mut combined = Bundle::default();
        for revision in parts {
            let bundle = match self.get(&revision.bundle) {
                Ok(bundle) if revision.plan.is_some() => return Ok(bundle),
                // Earlier versions did not copy old bundles to new members.
                Err(_) if Some(revision) != parts.last() => continue,
                bundle => bundle?,
            };
            let number = revision.number;
            (combined.number, combined.configuration) = (number, bundle.configuration);
            combined
                .files
                .extend(bundle.files.into_iter().map(|(path, entry)| (path, FileEntry { revision: number, ..entry })));
        }
        Ok(combined)
    }

    /// Removes the old objects that none of these bundles needs. An arbiter needs no files.
    pub fn prune<'n>(&self, bundles: impl Iterator<Item = &'n String>, keeps_files: bool) -> Result<()> {
        let mut used = BTreeSet::new();
        for name in bundles {
            used.insert(self.path(&Object::Configuration(name.clone()))?);
            if keeps_files && let Ok(bundle) = self.get(name) {
                used.insert(self.path(&Object::Bundle(name.clone()))?);
                used.extend(bundle.versions().flat_map(|version| self.path(&Object::File(version.hash.clone()))));
            }
        }
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let is_old = entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNUSED_AGE_MAX);
            if is_old && !used.contains(&entry.path()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}

/// Returns the revisions whose bundles make up the last one of a history. A revision without a plan
/// is only complete together with its predecessors.
pub fn parts(history: &[Revision]) -> &[Revision] {
    let partial = history.iter().rev().take_while(|revision| revision.plan.is_none()).count();
    &history[history.len().saturating_sub(partial.max(1))..]
}

fn is_intact(object: &Object, bytes: &[u8]) -> bool {
    match object {
        Object::Bundle(name) | Object::File(name) => hash(bytes) == *name,
        Object::Configuration(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn put_inline(store: &Store, path: &str, text: &str) -> String {
        let json = format!(r#"{{"configuration":"{text}","files":{{"{path}":{{"text":"{text}","mode":384}}}}}}"#);
        let name = hash(json.as_bytes());
        store.write(&Object::Bundle(name.clone()), json.as_bytes()).unwrap();
        name
    }

    #[test]
    fn a_bundle_is_private_and_is_read_only_if_it_matches_its_hash() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(dir.path());
        let name = store.put(&Bundle::default()).unwrap();
        assert_eq!(fs::metadata(store.dir.join(&name)).unwrap().mode() & 0o077, 0);
        fs::write(store.dir.join(&name), "{}").unwrap();
        assert!(store.get(&name).err().unwrap().to_string().contains("damaged"));
        assert!(store.get("../incarnation").err().unwrap().to_string().contains("invalid"));
    }

    #[test]
    fn the_bundles_of_protocol_5_add_up_to_a_complete_state() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(dir.path());
        let history = [(1, "/a", "one"), (2, "/b", "two"), (3, "/a", "three")].map(|(number, path, text)| Revision {
            number,
            bundle: put_inline(&store, path, text),
            ..Revision::default()
        });
        let combined = store.combine(parts(&history)).unwrap();
        let contents: Vec<_> = combined.versions().map(|version| store.contents(version).unwrap()).collect();
        assert_eq!(contents, [&b"three"[..], b"two"]);
        assert!(store.reveals_files(&Object::Bundle(history[0].bundle.clone())));
        assert!(!store.reveals_files(&Object::Bundle(store.put(&combined).unwrap())));
    }

    #[test]
    fn only_old_and_unused_objects_are_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(dir.path());
        let bundle = |text| store.get(&put_inline(&store, "/a", text)).unwrap();
        let (used, unused) = (bundle("used"), bundle("unused"));
        let name = store.put(&used).unwrap();
        for entry in fs::read_dir(&store.dir).unwrap() {
            fs::File::open(entry.unwrap().path()).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        let new = bundle("new");
        store.prune([&name].into_iter(), true).unwrap();
        let is_kept = |bundle: Bundle| bundle.versions().all(|version| store.contents(version).is_ok());
        assert_eq!([used, unused, new].map(is_kept), [true, false, true]);
    }
}
