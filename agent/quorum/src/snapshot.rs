//! The snapshot file, which stores the state as of one entry so that the log can be purged. It is
//! replaced atomically by a rename.
//!
//! ```text
//! magic [u8; 7] | version u8 | crc32c u32 | metadata length u32 | metadata JSON | state JSON
//! ```

use baton_host::{files::AtomicFile, lock};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use super::types::{Snapshot, SnapshotMeta};

const MAGIC: &[u8; 7] = b"BTNSNAP";
/// The format version, which is the digit after the magic bytes.
///
/// An agent that knows only version 1 would ignore the fields that version 2 adds and make wrong
/// decisions, so it must reject such a file.
pub type Version = u8;
/// The format that all versions of the agent can read.
pub const VERSION_1: Version = b'1';
/// The format for a state whose voters or lease duration have changed since the cluster was formed.
pub const VERSION_2: Version = b'2';
const HEADER_BYTES: usize = 16;

/// An error from reading or writing the snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("cannot read or write the snapshot at {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The file is only ever replaced atomically, so corruption indicates a disk fault.
    #[error(
        "the snapshot {} is corrupt, and the Raft log cannot be used without it. To rejoin, stop the \
                 agent, move the data directory away, check the disk, and add this machine again with a new \
                 member ID", path.display()
    )]
    Corrupt { path: PathBuf },
    /// The file is intact, but this version cannot decode its state.
    #[error("cannot decode the snapshot in {}; start the agent version that wrote it", path.display())]
    Unreadable {
        /// The data directory.
        path: PathBuf,
        source: serde_json::Error,
    },
}

/// The newest snapshot, in memory and on disk.
#[derive(Clone)]
pub(super) struct SnapshotFile {
    path: PathBuf,
    current: Arc<Mutex<Option<StoredSnapshot>>>,
    /// Held while the file is replaced, because one snapshot may be built while another is
    /// installed.
    writing: Arc<Mutex<()>>,
}

#[derive(Clone)]
struct StoredSnapshot {
    meta: SnapshotMeta,
    version: Version,
    data: Arc<Vec<u8>>,
}

impl SnapshotFile {
    /// Reads the snapshot in `dir`, if there is one.
    pub fn open(dir: &Path) -> Result<Self, SnapshotError> {
        let path = dir.join("snapshot");
        let current = match fs::read(&path) {
            Ok(bytes) => Some(decode(&bytes).ok_or_else(|| SnapshotError::Corrupt { path: path.clone() })?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(SnapshotError::Io { path, source }),
        };
        Ok(Self { path, current: Arc::new(Mutex::new(current)), writing: Arc::default() })
    }

    /// The newest snapshot.
    pub fn current(&self) -> Option<Snapshot> {
        let current = lock(&self.current);
        current.as_ref().map(|stored| Snapshot {
            meta: stored.meta.clone(),
            snapshot: Box::new(io::Cursor::new(stored.data.to_vec())),
        })
    }

    /// Durably stores a snapshot, unless the current one is newer. `version` is the format of
    /// `data`. Blocks on the disk.
    pub fn store(&self, meta: SnapshotMeta, version: Version, data: Vec<u8>) -> Result<(), SnapshotError> {
        let _writing = lock(&self.writing);
        {
            let current = lock(&self.current);
            let covers = |stored: &StoredSnapshot| stored.meta.last_log_id > meta.last_log_id || stored.meta == meta;
            if current.as_ref().is_some_and(covers) {
                return Ok(());
            }
        }
        let stored = StoredSnapshot { meta, version, data: Arc::new(data) };
        encode(&stored)
            .and_then(|bytes| AtomicFile::durable(&self.path).write(bytes))
            .map_err(|source| SnapshotError::Io { path: self.path.clone(), source })?;
        *lock(&self.current) = Some(stored);
        Ok(())
    }
}

fn encode(stored: &StoredSnapshot) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; HEADER_BYTES];
    serde_json::to_writer(&mut bytes, &stored.meta)?;
    let length = u32::try_from(bytes.len() - HEADER_BYTES).map_err(io::Error::other)?;
    bytes.extend_from_slice(&stored.data);
    bytes[..7].copy_from_slice(MAGIC);
    bytes[7] = stored.version;
    bytes[12..16].copy_from_slice(&length.to_le_bytes());
    let checksum = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Option<StoredSnapshot> {
    let header = bytes.get(..HEADER_BYTES)?;
    let checksum = u32::from_le_bytes(header[8..12].try_into().ok()?);
    let version = header[7];
    if &header[..7] != MAGIC || !(VERSION_1..=VERSION_2).contains(&version) || crc32c::crc32c(&bytes[12..]) != checksum
    {
        return None;
    }
    let length = usize::try_from(u32::from_le_bytes(header[12..16].try_into().ok()?)).ok()?;
    let (meta, data) = bytes[HEADER_BYTES..].split_at_checked(length)?;
    Some(StoredSnapshot { meta: serde_json::from_slice(meta).ok()?, version, data: Arc::new(data.to_vec()) })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("snapshot", |bytes| {
    let mut bytes = bytes.to_vec();
    if let Some(rest) = bytes.get(12..) {
        let checksum = crc32c::crc32c(rest);
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    }
    if let Some(stored) = decode(&bytes) {
        drop(serde_json::from_slice::<baton_protocol::state::State>(&stored.data));
    }
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::LogId;

    fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(LogId { index, ..LogId::default() });
        SnapshotMeta { last_log_id, snapshot_id: index.to_string(), ..SnapshotMeta::default() }
    }

    #[test]
    fn the_newest_snapshot_survives_a_restart_and_an_older_one_does_not_replace_it() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let snapshots = SnapshotFile::open(dir.path()).expect("opens");
        assert!(snapshots.current().is_none());
        snapshots.store(meta(7), VERSION_1, b"seven".to_vec()).expect("stored");
        snapshots.store(meta(3), VERSION_1, b"three".to_vec()).expect("no-op");
        let current = SnapshotFile::open(dir.path()).expect("opens").current().expect("present");
        assert_eq!((current.meta, current.snapshot.into_inner()), (meta(7), b"seven".to_vec()));
    }

    #[test]
    fn format_version_is_stored_after_the_magic() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let snapshots = SnapshotFile::open(dir.path()).expect("opens");
        for (index, version, magic) in [(1, VERSION_1, b"BTNSNAP1"), (2, VERSION_2, b"BTNSNAP2")] {
            snapshots.store(meta(index), version, b"state".to_vec()).expect("stored");
            assert!(fs::read(dir.path().join("snapshot")).expect("read").starts_with(magic));
            assert_eq!(SnapshotFile::open(dir.path()).expect("opens").current().expect("present").meta, meta(index));
        }
    }

    #[test]
    fn any_flipped_bit_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        SnapshotFile::open(dir.path()).expect("opens").store(meta(7), VERSION_1, b"seven".to_vec()).expect("stored");
        let path = dir.path().join("snapshot");
        let intact = fs::read(&path).expect("read");
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bytes).expect("written");
            assert!(matches!(SnapshotFile::open(dir.path()), Err(SnapshotError::Corrupt { .. })), "bit {bit}");
        }
    }
}
