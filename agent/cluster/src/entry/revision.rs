//! The entries with which a cluster agrees on a revision of its configuration files.

use serde::{Deserialize, Serialize};

use crate::ids::{UnixSeconds, VoterId};

/// A version of the configuration. The files themselves are not in the log, because they may
/// contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision {
    /// One more than the revision that its author saw as the newest.
    pub number: u64,
    /// The hash of the files.
    pub bundle: String,
    /// The hash of the files that it replaces. Without it, the revision is never reverted.
    pub previous: Option<String>,
    /// The members that install it, in that order.
    pub members: Vec<VoterId>,
    /// The members that have validated it. If one of them cannot install it, it is reverted.
    pub validated_by: Vec<VoterId>,
    /// When it is reverted, unless it is confirmed.
    pub trial_ends: Option<UnixSeconds>,
    pub time: UnixSeconds,
    pub author: String,
    pub description: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RevisionEntry {
    /// Commits a revision. It is rejected if another one came first, or is on trial.
    Commit(Box<Revision>),
    /// Commits the revision that undoes the newest one. It is rejected once that one is confirmed
    /// and installed by all members that validated it.
    Revert(Box<Revision>),
    /// Ends the trial of a revision.
    Confirm(u64),
    /// A member has a revision in effect.
    Installed { number: u64, member: VoterId },
}
