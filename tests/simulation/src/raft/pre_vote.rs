//! What a machine asks the others before it stands: would they vote for it? `Quorum::elect` does so in the agent.

use baton_cluster::ids::{MILLISECOND, Nanos, VoterId};

/// An answer counts for so long after the question, as in the agent.
const DEADLINE: Nanos = 100 * MILLISECOND;

/// The last question, and who has said yes.
#[derive(Default)]
pub(super) struct PreVote {
    number: u64,
    granted: u16,
    until: Nanos,
}

impl PreVote {
    /// Asks anew, and returns the question's number; answers to those before count no more.
    pub(super) const fn begin(&mut self, me: VoterId, now: Nanos) -> u64 {
        *self = Self { number: self.number + 1, granted: me.bit(), until: now + DEADLINE };
        self.number
    }

    /// Counts a yes, and returns who has said so by now; `None`: it comes too late.
    pub(super) const fn granted(&mut self, question: u64, from: VoterId, now: Nanos) -> Option<u16> {
        if question != self.number || now > self.until {
            return None;
        }
        self.granted |= from.bit();
        Some(self.granted)
    }

    /// There are enough of them.
    pub(super) const fn end(&mut self) {
        self.until = 0;
    }
}
