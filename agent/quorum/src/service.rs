//! Answers the requests of the other voters.

use std::{
    io::Cursor,
    sync::{Arc, OnceLock, PoisonError},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{
    EntryPayload,
    error::{ClientWriteError, RaftError},
};

use super::{
    log::Log,
    members::Members,
    mismatches::Mismatches,
    seat::{Seat, may_append},
    state_machine::{Keeper, Shared},
    types::{LogId, Raft, Snapshot, node_id},
    wire::{self, Append, Proposed, RequestVote, WhoAmI, WouldVote, YouAre, method},
};
use baton_backplane::channel::Handler;
use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, VoterId},
    pair::ThirdVote,
};

/// What the answers are made from.
pub(super) struct Service {
    pub me: VoterId,
    pub voters: Vec<VoterId>,
    /// Whether this voter's log was empty at its start.
    pub first: bool,
    pub log: Log,
    pub snapshots: Keeper,
    pub view: Shared,
    pub seat: Arc<Seat>,
    /// Empty until this voter may take part.
    pub raft: OnceLock<Raft>,
    /// What is done with what other voters propose, before it goes into the log here.
    pub complete: OnceLock<Complete>,
    /// The differing member lists that have been logged.
    pub mismatches: Mismatches,
}

/// What an entry of another voter becomes before it goes into the log here.
pub type Complete = Box<dyn Fn(Entry) -> BoxFuture<'static, Entry> + Send + Sync>;

impl Service {
    /// The handler for the channel.
    pub fn handler(self: &Arc<Self>) -> Handler {
        let service = Arc::clone(self);
        Arc::new(move |peer, method, body| {
            let service = Arc::clone(&service);
            Box::pin(async move { service.answer(peer, method, body).await })
        })
    }

    async fn answer(&self, peer: VoterId, method: u8, body: Bytes) -> Result<Bytes, String> {
        let text = |error: serde_json::Error| error.to_string();
        if method == method::WHO_AM_I {
            let asked: WhoAmI = wire::decode(&body).map_err(text)?;
            if asked.voters != self.voters && self.mismatches.is_new(peer, &asked.voters) {
                let list = |voters: &[VoterId]| voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                tracing::warn!(
                    member = %peer.name(),
                    remote_ids = list(&asked.voters),
                    local_ids = list(&self.voters),
                    "member list mismatch; use the same [[voter]] sections on all members"
                );
            }
            let members = self.raft.get().map(Members::of).filter(|members| !members.lists.is_empty());
            if members.is_none() && !self.first {
                // There is a log, and so perhaps a cluster: the asker must not think that there is none.
                return Err("this member is starting".to_owned());
            }
            let alone = self.seat.is_alone();
            let answer = YouAre { voters: self.voters.clone(), incarnation: self.incarnation(peer), members, alone };
            return wire::encode(&answer).map_err(text);
        }
        let raft = self.raft.get().ok_or("this member is starting")?;
        let votes = matches!(method, method::VOTE | method::WOULD_VOTE);
        // A third machine that comes or goes has a vote too, and refuses it where its log is longer.
        let yields = || {
            let leads = raft.metrics().borrow().current_leader == Some(node_id(self.me));
            !leads && Members::of(raft).third_vote() != ThirdVote::Seat
        };
        let _inside = self
            .seat
            .let_in(peer, votes, yields)
            .await
            .ok_or("this node has fenced the other node and is running alone")?;
        match method {
            method::APPEND => {
                let request: Append = wire::decode(&body).map_err(text)?;
                let applied = raft.metrics().borrow().last_applied;
                if let Some(commit) = commit_alone(&request, applied) {
                    // What is wrong with it is wrong with the whole request too, whose answer says so.
                    raft.append_entries(commit).await.map_err(|error| error.to_string())?;
                }
                let reply = raft.append_entries(request).await.map_err(|error| error.to_string())?;
                wire::encode(&reply).map_err(text)
            }
            method::VOTE => {
                let request: RequestVote = wire::decode(&body).map_err(text)?;
                let reply = raft.vote(request).await.map_err(|error| error.to_string())?;
                wire::encode(&reply).map_err(text)
            }
            method::SNAPSHOT => {
                let (head, data) = wire::decode_snapshot(&body).ok_or("the snapshot is malformed")?;
                self.snapshots.receive(&head.meta, data).await?;
                let snapshot = Snapshot { meta: head.meta, snapshot: Box::new(Cursor::new(data.to_vec())) };
                let reply = raft.install_full_snapshot(head.vote, snapshot).await.map_err(|error| error.to_string())?;
                wire::encode(&reply).map_err(text)
            }
            method::PROPOSE => {
                let mut entry: Entry = wire::decode(&body).map_err(text)?;
                if let Some(complete) = self.complete.get() {
                    entry = complete(entry).await;
                }
                if !may_append(self.me, &entry) {
                    return Err("this change must be confirmed by the other node first".to_owned());
                }
                wire::encode(&propose(raft, entry).await).map_err(text)
            }
            method::WOULD_VOTE => {
                let asked: WouldVote = wire::decode(&body).map_err(text)?;
                if let Err(reason) = &raft.metrics().borrow().running_state {
                    // The agent may live on for a moment.
                    return Err(format!("Raft has stopped on this member: {reason}"));
                }
                wire::encode(&(asked.last >= self.log.last())).map_err(text)
            }
            _ => Err(format!("unknown method {method}")),
        }
    }

    /// A voter's newest incarnation in the state or in the log behind it, committed or not.
    pub fn incarnation(&self, voter: VoterId) -> Incarnation {
        let (mut newest, applied) = {
            let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
            (view.state.newest_incarnation(voter).unwrap_or(0), view.applied.map(|id| id.index))
        };
        self.log.entries_behind(applied, |entry| {
            if let EntryPayload::Normal(Entry::Barrier { voter: of, incarnation }) = &entry.payload
                && *of == voter
            {
                newest = newest.max(*incarnation);
            }
        });
        newest
    }
}

/// The same request without its entries, where it also says that earlier ones are committed: a heartbeat that the leader might have sent.
///
/// openraft applies nothing before a request's entries are on disk. A new owner would wait for the write of whatever follows its takeover.
fn commit_alone(request: &Append, applied: Option<LogId>) -> Option<Append> {
    let Append { vote, prev_log_id, leader_commit, .. } = *request;
    let is_news = !request.entries.is_empty() && leader_commit.min(prev_log_id) > applied;
    is_news.then(|| Append { vote, prev_log_id, entries: Vec::new(), leader_commit })
}

/// Appends an entry here, if this voter leads.
pub(super) async fn propose(raft: &Raft, entry: Entry) -> Proposed {
    match raft.client_write(entry).await {
        Ok(written) => Proposed::Applied(written.data),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => Proposed::NotLeader(forward.leader_id),
        Err(_) => Proposed::Unknown,
    }
}
