//! What the engine and its driver exchange.

use serde::{Deserialize, Serialize};

use super::KeyPhase;
pub use baton_types::health::Fitness;

use crate::{
    entry::{Revision, RevisionEntry, Rotation},
    ids::VoterId,
    message::AdminRequest,
    time::Instant,
};

/// What a member has on its disk. The driver stores this before it changes any file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installation {
    /// The revision whose files the member has, or is writing.
    pub number: u64,
    /// Whether those files are complete, and the agent and the resources have loaded them.
    pub is_loaded: bool,
    /// A revision that this member has begun to install, and that may still be reverted.
    pub unconfirmed: Option<Box<Revision>>,
}

impl Installation {
    /// Returns the state with which [`Action::Install`] begins.
    pub fn installing(revision: &Revision, is_supervised: bool) -> Self {
        Self {
            number: revision.number,
            is_loaded: false,
            unconfirmed: is_supervised.then(|| Box::new(revision.clone())),
        }
    }

    /// Returns the state with which [`Action::Undo`] begins.
    pub fn undoing(revision: &Revision) -> Self {
        Self { number: revision.number.saturating_sub(1), ..Self::installing(revision, true) }
    }

    /// Whether the member has returned to its previous files without the cluster.
    pub fn is_undone(&self) -> bool {
        self.unconfirmed.as_ref().is_some_and(|revision| self.number < revision.number)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes and loads the files of a revision.
    Install {
        revision: Box<Revision>,
        is_supervised: bool,
    },
    /// Writes and loads the files that a revision has replaced. This needs no other member.
    Undo(Box<Revision>),
    /// Clears [`Installation::unconfirmed`].
    Keep,
    /// Determines whether what was healthy before the installation has been so after `since`. The
    /// last member also checks that all groups are served.
    Verify {
        since: Instant,
        whole_cluster: bool,
    },
    /// Commits the revert of the newest revision.
    Revert(RevertCause),
    Propose(RevisionEntry),
    Command(AdminRequest),
    /// Brings the key file to this phase, and loads it.
    Key(Rotation, KeyPhase),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RevertCause {
    #[error("it failed on {}: {}", .0.name(), .1)]
    Unhealthy(VoterId, String),
    #[error("{} cannot install it; see its agent log", .0.name())]
    CannotInstall(VoterId),
    #[error("{} went down during the change", .0.name())]
    Down(VoterId),
    #[error("{} could not rejoin the cluster with it", .0.name())]
    CutOff(VoterId),
    #[error("{} did not install it in time", .0.name())]
    TimedOut(VoterId),
    #[error("{} could not be removed from the voting members", .0.name())]
    StillVotes(VoterId),
    #[error("it was not confirmed in time")]
    NotConfirmed,
}
