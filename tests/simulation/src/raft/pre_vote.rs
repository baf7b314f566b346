//! The pre-vote before an election, which `Quorum::elect` holds in the agent.

use baton_cluster::ids::{Nanos, VoterId};

/// The current request, and the voters that have granted it.
#[derive(Default)]
pub(super) struct PreVote {
    number: u64,
    granted: u16,
    /// The voters that have not replied.
    awaited: u16,
    until: Nanos,
}

impl PreVote {
    /// Begins a new pre-vote, and returns its number. Replies to earlier ones are ignored.
    pub(super) const fn begin(&mut self, me: VoterId, until: Nanos) -> u64 {
        *self = Self { number: self.number + 1, granted: me.bit(), awaited: !me.bit(), until };
        self.number
    }

    /// Counts a grant, and returns all voters that have granted so far. Returns `None` for a late
    /// reply.
    pub(super) const fn granted(&mut self, request: u64, from: VoterId, now: Nanos) -> Option<u16> {
        if request != self.number || now > self.until {
            return None;
        }
        self.granted |= from.bit();
        Some(self.granted)
    }

    pub(super) const fn on_reply(&mut self, request: u64, from: VoterId) {
        if request == self.number {
            self.awaited &= !from.bit();
        }
    }

    pub(super) const fn awaited(&self, now: Nanos) -> u16 {
        if now < self.until { self.awaited } else { 0 }
    }

    /// Ignores all further replies.
    pub(super) const fn end(&mut self) {
        self.until = 0;
    }
}
