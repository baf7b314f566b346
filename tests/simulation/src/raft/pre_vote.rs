//! The pre-vote before an election, which `Quorum::elect` holds in the agent.

use baton_cluster::ids::{MILLISECOND, Nanos, VoterId};

/// How long replies are accepted, as in the agent.
const DEADLINE: Nanos = 100 * MILLISECOND;

/// The current request, and the voters that have granted it.
#[derive(Default)]
pub(super) struct PreVote {
    number: u64,
    granted: u16,
    until: Nanos,
}

impl PreVote {
    /// Begins a new pre-vote, and returns its number. Replies to earlier ones are ignored.
    pub(super) const fn begin(&mut self, me: VoterId, now: Nanos) -> u64 {
        *self = Self { number: self.number + 1, granted: me.bit(), until: now + DEADLINE };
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

    /// Ignores all further replies.
    pub(super) const fn end(&mut self) {
        self.until = 0;
    }
}
