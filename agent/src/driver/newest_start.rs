//! Whether this start is the newest of its voter. An old copy of a data folder, or a second machine with the same number, must not go on:
//! it might promise against what its other self has acknowledged (docs/internals/safety.md, rule 5).

use super::Driver;
use crate::inputs::Input;
use baton_cluster::{entry::Entry, ids::Incarnation, state::State};
use baton_quorum::QuorumError;

/// What this start knows of others.
#[derive(Debug, Default)]
pub struct Starts {
    /// It has proposed its barrier: one in the log before that is another start's, which had the same number.
    pub introduced: bool,
    /// Another start is as late as this one, or later.
    pub outlived: bool,
}

impl Driver {
    /// Notes that this start tells the log of itself.
    pub(super) fn introduce(&mut self, entry: &Entry) {
        self.raft.starts_known.introduced |= matches!(entry, Entry::Barrier { voter, .. } if *voter == self.me);
    }

    /// Whether what comes from the log shows that this start is not the only one of its number. The core does not hear of that: it would
    /// take the other's barrier for its own.
    pub(super) fn is_of_a_twin(&mut self, input: &Input) -> bool {
        let own = self.facts.incarnation;
        let seen: Option<Incarnation> = match input {
            Input::Applied { entry: Some(Entry::Barrier { voter, incarnation }), .. } if *voter == self.me => {
                Some(*incarnation)
            }
            Input::Restored(state) => State::newest_incarnation(state, self.me),
            _ => None,
        };
        if seen == Some(own) && !self.raft.starts_known.introduced {
            self.raft.starts_known.outlived = true;
            self.lifecycle.broken = Some(format!(
                "the cluster has already seen member {} start with the same start counter ({own}). Either `data_dir` \
                 is an old copy, or another machine uses the same member ID. Rejoin with a new ID and an empty \
                 `data_dir` (docs/operations/replace-a-failed-node.md)",
                self.me.name()
            ));
        }
        self.raft.starts_known.outlived && matches!(input, Input::Applied { .. } | Input::Restored(_))
    }

    /// Has the channel refuse former starts of the others, also of those whose later ones it was never connected with.
    pub(super) fn follow_others(&self, input: &Input) {
        match input {
            Input::Applied { entry: Some(Entry::Barrier { voter, incarnation }), .. } => {
                self.backplane.channel.record_incarnation(*voter, *incarnation);
            }
            Input::Restored(state) => {
                for peer in self.backplane.channel.peers() {
                    self.backplane.channel.record_incarnation(peer, state.newest_incarnation(peer).unwrap_or(0));
                }
            }
            _ => {}
        }
    }

    /// Ends this start when another voter has refused it for a later one.
    pub(super) fn follow_starts(&mut self) {
        if let Some((peer, incarnation)) = self.backplane.channel.superseded_by() {
            let own = self.facts.incarnation;
            self.lifecycle.broken = Some(QuorumError::StaleDataDir { me: self.me, peer, incarnation, own }.to_string());
        }
    }

    /// Whether the folder from which this was started is of no use any more.
    pub fn is_outlived(&self) -> bool {
        let later = self.core.state().newest_incarnation(self.me).is_some_and(|known| known > self.facts.incarnation);
        later || self.raft.starts_known.outlived || self.backplane.channel.superseded_by().is_some()
    }
}
