//! Generates and reads the cluster key, and derives one key per purpose from it.
//!
//! The key file has a header line and a line of 64 hexadecimal digits, and must be accessible only
//! to its owner. During a key rotation, a third line holds `next` or `old` and a second key, which
//! is also accepted.

use std::{
    fmt, fs,
    io::{self, Read},
    iter,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use blake2::{
    Blake2bMac,
    digest::{FixedOutput, Update, consts::U32},
};
use rand::{TryRng, rngs::SysRng};
use thiserror::Error;

use crate::parse::{encoding, pasted};
use baton_host::files::AtomicFile;

/// The first line of a key file.
const HEADER: &str = "baton cluster key 1";
const KEY_BYTES: usize = 32;
const FILE_BYTES_MAX: u64 = 1024;

/// An error while reading or writing a key file.
#[derive(Debug, Error)]
pub enum KeyError {
    #[error("cannot read the key file {path}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error(
        "the key file {path} is accessible to other users (mode {mode:04o}); run `chmod 600 {path}`, and rotate the \
         key if they may have read it"
    )]
    OpenToOthers { path: PathBuf, mode: u32 },
    #[error("the key file {path} is owned by user {uid}; run `chown root {path}`")]
    WrongOwner { path: PathBuf, uid: u32 },
    #[error(
        "invalid key file {path}: {what}; copy the key from another member, or for a new cluster run `baton key generate \
         {path}` and copy the file to every member"
    )]
    Format { path: PathBuf, what: String },
    #[error("cannot write the key file {path}")]
    Unwritable { path: PathBuf, source: io::Error },
    #[error(
        "{path} already exists and was not overwritten; members with different keys cannot form a cluster, so remove \
         the file first only if you intend to replace the key"
    )]
    Exists { path: PathBuf },
    #[error("cannot get random bytes from the kernel: {0}")]
    Random(String),
}

/// The cluster key. Its `Debug` output hides the key material.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey {
    key: [u8; KEY_BYTES],
    /// The second key that is accepted during a rotation.
    other: Option<(OtherKeyRole, [u8; KEY_BYTES])>,
}

/// The role of the second key during a rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherKeyRole {
    /// The key that will replace the current one.
    Next,
    /// The key that has been replaced.
    Old,
}

impl OtherKeyRole {
    /// Returns the label that precedes the key in the file.
    const fn as_str(self) -> &'static str {
        match self {
            Self::Next => "next",
            Self::Old => "old",
        }
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(…)")
    }
}

impl ClusterKey {
    /// Creates a key without a file, for tests and benchmarks.
    pub const fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self { key: bytes, other: None }
    }

    /// Returns the second key, with which peers may sign during a rotation.
    pub fn other(&self) -> Option<Self> {
        self.other.map(|(_, key)| Self::from_bytes(key))
    }

    /// Returns the role of the second key, or `None` if no rotation is in progress.
    pub fn other_role(&self) -> Option<OtherKeyRole> {
        self.other.map(|(role, _)| role)
    }

    /// Returns this key with `next` accepted as well. This is the first step of a rotation.
    pub fn with_next(&self, next: &Self) -> Self {
        Self { key: self.key, other: Some((OtherKeyRole::Next, next.key)) }
    }

    /// Returns the next key with this key still accepted, or `None` if there is no next key.
    pub fn rotated(&self) -> Option<Self> {
        let (OtherKeyRole::Next, next) = self.other? else { return None };
        Some(Self { key: next, other: Some((OtherKeyRole::Old, self.key)) })
    }

    /// Returns this key without the second key. This is the last step of a rotation.
    pub fn without_other(&self) -> Self {
        Self::from_bytes(self.key)
    }

    /// Returns fingerprints of this key and of the second key, which identify the keys without
    /// revealing them.
    pub fn fingerprints(&self, cluster: &str) -> Vec<u32> {
        let of = |key: &Self| {
            let [a, b, c, d, ..] = key.derive(b"baton key name 1", cluster);
            u32::from_be_bytes([a, b, c, d])
        };
        iter::once(of(self)).chain(self.other().as_ref().map(of)).collect()
    }

    /// Reads a key file, and checks that no other user can access it.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let unreadable = |source| KeyError::Unreadable { path: path.to_owned(), source };
        let format = |what: &str| KeyError::Format { path: path.to_owned(), what: what.to_owned() };
        // O_NONBLOCK keeps the call from hanging if the path is a FIFO.
        let file = fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).map_err(unreadable)?;
        let meta = file.metadata().map_err(unreadable)?;
        if !meta.is_file() {
            return Err(format("it is not a regular file"));
        }
        let mode = meta.permissions().mode() & 0o7777;
        if mode & 0o077 != 0 {
            return Err(KeyError::OpenToOthers { path: path.to_owned(), mode });
        }
        let uid = meta.uid();
        if uid != 0 && uid != rustix::process::geteuid().as_raw() {
            return Err(KeyError::WrongOwner { path: path.to_owned(), uid });
        }
        let mut text = Vec::new();
        file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text).map_err(unreadable)?;
        parse(&text).map_err(|what| format(&what))
    }

    pub fn random() -> Result<Self, KeyError> {
        let mut key = [0; KEY_BYTES];
        SysRng.try_fill_bytes(&mut key).map_err(|e| KeyError::Random(e.to_string()))?;
        Ok(Self::from_bytes(key))
    }

    /// Returns the contents of the key file. The caller must keep the result secret.
    pub fn to_text(&self) -> String {
        let hex = |key: &[u8; KEY_BYTES]| key.iter().map(|b| format!("{b:02x}")).collect::<String>() + "\n";
        let other =
            self.other.as_ref().map(|(role, key)| format!("{} {}", role.as_str(), hex(key))).unwrap_or_default();
        format!("{HEADER}\n{}{other}", hex(&self.key))
    }

    /// Parses the contents of a key file. The error describes what is invalid.
    pub fn from_text(text: &str) -> Result<Self, String> {
        parse(text.as_bytes())
    }

    /// Writes a new random key with mode 0600. Fails if the file exists.
    pub fn generate(path: &Path) -> Result<Self, KeyError> {
        let key = Self::random()?;
        match AtomicFile::durable(path).mode(0o600).create_new().write(key.to_text()) {
            Ok(()) => Ok(key),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                Err(KeyError::Exists { path: path.to_owned() })
            }
            Err(source) => Err(KeyError::Unwritable { path: path.to_owned(), source }),
        }
    }

    /// Atomically replaces the key in an existing file with this key.
    pub fn replace(&self, path: &Path) -> Result<(), KeyError> {
        let unwritable = |source| KeyError::Unwritable { path: path.to_owned(), source };
        // Resolve symbolic links, so that the target is replaced and not the link.
        let path = &fs::canonicalize(path).map_err(unwritable)?;
        AtomicFile::durable(path).mode(0o600).write(self.to_text()).map_err(unwritable)
    }

    /// Derives the SipHash-2-4 key that signs the heartbeats of a cluster.
    pub fn heartbeat_key(&self, cluster: &str) -> [u64; 2] {
        let bytes = self.derive(b"baton beat 1", cluster);
        let mut words = [0u64; 2];
        for (word, chunk) in words.iter_mut().zip(bytes.as_chunks().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        words
    }

    /// Derives the pre-shared key of a cluster's RPC channels (Noise NNpsk0).
    pub fn channel_psk(&self, cluster: &str) -> [u8; 32] {
        self.derive(b"baton channel 1", cluster)
    }

    /// Derives the encryption key from a file that serves as the admin key.
    pub fn admin_key(&self, cluster: &str) -> [u8; 32] {
        self.derive(b"baton admin 1", cluster)
    }

    /// Derives a key using keyed BLAKE2b with `purpose` as the personalization, so that no two
    /// purposes and no two clusters share a key.
    fn derive(&self, purpose: &[u8], cluster: &str) -> [u8; 32] {
        // This fails only if the key or the purpose is too long, and both have a short, fixed
        // length.
        match Blake2bMac::<U32>::new_with_salt_and_personal(Some(&self.key), &[], purpose) {
            Ok(mut mac) => {
                mac.update(cluster.as_bytes());
                mac.finalize_fixed().into()
            }
            Err(_) => unreachable!("a key of 32 bytes and a purpose of at most 16 always fit"),
        }
    }
}

fn parse(text: &[u8]) -> Result<ClusterKey, String> {
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("it is longer than {FILE_BYTES_MAX} bytes"));
    }
    if let Some(encoding) = encoding::detect_wide_encoding(text) {
        return Err(format!("it is encoded as {encoding}, not ASCII"));
    }
    let text = std::str::from_utf8(text).map_err(|_not_text| "it is not text".to_owned())?;
    parse_lines(text).map_err(|problem| match text.chars().find_map(pasted::describe) {
        Some(character) => format!("it contains {character}, and {problem}"),
        None => problem,
    })
}

fn parse_lines(text: &str) -> Result<ClusterKey, String> {
    let mut lines = text.lines();
    let header = lines.next().unwrap_or_default().trim();
    if header.is_empty() {
        return Err("its first line is empty".into());
    }
    if header != HEADER {
        return Err(format!("its first line is not \"{HEADER}\""));
    }
    let key = parse_hex_key(lines.next().unwrap_or_default(), "second")?;
    let other = match lines.next() {
        Some(line) if !line.trim().is_empty() => Some(other(line)?),
        _ => None,
    };
    if lines.any(|l| !l.trim().is_empty()) {
        return Err("it has more than three lines".into());
    }
    if other.is_some_and(|(_, other)| other == key) {
        return Err("its two keys are the same".into());
    }
    Ok(ClusterKey { key, other })
}

fn other(line: &str) -> Result<(OtherKeyRole, [u8; KEY_BYTES]), String> {
    let (word, hex) = line.trim().split_once(' ').unwrap_or_default();
    let role = [OtherKeyRole::Next, OtherKeyRole::Old].into_iter().find(|role| role.as_str() == word);
    let role = role.ok_or("its third line begins with neither \"next\" nor \"old\"")?;
    Ok((role, parse_hex_key(hex, "third")?))
}

fn parse_hex_key(line: &str, which: &str) -> Result<[u8; KEY_BYTES], String> {
    let hex = line.trim().as_bytes();
    if hex.len() != 2 * KEY_BYTES {
        return Err(format!("its {which} line has {} characters, not {}", hex.len(), 2 * KEY_BYTES));
    }
    let mut key = [0; KEY_BYTES];
    for (byte, &[high, low]) in key.iter_mut().zip(hex.as_chunks().0) {
        let digit = |c: u8| char::from(c).to_digit(16).and_then(|d| u8::try_from(d).ok());
        match (digit(high), digit(low)) {
            (Some(high), Some(low)) => *byte = high << 4 | low,
            _ => return Err(format!("its {which} line is not hexadecimal")),
        }
    }
    if key == [0; KEY_BYTES] {
        return Err("the key is all zeros".into());
    }
    Ok(key)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("key", |bytes| drop(parse(bytes)));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_generated_key_reads_back_and_is_private() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let key = ClusterKey::generate(&path).unwrap();
        assert_eq!(ClusterKey::read(&path).unwrap(), key);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
        assert!(matches!(ClusterKey::generate(&path), Err(KeyError::Exists { .. })));
        assert_eq!(ClusterKey::read(&path).unwrap(), key, "the refused second keygen changed nothing");
    }

    #[test]
    fn derived_keys_differ_by_purpose_and_cluster() {
        let key = ClusterKey::from_bytes([7; 32]);
        assert_ne!(key.channel_psk("a"), key.channel_psk("b"));
        assert_ne!(key.heartbeat_key("a"), key.heartbeat_key("b"));
        let psk = key.channel_psk("a");
        assert_ne!(key.heartbeat_key("a")[0].to_le_bytes(), psk[..8]);
        assert_ne!(key.channel_psk("a"), ClusterKey::from_bytes([8; 32]).channel_psk("a"));
        assert_eq!(key.channel_psk("a"), key.clone().channel_psk("a"));
    }

    #[test]
    fn a_key_changes_in_three_steps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let old = ClusterKey::generate(&path).unwrap();
        let next = ClusterKey::random().unwrap();
        let both = old.with_next(&next);
        let turned = both.rotated().unwrap();
        for (key, role) in
            [(&both, Some(OtherKeyRole::Next)), (&turned, Some(OtherKeyRole::Old)), (&turned.without_other(), None)]
        {
            key.replace(&path).unwrap();
            assert_eq!(ClusterKey::read(&path).unwrap(), *key);
            assert_eq!(key.other_role(), role);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, 0o600);
        }
        assert_eq!(turned.without_other(), next);
        assert!(turned.rotated().is_none() && old.rotated().is_none(), "a rotation needs a next key");
        let (a, b) = (old.fingerprints("c")[0], next.fingerprints("c")[0]);
        assert_eq!(both.fingerprints("c"), [a, b]);
        assert_eq!(turned.fingerprints("c"), [b, a]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
    }

    #[test]
    fn every_malformed_file_is_refused_with_its_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let hex = "ab".repeat(32);
        for (text, reason) in [
            (String::new(), "first line"),
            (hex.clone(), "first line"),
            (format!("\n{HEADER}\n{hex}\n"), "first line is empty"),
            (format!("\u{feff}{HEADER}\n{hex}\n"), "byte order mark"),
            (format!("{HEADER}\n{hex}\u{200b}\n"), "zero-width space"),
            ("b\0a\0".to_owned(), "UTF-16"),
            (format!("{HEADER}\n"), "0 characters"),
            (format!("{HEADER}\n{}\n", &hex[2..]), "62 characters"),
            (format!("{HEADER}\n{}\n", "zz".repeat(32)), "not hexadecimal"),
            (format!("{HEADER}\n{}\n", "00".repeat(32)), "all zeros"),
            (format!("{HEADER}\n{hex}\nmore\n"), "neither"),
            (format!("{HEADER}\n{hex}\nnext {}\n", &hex[2..]), "third line has 62"),
            (format!("{HEADER}\n{hex}\nold {hex}\n"), "the same"),
            (format!("{HEADER}\n{hex}\nold {}\nmore\n", "cd".repeat(32)), "more than three lines"),
            (format!("{HEADER}\n{hex}\n{}", " ".repeat(2000)), "longer than"),
        ] {
            fs::write(&path, &text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            let error = ClusterKey::read(&path).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(matches!(ClusterKey::read(&path), Err(KeyError::OpenToOthers { mode: 0o640, .. })));
        assert!(matches!(ClusterKey::read(dir.path()), Err(KeyError::Format { .. })));
        assert!(matches!(ClusterKey::read(&dir.path().join("none")), Err(KeyError::Unreadable { .. })));
    }
}
