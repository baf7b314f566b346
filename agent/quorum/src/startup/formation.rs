//! Progress of a member's first start, for `baton status`.

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use baton_host::lock;
use baton_types::ids::VoterId;

/// A shared view of the members that [`Quorum::start_observed`](crate::Quorum::start_observed) is
/// waiting for.
#[derive(Clone, Debug, Default)]
pub struct Formation {
    missing: Arc<Mutex<Option<Vec<VoterId>>>>,
    is_given_up: Arc<AtomicBool>,
}

impl Formation {
    /// Returns the members that have not responded yet, or `None` unless a first start is in
    /// progress.
    ///
    /// The list is empty if all members have responded but this member cannot join yet.
    pub fn waiting_for(&self) -> Option<Vec<VoterId>> {
        lock(&self.missing).clone()
    }

    /// Makes a node of a pair stop waiting for the other one, and create the cluster alone.
    pub fn give_up_peer(&self) {
        self.is_given_up.store(true, Relaxed);
    }

    pub(crate) fn is_peer_given_up(&self) -> bool {
        self.is_given_up.load(Relaxed)
    }

    pub(crate) fn set(&self, missing: Option<Vec<VoterId>>) {
        *lock(&self.missing) = missing;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clone_sees_the_missing_members_until_the_wait_ends() {
        let formation = Formation::default();
        let observer = formation.clone();
        assert_eq!(observer.waiting_for(), None);
        formation.set(Some(vec![VoterId(2)]));
        assert_eq!(observer.waiting_for(), Some(vec![VoterId(2)]));
        formation.set(None);
        assert_eq!(observer.waiting_for(), None);
    }
}
