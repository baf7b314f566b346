//! The incarnation: a number on disk that grows at each start of the agent.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use baton_cluster::ids::Incarnation;
use baton_host::files::{make_private, write_atomic};

/// Heartbeats carry the incarnation in 24 bits.
pub const INCARNATION_MAX: Incarnation = (1 << 24) - 1;

/// Why the incarnation could not be grown.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    /// The file could not be read or written.
    #[error("cannot read or write the incarnation file {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The file holds something else.
    #[error("the incarnation file {} is corrupt; add this machine again with a new member ID and an empty data \
             directory", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// It was found out that it is no folder to start from.
    #[error(
        "{} contains \"{text}\"; add this machine again with a new member ID and an empty data directory \
                 (see docs/operations/replace-a-failed-node.md)",
        path.display()
    )]
    Outlived {
        /// The file.
        path: PathBuf,
        /// What it holds.
        text: String,
    },
    /// Too many starts.
    #[error(
        "this member has reached the limit of {INCARNATION_MAX} starts; add this machine again with a new \
             member ID"
    )]
    Exhausted,
}

/// What the file begins with in a folder that is an old copy.
const OUTLIVED: &str = "outlived";

/// Grows the incarnation kept in `folder` (made when missing), durably, and returns it: 1 at the first start.
pub fn advance(folder: &Path) -> Result<Incarnation, IncarnationError> {
    let path = folder.join("incarnation");
    let io = |source| IncarnationError::Io { path: path.clone(), source };
    make_private(folder).map_err(io)?;
    let last: Incarnation = match fs::read_to_string(&path) {
        Ok(text) => match text.trim().parse() {
            Ok(last) => last,
            Err(_) if text.starts_with(OUTLIVED) => {
                return Err(IncarnationError::Outlived { path, text: text.trim().to_owned() });
            }
            Err(_) => return Err(IncarnationError::Damaged { path }),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
        Err(error) => return Err(io(error)),
    };
    if last >= INCARNATION_MAX {
        return Err(IncarnationError::Exhausted);
    }
    let next = last + 1;
    write_atomic(&path, format!("{next}\n").as_bytes()).map_err(io)?;
    Ok(next)
}

/// After a start that was refused because the folder is empty and the others know this voter: the next one counts from 1 again. Otherwise
/// the very folder, once it is brought back, would seem to be older than the empty one.
///
/// # Errors
/// The file system's.
pub fn forget(folder: &Path, own: Incarnation) -> io::Result<()> {
    let path = folder.join("incarnation");
    if is_newest(&path, own) { fs::remove_file(path) } else { Ok(()) }
}

/// The next start is later than any that the others know.
///
/// # Errors
/// The file system's.
pub fn resume(folder: &Path, known: Incarnation) -> io::Result<()> {
    let path = folder.join("incarnation");
    let here = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    write_atomic(&path, format!("{}\n", known.max(here)).as_bytes())
}

/// After a start that was refused because the folder is an old copy: no later one may pass for the newest by being counted up.
///
/// # Errors
/// The file system's.
pub fn condemn(folder: &Path, own: Incarnation) -> io::Result<()> {
    let path = folder.join("incarnation");
    if !is_newest(&path, own) {
        return Ok(());
    }
    let text = format!("{OUTLIVED}: incarnation {own} was an old copy, or another machine uses this member ID\n");
    write_atomic(&path, text.as_bytes())
}

/// Whether no later start has counted in the file meanwhile: an agent that is replaced hears of that as well.
fn is_newest(path: &Path, own: Incarnation) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.trim().parse() == Ok(own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_at_each_start_and_refuses_nonsense() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let data = folder.path().join("data");
        assert_eq!(advance(&data).expect("first"), 1);
        assert_eq!(advance(&data).expect("second"), 2);
        fs::write(data.join("incarnation"), "many").expect("written");
        assert!(matches!(advance(&data), Err(IncarnationError::Damaged { .. })));
        fs::write(data.join("incarnation"), INCARNATION_MAX.to_string()).expect("written");
        assert!(matches!(advance(&data), Err(IncarnationError::Exhausted)));
    }

    #[test]
    fn a_refused_start_counts_for_nothing_and_an_old_copy_starts_no_more() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let data = folder.path();
        assert_eq!(advance(data).expect("first"), 1);
        forget(data, 1).expect("removed");
        assert_eq!(advance(data).expect("first again"), 1);
        assert_eq!(advance(data).expect("second"), 2);
        // The first start ends only now.
        forget(data, 1).expect("left alone");
        condemn(data, 1).expect("left alone");
        assert_eq!(advance(data).expect("third"), 3);
        condemn(data, 3).expect("written");
        assert!(matches!(advance(data), Err(IncarnationError::Outlived { .. })));
    }
}
