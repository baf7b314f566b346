//! A model of Raft, with a slow disk, snapshots, followers that learn of commits late, deposed
//! leaders and proposals with an unknown outcome.
//!
//! Like openraft 0.9 in the agent, the model starts no elections (the core does), and holds a
//! pre-vote before it increases the term. While the leader lease is valid, a voter neither grants a
//! vote nor becomes a candidate. A leader remains one until it sees a higher term, and each term
//! begins with a blank entry.
//!
//! The model differs from openraft as follows:
//! - Each term has one vote per voter, and so one leader. Openraft orders votes by (term, node), so
//!   a higher node may take over a term in which nothing was committed.
//! - Membership is fixed, except for the third vote of a pair (`members.rs`). There are no learners
//!   and no other joint configurations.
//! - A follower applies an entry as soon as it learns of the commit, and the event loop adds its
//!   own lag. Openraft uses a separate task.
//! - Each follower has one outstanding request with the whole rest of the log. Openraft streams
//!   chunks.
//! - A snapshot is sent in one message.

use std::rc::Rc;

use baton_cluster::{
    entry::Entry,
    ids::{Index, Nanos, VoterId},
    pair::ThirdVote,
    state::State,
};

use super::{
    log::{Log, LogEntry, Write},
    mutation::Mutation,
};

mod election;
pub mod members;
mod message;
mod pre_vote;
mod split;
mod tie_breaker;

pub use message::{Output, RaftMessage};
use pre_vote::PreVote;
pub use split::Branch;
use tie_breaker::TieBreaker;

const ROWS: usize = VoterId::MAX as usize + 1;

#[derive(Clone, Debug)]
enum RaftRole {
    Follower,
    Candidate { granted: u16, awaited: u16 },
    Leader { next: [Index; ROWS], matched: [Index; ROWS], first_write: u64, quiet: bool },
}

/// One machine's Raft instance.
pub struct Raft {
    me: VoterId,
    voters: Vec<VoterId>,
    lease_ns: Nanos,
    term: u64,
    voted: Option<VoterId>,
    log: Log,
    commit: Index,
    applied: Index,
    role: RaftRole,
    pre_vote: PreVote,
    /// Set on the two nodes of a pair.
    tie_breaker: Option<TieBreaker>,
    /// Whether the cluster is, or was, a pair.
    of_pair: bool,
    /// Whether its tie-breaker is the network.
    may_split: bool,
    /// See [`super::log::Durable::is_joining`].
    was_set_aside: bool,
    /// Whether it has begun with an empty log, and has not received all committed entries.
    is_copying: bool,
    leader: Option<VoterId>,
    leader_seen: Nanos,
    /// The numbers of the last submitted write and of the last completed one.
    writes: u64,
    durable: u64,
    /// Replies that wait until a write is durable.
    waiting: Vec<(u64, VoterId, RaftMessage)>,
    outputs: Vec<Output>,
}

impl Raft {
    /// Starts from what the disk holds. The outputs restore the snapshot and apply up to the
    /// persisted commit index.
    pub fn new(me: VoterId, voters: &[VoterId], lease_ns: Nanos, disk: &super::log::Durable) -> Self {
        let mut raft = Self {
            me,
            voters: voters.to_vec(),
            lease_ns,
            term: disk.term,
            voted: disk.voted,
            log: disk.log.clone(),
            commit: disk.committed.min(disk.log.last().0).max(disk.log.base().0),
            applied: 0,
            role: RaftRole::Follower,
            pre_vote: PreVote::default(),
            tie_breaker: None,
            of_pair: false,
            may_split: false,
            was_set_aside: disk.is_joining,
            is_copying: disk.is_joining && disk.log.last().0 == 0,
            leader: None,
            leader_seen: 0,
            writes: 0,
            durable: 0,
            waiting: Vec::new(),
            outputs: Vec::new(),
        };
        if let Some(state) = raft.log.snapshot() {
            raft.applied = raft.log.base().0;
            raft.outputs.push(Output::Restore(state));
        }
        raft.apply_committed();
        raft
    }

    /// Makes this a node of a pair with a tie-breaker, or the third member that may join them.
    pub fn of_pair(mut self, mutation: Option<Mutation>, may_split: bool) -> Self {
        self.of_pair = true;
        self.may_split = may_split;
        if self.me != members::THIRD {
            self.tie_breaker = Some(TieBreaker::new(mutation, may_split));
        }
        self.reload_tie_breaker();
        self
    }

    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns the known leader, the term and the last index.
    pub fn status(&self) -> (Option<VoterId>, u64, Index) {
        (self.leader, self.term, self.log.last().0)
    }

    /// Returns whether the leader has stepped aside, or `None` if this machine is not the leader.
    pub const fn leading(&self) -> Option<bool> {
        match self.role {
            RaftRole::Leader { quiet, .. } => Some(quiet),
            _ => None,
        }
    }

    pub const fn is_candidate(&self) -> bool {
        matches!(self.role, RaftRole::Candidate { .. })
    }

    /// Returns the number of entries after the snapshot.
    pub fn entries(&self) -> usize {
        self.log.len()
    }

    /// Replaces the log up to the state's applied index with a snapshot.
    pub fn compact(&mut self, state: &Rc<State>) {
        if self.log.compact(state.applied.min(self.applied), state) {
            self.write(Write::Compact(state.applied, Rc::clone(state)));
        }
    }

    /// Stops the leader's heartbeats.
    pub fn step_aside(&mut self) {
        if let RaftRole::Leader { quiet, .. } = &mut self.role {
            *quiet = true;
        }
    }

    /// Resumes the leader's heartbeats after no successor has taken over.
    pub fn resume(&mut self) {
        if let RaftRole::Leader { quiet, .. } = &mut self.role {
            *quiet = false;
        }
    }

    /// Appends a proposal, or returns it if this machine may not append it.
    pub fn propose(&mut self, entry: Entry) -> Result<(), Entry> {
        let others = matches!(&entry, Entry::TieBreaker(what) if !what.may_be_appended_by(self.me));
        if others || !matches!(self.role, RaftRole::Leader { .. }) {
            return Err(entry);
        }
        self.append(Some(entry));
        self.replicate_all();
        Ok(())
    }

    /// Sends the leader's heartbeats, or a candidate's requests.
    pub fn tick(&mut self) {
        self.repeat_vote_requests();
        if matches!(self.role, RaftRole::Leader { quiet: false, .. }) {
            self.replicate_all();
        }
    }

    /// Handles a completed write. `last` is the last durable index.
    pub fn written(&mut self, write: u64, last: Index) {
        self.durable = self.durable.max(write);
        let mut index = 0;
        while index < self.waiting.len() {
            if self.waiting[index].0 <= write {
                let (_, to, message) = self.waiting.remove(index);
                match message {
                    RaftMessage::Voted { term, granted } if to == self.me => self.on_voted(to, term, granted),
                    message => self.outputs.push(Output::Send(to, message)),
                }
            } else {
                index += 1;
            }
        }
        let me = usize::from(self.me.0);
        if let RaftRole::Leader { matched, first_write, .. } = &mut self.role
            && write >= *first_write
        {
            matched[me] = matched[me].max(last);
            self.advance();
            if self.tie_breaker.is_some() {
                self.replicate_all();
            }
        }
    }

    pub fn message(&mut self, now: Nanos, from: VoterId, message: RaftMessage) {
        self.yield_to(from);
        if self.is_ignored(from) || self.refuses_log(&message) {
            return;
        }
        match message {
            RaftMessage::Append { term, previous, entries, commit } => {
                if self.accept_leader(now, from, term) {
                    self.on_append(from, previous, &entries, commit);
                }
            }
            RaftMessage::Appended { term, matched, index } => self.on_appended(from, term, matched, index),
            RaftMessage::PreVote { number: request, last } => {
                let (index, term) = self.log.last();
                let granted = last >= (term, index) && !(self.is_alone() && self.is_partner(from));
                self.outputs.push(Output::Send(from, RaftMessage::PreVoteReply { number: request, granted }));
            }
            RaftMessage::PreVoteReply { number: request, granted } => {
                self.pre_vote.on_reply(request, from);
                let votes = self.pre_vote.granted(request, from, now).filter(|_| granted);
                if votes.is_some_and(|votes| self.is_majority(votes)) {
                    self.pre_vote.end();
                    self.become_candidate(now);
                }
            }
            RaftMessage::Vote { term, last } => self.on_vote(now, from, term, last),
            RaftMessage::Voted { term, granted } => self.on_voted(from, term, granted),
            RaftMessage::Snapshot { term, last, third, state } => {
                if self.accept_leader(now, from, term) {
                    self.on_snapshot(from, last, third, &state);
                }
            }
            RaftMessage::Forward(entry) => {
                if let Err(entry) = self.propose(entry) {
                    self.outputs.push(Output::Send(from, RaftMessage::NotLeader(entry)));
                }
            }
            RaftMessage::NotLeader(_) => {}
        }
    }

    fn peers(&self) -> Vec<VoterId> {
        self.voters.iter().copied().filter(|&voter| voter != self.me).collect()
    }

    fn write(&mut self, write: Write) -> u64 {
        self.writes += 1;
        self.outputs.push(Output::Write(self.writes, write));
        self.writes
    }

    fn append(&mut self, entry: Option<Entry>) {
        let entry = LogEntry { term: self.term, entry, third: None };
        let from = self.log.last().0 + 1;
        self.log.append(from, std::slice::from_ref(&entry));
        self.reload_tie_breaker();
        self.write(Write::Append(from, vec![entry].into()));
    }

    /// Accepts the sender as the leader, or replies that its term is outdated.
    fn accept_leader(&mut self, now: Nanos, from: VoterId, term: u64) -> bool {
        if term < self.term {
            let reply = RaftMessage::Appended { term: self.term, matched: false, index: self.log.last().0 };
            self.outputs.push(Output::Send(from, reply));
            return false;
        }
        if term > self.term {
            self.term = term;
            self.voted = Some(from);
            self.write(Write::Vote(term, self.voted));
        }
        self.role = RaftRole::Follower;
        self.leader = Some(from);
        self.leader_seen = now;
        true
    }

    fn depose(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.voted = None;
            self.role = RaftRole::Follower;
            self.leader = None;
            self.write(Write::Vote(term, None));
        }
    }

    fn on_append(&mut self, from: VoterId, previous: (Index, u64), entries: &Rc<[LogEntry]>, commit: Index) {
        let Some(matched) = self.log.merge(previous, entries) else {
            let index = self.log.last().0.min(previous.0.saturating_sub(1));
            self.reply_when_durable(from, RaftMessage::Appended { term: self.term, matched: false, index });
            return;
        };
        if let Some((at, new)) = matched.appended {
            self.reload_tie_breaker();
            self.write(Write::Append(at, new));
        }
        self.reply_when_durable(from, RaftMessage::Appended { term: self.term, matched: true, index: matched.last });
        self.is_copying &= matched.last < commit;
        self.commit_to(commit.min(matched.last));
    }

    /// Sends a reply once all earlier writes are durable.
    fn reply_when_durable(&mut self, to: VoterId, reply: RaftMessage) {
        if self.durable == self.writes {
            self.outputs.push(Output::Send(to, reply));
        } else {
            self.waiting.push((self.writes, to, reply));
        }
    }

    fn on_snapshot(&mut self, from: VoterId, last: (Index, u64), third: ThirdVote, state: &Rc<State>) {
        if self.log.term(last.0) == Some(last.1) {
            // Later entries are kept, because they may have been acknowledged.
            self.commit_to(last.0);
        } else if last.0 > self.commit {
            self.log.replace(last, third, state);
            self.reload_tie_breaker();
            self.commit = last.0;
            self.applied = last.0;
            self.write(Write::Replace(last, third, Rc::clone(state)));
            self.outputs.push(Output::Restore(Rc::clone(state)));
        }
        self.reply_when_durable(from, RaftMessage::Appended { term: self.term, matched: true, index: last.0 });
    }

    fn on_appended(&mut self, from: VoterId, term: u64, matches: bool, index: Index) {
        if term > self.term {
            self.depose(term);
            return;
        }
        let last = self.log.last().0;
        let RaftRole::Leader { next, matched, .. } = &mut self.role else {
            return;
        };
        let row = usize::from(from.0);
        if term < self.term || row >= ROWS {
            return;
        }
        if matches {
            matched[row] = matched[row].max(index.min(last));
            next[row] = next[row].max(matched[row] + 1);
            self.advance();
        } else {
            if self.of_pair && index == 0 {
                // The node has set its log aside.
                matched[row] = 0;
            }
            next[row] = (index + 1).clamp(matched[row] + 1, last + 1);
            self.replicate(from);
        }
    }

    fn replicate_all(&mut self) {
        for peer in self.peers() {
            self.replicate(peer);
        }
    }

    fn replicate(&mut self, to: VoterId) {
        let RaftRole::Leader { next, matched, .. } = &self.role else {
            return;
        };
        let from = next[usize::from(to.0)];
        if self.withholds_from(to) {
            return;
        }
        if self.has_tie_breaker_entry(matched[usize::from(self.me.0)]) {
            // A tie-breaker entry is not replicated before it is durable on this machine.
            return;
        }
        let message = match (self.log.suffix(from), self.log.snapshot()) {
            (Some((previous, entries)), _) => {
                RaftMessage::Append { term: self.term, previous, entries, commit: self.commit }
            }
            (None, Some(state)) => {
                let third = self.log.base_third();
                RaftMessage::Snapshot { term: self.term, last: self.log.base(), third, state }
            }
            (None, None) => return,
        };
        self.outputs.push(Output::Send(to, message));
    }

    /// Commits the last entry that a majority has, if it is from the current term.
    fn advance(&mut self) {
        let RaftRole::Leader { matched, .. } = &self.role else {
            return;
        };
        if self.awaits_alone(matched[usize::from(self.me.0)]) {
            return;
        }
        let reached = |voter: &VoterId| matched[usize::from(voter.0)];
        let have = |index| self.voters.iter().filter(|voter| reached(voter) >= index).fold(0, |mask, v| mask | v.bit());
        let decided = |index: &Index| self.is_majority(have(*index));
        let index = self.voters.iter().map(reached).filter(decided).max().unwrap_or(0);
        if index > self.commit && self.log.term(index) == Some(self.term) {
            self.commit_to(index);
            self.replicate_all();
        }
    }

    fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            self.commit = index;
            self.write(Write::Committed(index));
            self.apply_committed();
        }
    }

    fn apply_committed(&mut self) {
        while self.applied < self.commit {
            self.applied += 1;
            let entry = self.log.entry(self.applied);
            self.outputs.push(Output::Apply(self.applied, entry));
        }
    }
}
