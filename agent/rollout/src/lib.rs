//! Changes the configuration of all members from one machine.
//!
//! 1. The command stores the new files as a [`bundle`], and has every member fetch and validate it.
//!    Nothing has changed so far.
//! 2. It commits a [`Revision`] to the Raft log. From then on, the command is not needed.
//! 3. Each agent installs the newest revision when it is its turn, and reloads. If one cannot, it
//!    commits the [`revert`].
//!
//! The command is in `agent/cli/src/configure/`, and the agent's part in `agent/src/rollout/`.

#![forbid(unsafe_code)]

pub mod bundle;
pub mod diff;
pub mod document;
pub mod effects;
pub mod install;
pub mod protocol;

use baton_cluster::entry::{Revision, RevisionEntry};
use baton_host::clock;

/// Returns the entry that undoes a revision, or `None` if the revision is itself a revert.
pub fn revert(revision: &Revision, author: String, reason: &str) -> Option<RevisionEntry> {
    Some(RevisionEntry::Revert(Box::new(Revision {
        number: revision.number + 1,
        bundle: revision.previous.clone()?,
        previous: None,
        trial_ends: None,
        time: clock::unix_time(),
        author,
        description: format!("revert of revision {}: {reason}", revision.number),
        ..revision.clone()
    })))
}
