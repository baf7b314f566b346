//! What raft nodes tell one another, and what they want done.

use std::rc::Rc;

use baton_cluster::{
    entry::Entry,
    ids::{Index, VoterId},
    pair::ThirdVote,
    state::State,
};

use crate::log::{LogEntry, Write};

/// What raft nodes tell one another.
#[derive(Clone, Debug)]
pub enum RaftMessage {
    /// Replicates, and tells that the leader lives.
    Append {
        /// The leader's term.
        term: u64,
        /// The entry before the first one: index and term.
        previous: (Index, u64),
        /// The entries.
        entries: Rc<[LogEntry]>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The answer: how far the follower's log is known to match, or where to try again.
    Appended {
        /// The follower's term.
        term: u64,
        /// Whether `previous` matched.
        matched: bool,
        /// The index that matches, or the follower's last.
        index: Index,
    },
    /// Before it stands: would the receiver vote for such a log? (As the agent does: `Quorum::elect`.)
    PreVote {
        /// Which question of the asker this is.
        number: u64,
        /// Term and index of its last entry.
        last: (u64, Index),
    },
    /// The answer.
    PreVoteReply {
        /// The question.
        number: u64,
        /// Whether it is a yes.
        granted: bool,
    },
    /// A candidate asks for a vote.
    Vote {
        /// Its new term.
        term: u64,
        /// Term and index of its last entry.
        last: (u64, Index),
    },
    /// The answer.
    Voted {
        /// The voter's term.
        term: u64,
        /// Whether it is a yes.
        granted: bool,
    },
    /// The state instead of the entries that led to it.
    Snapshot {
        /// The leader's term.
        term: u64,
        /// The newest entry in it, and its term.
        last: (Index, u64),
        /// Who had the third vote of a pair then.
        third: ThirdVote,
        /// The state.
        state: Rc<State>,
    },
    /// A proposal on its way to the leader.
    Forward(Entry),
    /// The receiver of the proposal is no leader.
    NotLeader(Entry),
}

/// What raft wants done.
#[derive(Debug)]
pub enum Output {
    /// Send to a voter.
    Send(VoterId, RaftMessage),
    /// Put on the disk, in order; [`Raft::written`] tells when it is there.
    Write(u64, Write),
    /// The state machine takes this state.
    Restore(Rc<State>),
    /// The state machine applies an entry.
    Apply(Index, Option<Entry>),
}
