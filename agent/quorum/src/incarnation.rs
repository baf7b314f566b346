//! The incarnation file, a counter on disk that increases at each start of the agent.

use std::{
    fs, io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use crate::disk::is_disk_full;
use baton_host::files::{AtomicFile, create_private_dir};
use baton_types::ids::Incarnation;

/// Heartbeats carry the incarnation in 24 bits.
pub const INCARNATION_MAX: Incarnation = (1 << 24) - 1;

/// An error from advancing the incarnation.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    #[error("cannot read or write the incarnation file {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("the incarnation file {} is corrupt; empty the data directory and run `baton member replace` on \
             another member", path.display())]
    Corrupt { path: PathBuf },
    /// An earlier start marked the data directory as a stale copy.
    #[error(
        "{} contains \"{text}\"; empty the data directory and run `baton member replace` on another member \
                 (see docs/operations/replace-a-failed-node.md)",
        path.display()
    )]
    Stale { path: PathBuf, text: String },
    #[error(
        "this member has reached the limit of {INCARNATION_MAX} starts; remove it from the cluster, and \
             add it with an unused member ID"
    )]
    Exhausted,
}

/// The prefix of the file in a data directory that is a stale copy.
const STALE_MARKER: &str = "outlived";

/// Durably increments the incarnation in `dir` and returns it, starting at 1. Creates `dir` if it
/// is missing.
pub fn advance(dir: &Path) -> Result<Incarnation, IncarnationError> {
    let path = dir.join("incarnation");
    let io = |source| IncarnationError::Io { path: path.clone(), source };
    create_private_dir(dir).map_err(io)?;
    let last: Incarnation = match fs::read_to_string(&path) {
        Ok(text) => match text.trim().parse() {
            Ok(last) => last,
            Err(_) if text.starts_with(STALE_MARKER) => {
                return Err(IncarnationError::Stale { path, text: text.trim().to_owned() });
            }
            Err(_) => return Err(IncarnationError::Corrupt { path }),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(io(error)),
    };
    if last >= INCARNATION_MAX {
        return Err(IncarnationError::Exhausted);
    }
    let next = last + 1;
    let text = format!("{next}\n");
    match AtomicFile::durable(&path).write(&text) {
        Err(error) if last > 0 && is_disk_full(&error) => overwrite(&path, &text),
        written => written,
    }
    .map_err(io)?;
    Ok(next)
}

/// Replaces the number without allocating a block. A disk writes one sector whole or not at all. The
/// number grows by at most one digit, so it is complete even if a power loss keeps the old length.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

/// Resets the counter after a start was refused because the directory is empty and the peers know
/// this voter.
///
/// Without the reset, the original directory would appear older than the empty one once it is
/// restored.
pub fn reset(dir: &Path, own: Incarnation) -> io::Result<()> {
    let path = dir.join("incarnation");
    if is_newest(&path, own) { fs::remove_file(path) } else { Ok(()) }
}

/// Makes the next incarnation greater than `known`, the newest one that the peers know.
pub fn skip_past(dir: &Path, known: Incarnation) -> io::Result<()> {
    let path = dir.join("incarnation");
    let stored = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    AtomicFile::durable(&path).write(format!("{}\n", known.max(stored)))
}

/// Makes the next incarnation greater than any that a peer can know from a data directory that was lost.
pub(crate) fn skip_past_lost_counter(dir: &Path) -> io::Result<()> {
    // No member starts more often than this on average, and the count stays in range for centuries.
    const SECONDS_PER_START: u64 = 900;
    const LEAST: Incarnation = 1 << 20;
    let by_clock = baton_host::clock::unix_time().as_unix_seconds() / SECONDS_PER_START;
    skip_past(dir, by_clock.clamp(LEAST, INCARNATION_MAX / 2))
}

/// Marks the directory as a stale copy after a refused start, so that repeated starts cannot count
/// up to a valid incarnation.
pub fn mark_stale(dir: &Path, own: Incarnation) -> io::Result<()> {
    let path = dir.join("incarnation");
    if !is_newest(&path, own) {
        return Ok(());
    }
    let text = format!("{STALE_MARKER}: incarnation {own} was an old copy, or another machine uses this member ID\n");
    AtomicFile::durable(&path).write(text)
}

/// Returns whether no later start has advanced the file. An agent that has been replaced also
/// learns of a newer incarnation, and must not change the file.
fn is_newest(path: &Path, own: Incarnation) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.trim().parse() == Ok(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advance_increments_and_rejects_invalid_files() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let data = dir.path().join("data");
        assert_eq!(advance(&data).expect("first"), 1);
        assert_eq!(advance(&data).expect("second"), 2);
        fs::write(data.join("incarnation"), "many").expect("written");
        assert!(matches!(advance(&data), Err(IncarnationError::Corrupt { .. })));
        fs::write(data.join("incarnation"), INCARNATION_MAX.to_string()).expect("written");
        assert!(matches!(advance(&data), Err(IncarnationError::Exhausted)));
    }

    #[test]
    fn reset_restarts_the_count_and_a_stale_dir_is_rejected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let data = dir.path();
        assert_eq!(advance(data).expect("first"), 1);
        reset(data, 1).expect("removed");
        assert_eq!(advance(data).expect("first again"), 1);
        assert_eq!(advance(data).expect("second"), 2);
        // The first agent exits only now, after the second has started.
        reset(data, 1).expect("no-op");
        mark_stale(data, 1).expect("no-op");
        assert_eq!(advance(data).expect("third"), 3);
        mark_stale(data, 3).expect("written");
        assert!(matches!(advance(data), Err(IncarnationError::Stale { .. })));
    }
}
