//! The requests for votes that have no answer yet. The core starts no election while one is on its way.

use std::sync::{Mutex, MutexGuard};

use baton_host::lock;
use baton_types::ids::VoterId;

#[derive(Debug, Default)]
pub(crate) struct AwaitedVotes(Mutex<Vec<VoterId>>);

/// A request that counts as awaited until this is dropped.
pub(crate) struct Awaited<'a>(&'a AwaitedVotes, VoterId);

impl AwaitedVotes {
    pub fn begin(&self, voter: VoterId) -> Awaited<'_> {
        self.voters().push(voter);
        Awaited(self, voter)
    }

    /// Returns the voters as [`VoterId::bit`]s.
    pub fn mask(&self) -> u16 {
        self.voters().iter().fold(0, |mask, voter| mask | voter.bit())
    }

    fn voters(&self) -> MutexGuard<'_, Vec<VoterId>> {
        lock(&self.0)
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let mut voters = self.0.voters();
        if let Some(position) = voters.iter().position(|voter| *voter == self.1) {
            voters.swap_remove(position);
        }
    }
}
