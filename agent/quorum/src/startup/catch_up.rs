//! Keeps a machine that replaces another from supporting an outdated leader or candidate
//! (docs/internals/safety.md, rule 9).
//!
//! The new machine has forgotten the votes and the log of its ID. A member that missed the
//! replacement still counts that ID, and could form a majority with it.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use baton_host::files::AtomicFile;
use baton_types::ids::Index;

const FILE: &str = "replacement.json";

/// What the other members had reached when this machine first started. The default restricts
/// nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatchUp {
    /// Leaders of earlier terms are refused.
    pub term: u64,
    /// No vote is granted until the log has reached this index, and with it the replacement.
    pub index: Index,
}

impl CatchUp {
    pub fn read(dir: &Path) -> io::Result<Self> {
        match fs::read(dir.join(FILE)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    pub fn write(self, dir: &Path) -> io::Result<()> {
        AtomicFile::durable(&dir.join(FILE)).write(serde_json::to_vec(&self)?)
    }

    pub fn check_leader(self, term: u64) -> Result<(), String> {
        if term >= self.term { Ok(()) } else { Err("this member replaced another one in a later term".to_owned()) }
    }

    pub fn check_vote(self, last: Index) -> Result<(), String> {
        if last >= self.index { Ok(()) } else { Err("this member is still copying the Raft log".to_owned()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restrictions_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let none = CatchUp::read(dir.path()).unwrap();
        assert_eq!((none.check_leader(0), none.check_vote(0)), (Ok(()), Ok(())));
        CatchUp { term: 4, index: 70 }.write(dir.path()).unwrap();
        let read = CatchUp::read(dir.path()).unwrap();
        assert!(read.check_leader(3).is_err() && read.check_leader(4).is_ok());
        assert!(read.check_vote(69).is_err() && read.check_vote(70).is_ok());
    }
}
