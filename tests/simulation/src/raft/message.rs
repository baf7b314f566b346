//! The messages and outputs of the Raft model.

use std::rc::Rc;

use baton_cluster::{
    entry::Entry,
    ids::{Index, VoterId},
    pair::ThirdVote,
    state::State,
};

use crate::log::{LogEntry, Write};

#[derive(Clone, Debug)]
pub enum RaftMessage {
    /// Replicates entries, and serves as the leader's heartbeat.
    Append {
        term: u64,
        /// The index and the term of the entry before `entries`.
        previous: (Index, u64),
        entries: Rc<[LogEntry]>,
        commit: Index,
    },
    /// The response to [`Self::Append`] and [`Self::Snapshot`].
    Appended {
        term: u64,
        /// Whether `previous` matched.
        matched: bool,
        /// The last matching index, or the index after which the leader should retry.
        index: Index,
    },
    /// Asks whether the receiver would vote for this log, as `Quorum::elect` does in the agent.
    PreVote {
        /// The request ID.
        number: u64,
        /// The term and the index of the sender's last entry.
        last: (u64, Index),
    },
    PreVoteReply {
        number: u64,
        granted: bool,
    },
    Vote {
        term: u64,
        /// The term and the index of the candidate's last entry.
        last: (u64, Index),
    },
    Voted {
        term: u64,
        granted: bool,
    },
    Snapshot {
        term: u64,
        /// The index and the term of the snapshot's last entry.
        last: (Index, u64),
        /// Who held a pair's third vote at that entry.
        third: ThirdVote,
        state: Rc<State>,
    },
    /// A proposal that is forwarded to the leader.
    Forward(Entry),
    /// Rejects a forwarded proposal.
    NotLeader(Entry),
}

/// An action that the model requests.
#[derive(Debug)]
pub enum Output {
    Send(VoterId, RaftMessage),
    /// A numbered write to the disk. [`Raft::written`](super::Raft::written) reports its
    /// completion.
    Write(u64, Write),
    Restore(Rc<State>),
    Apply(Index, Option<Entry>),
}
