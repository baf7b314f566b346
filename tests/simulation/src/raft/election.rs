//! Leader election: the pre-vote and the vote.

use baton_cluster::ids::{Index, Nanos, VoterId};

use super::{Output, ROWS, Raft, RaftMessage, RaftRole};
use crate::log::Write;

impl Raft {
    /// Starts a pre-vote. This machine becomes a candidate once a majority would vote for it.
    pub fn elect(&mut self, now: Nanos, timeout: Nanos) {
        if self.leader == Some(self.me) || self.is_joining() {
            return;
        }
        if self.is_majority(self.me.bit()) {
            // The tie-breaker completes the majority.
            self.become_candidate(now);
            return;
        }
        let request = self.pre_vote.begin(self.me, now + timeout);
        let (index, term) = self.log.last();
        for peer in self.peers() {
            self.outputs.push(Output::Send(peer, RaftMessage::PreVote { number: request, last: (term, index) }));
        }
    }

    pub(super) fn become_candidate(&mut self, now: Nanos) {
        let fresh = self.leader.is_some_and(|leader| leader != self.me) && now < self.leader_seen + self.lease_ns;
        if fresh || matches!(self.role, RaftRole::Leader { .. }) {
            return;
        }
        self.term = self.next_term();
        self.voted = Some(self.me);
        self.leader = None;
        self.role = RaftRole::Candidate { granted: 0, awaited: !self.me.bit() };
        let write = self.write(Write::Vote(self.term, self.voted));
        let (index, term) = self.log.last();
        // As in the agent, the requests leave while the candidate's own vote is being written.
        self.waiting.push((write, self.me, RaftMessage::Voted { term: self.term, granted: true }));
        for peer in self.peers() {
            self.outputs.push(Output::Send(peer, RaftMessage::Vote { term: self.term, last: (term, index) }));
        }
    }

    /// Returns the voters that have not answered this machine's pre-vote or vote.
    pub fn awaited_votes(&self, now: Nanos) -> u16 {
        match self.role {
            RaftRole::Candidate { awaited, .. } => awaited | self.pre_vote.awaited(now),
            _ => self.pre_vote.awaited(now),
        }
    }

    /// Repeats the unanswered requests for votes, as the channel does on a new connection.
    pub(super) fn repeat_vote_requests(&mut self) {
        let RaftRole::Candidate { awaited, .. } = self.role else { return };
        let (index, term) = self.log.last();
        for peer in self.peers().into_iter().filter(|peer| awaited & peer.bit() != 0) {
            if self.waiting.iter().all(|(_, to, _)| *to != peer) {
                self.outputs.push(Output::Send(peer, RaftMessage::Vote { term: self.term, last: (term, index) }));
            }
        }
    }

    pub(super) fn on_vote(&mut self, now: Nanos, from: VoterId, term: u64, last: (u64, Index)) {
        let (index, last_term) = self.log.last();
        let has_live_leader = match self.role {
            RaftRole::Leader { quiet, .. } => !quiet,
            _ => self.leader.is_some_and(|leader| leader != from) && now < self.leader_seen + self.lease_ns,
        };
        let voted_other = term == self.term && self.voted.is_some_and(|voted| voted != from);
        if (self.is_alone() && self.is_partner(from))
            || term < self.term
            || has_live_leader
            || voted_other
            || last < (last_term, index)
        {
            self.outputs.push(Output::Send(from, RaftMessage::Voted { term: self.term, granted: false }));
            return;
        }
        if term == self.term && self.voted == Some(from) {
            return self.reply_when_durable(from, RaftMessage::Voted { term, granted: true });
        }
        self.pre_vote.end();
        // The new term and the vote are one write.
        (self.term, self.voted, self.leader, self.role) = (term, Some(from), None, RaftRole::Follower);
        let write = self.write(Write::Vote(self.term, self.voted));
        self.waiting.push((write, from, RaftMessage::Voted { term: self.term, granted: true }));
    }

    pub(super) fn on_voted(&mut self, from: VoterId, term: u64, granted: bool) {
        if term > self.term {
            self.depose(term);
            return;
        }
        let RaftRole::Candidate { granted: votes, awaited } = &mut self.role else {
            return;
        };
        *awaited &= !from.bit();
        if term != self.term || !granted {
            return;
        }
        *votes |= from.bit();
        let votes = *votes;
        if votes & self.me.bit() == 0 || !self.is_majority(votes) {
            return;
        }
        let next = [self.log.last().0 + 1; ROWS];
        self.role = RaftRole::Leader { next, matched: [0; ROWS], first_write: self.writes + 1, quiet: false };
        self.leader = Some(self.me);
        self.append(None);
        self.replicate_all();
    }
}
