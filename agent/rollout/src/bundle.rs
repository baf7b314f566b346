//! The files of a revision, and the directory in which each member keeps them by hash.

use std::{
    collections::BTreeMap,
    fs,
    io::Read as _,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use blake2::{Blake2s256, Digest as _};
use serde::{Deserialize, Serialize};

use baton_cluster::entry::Revision;
use baton_host::files::{AtomicFile, create_private_dir};

/// The maximum size of an encoded bundle.
pub const BYTES_MAX: usize = 16 << 20;
const FILE_BYTES_MAX: u64 = 4 << 20;
/// How long a bundle that belongs to no revision is kept, for a command that waits at its prompt.
const UNUSED_AGE_MAX: Duration = Duration::from_secs(3_600);

/// The contents may be secret, so this type does not implement `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The configuration without `[this]`.
    pub configuration: String,
    /// Other files, by their absolute path on the members.
    pub files: BTreeMap<PathBuf, CarriedFile>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CarriedFile {
    pub text: String,
    /// The permissions with which the file is created. An existing file keeps its own.
    pub mode: u32,
}

impl CarriedFile {
    pub fn read(path: &Path) -> Result<Self> {
        let read = || {
            let metadata = fs::metadata(path)?;
            ensure!(metadata.is_file(), "it is not a regular file");
            let mut bytes = Vec::new();
            fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
            ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "it is larger than 4 MiB; copy it with another tool");
            let text = String::from_utf8(bytes).ok().context("it is not UTF-8 text; copy it with another tool")?;
            Ok(Self { text, mode: metadata.mode() & 0o777 })
        };
        read().with_context(|| format!("cannot carry {}", path.display()))
    }
}

/// Returns the name of an encoded bundle.
pub fn hash(encoded: &str) -> String {
    format!("{:x}", Blake2s256::digest(encoded))
}

/// The bundles of one member. Only root can read them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Store {
    dir: PathBuf,
}

impl Store {
    pub fn in_data_dir(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("revisions") }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Stores a bundle durably, and returns its hash.
    pub fn put(&self, bundle: &Bundle) -> Result<String> {
        self.put_encoded(&serde_json::to_string(bundle)?)
    }

    pub fn put_encoded(&self, encoded: &str) -> Result<String> {
        ensure!(encoded.len() <= BYTES_MAX, "the files are larger than 16 MiB together; carry fewer at a time");
        let name = hash(encoded);
        // A command and the agent may store the same bundle. `prune` removes what a crash leaves.
        create_private_dir(&self.dir)
            .and_then(|()| AtomicFile::concurrent(&self.dir.join(&name)).mode(0o600).write(encoded))
            .with_context(|| format!("cannot write to {}", self.dir.display()))?;
        Ok(name)
    }

    pub fn get(&self, name: &str) -> Result<Bundle> {
        // The parser's message could quote a secret.
        serde_json::from_str(&self.get_encoded(name)?).ok().context("the files of the revision are malformed")
    }

    pub fn get_encoded(&self, name: &str) -> Result<String> {
        ensure!(name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()), "invalid bundle name");
        let path = self.dir.join(name);
        let encoded = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(hash(&encoded) == name, "{} is damaged", path.display());
        Ok(encoded)
    }

    /// Removes old bundles that none of these revisions refers to. Errors are ignored.
    pub fn prune(&self, history: &[Revision]) {
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_used = history.iter().any(|it| it.bundle == name || it.previous.as_ref() == Some(&name));
            let age = entry.metadata().and_then(|it| it.modified()).ok().and_then(|time| time.elapsed().ok());
            if !is_used && age.is_some_and(|age| age > UNUSED_AGE_MAX) {
                drop(fs::remove_file(entry.path()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn bundle(text: &str) -> Bundle {
        Bundle { configuration: text.to_owned(), ..Bundle::default() }
    }

    #[test]
    fn a_bundle_is_private_and_is_read_only_if_it_matches_its_hash() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(dir.path());
        let name = store.put(&bundle("a")).unwrap();
        assert!(store.get(&name).unwrap() == bundle("a"));
        assert_eq!(fs::metadata(store.dir.join(&name)).unwrap().mode() & 0o077, 0);
        fs::write(store.dir.join(&name), "{}").unwrap();
        assert!(store.get_encoded(&name).unwrap_err().to_string().contains("damaged"));
        assert!(store.get_encoded("../incarnation").unwrap_err().to_string().contains("invalid"));
    }

    #[test]
    fn only_old_and_unused_bundles_are_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::in_data_dir(dir.path());
        let names = ["used", "previous", "unused", "new"].map(|text| store.put(&bundle(text)).unwrap());
        for name in &names[..3] {
            fs::File::open(store.dir.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        store.prune(&[Revision { bundle: names[0].clone(), previous: Some(names[1].clone()), ..Revision::default() }]);
        assert_eq!(names.map(|name| store.get(&name).is_ok()), [true, true, false, true]);
    }

    #[test]
    fn binary_huge_and_special_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("binary"), [0xff]).unwrap();
        fs::File::create(dir.path().join("huge")).unwrap().set_len(1 << 40).unwrap();
        for (name, cause) in [("binary", "UTF-8"), ("huge", "4 MiB"), ("/dev/zero", "regular"), ("none", "No such")] {
            let error = format!("{:#}", CarriedFile::read(&dir.path().join(name)).err().unwrap());
            assert!(error.contains(cause) && error.contains(name), "{error}");
        }
    }
}
