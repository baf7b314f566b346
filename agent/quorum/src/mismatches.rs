//! Member lists of peers that differ from the local one.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use baton_cluster::ids::VoterId;

/// The last differing member list of each peer. A starting peer sends its list many times per second.
#[derive(Debug, Default)]
pub(super) struct Mismatches(Mutex<BTreeMap<VoterId, Vec<VoterId>>>);

impl Mismatches {
    /// Records the list of `peer`, and returns whether it has not been logged yet.
    pub fn is_new(&self, peer: VoterId, members: &[VoterId]) -> bool {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.insert(peer, members.to_vec()).as_deref() != Some(members)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_new_once_per_peer_and_again_when_it_changes() {
        let mismatches = Mismatches::default();
        let is_new = |peer, last| mismatches.is_new(VoterId(peer), &[VoterId(1), VoterId(last)]);
        assert_eq!([is_new(2, 4), is_new(2, 4), is_new(3, 4), is_new(2, 5)], [true, false, true, true]);
    }
}
