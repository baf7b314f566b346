//! The digest with which members detect that their configurations differ.

pub(crate) mod sections;

use blake2::{Blake2b, Digest, digest::consts::U8};

use crate::model::ClusterConfig;

/// Hashes everything that must be equal on all members.
///
/// The input is the validated model, with voters sorted by ID and groups by name, so comments,
/// order and layout have no effect.
pub(crate) fn digest(shared: &ClusterConfig) -> Result<u64, serde_json::Error> {
    let mut hash = Blake2b::<U8>::new();
    hash.update(b"baton configuration 1\0");
    hash.update(serde_json::to_vec(shared)?);
    Ok(u64::from_le_bytes(hash.finalize().into()))
}

/// Returns a short, nonzero hash of the cluster name.
pub(crate) fn name_hash(name: &str) -> u32 {
    let mut hash = Blake2b::<U8>::new();
    hash.update(b"baton cluster name 1\0");
    hash.update(name.as_bytes());
    let whole = u64::from_le_bytes(hash.finalize().into());
    u32::try_from(whole & 0xffff_ffff).unwrap_or(1).max(1)
}
