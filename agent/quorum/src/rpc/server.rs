//! Handles the RPC requests of the other voters.

use std::{
    collections::BTreeMap,
    io::Cursor,
    sync::{Arc, Mutex, OnceLock},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{
    EntryPayload,
    error::{ClientWriteError, RaftError},
};

use super::wire::{
    self, Append, IdentityQuery, IdentityResponse, PreVoteRequest, ProposeResponse, RequestVote, method,
};
use crate::{
    log::Log,
    members::Members,
    startup::catch_up::CatchUp,
    state_machine::{SharedAppliedState, SnapshotStore},
    tie_breaker::{TieBreaker, may_append},
    types::{LogId, Raft, Snapshot, Vote, node_id},
};
use baton_backplane::channel::Handler;
use baton_host::{lock, repeats::Repeats};
use baton_protocol::{entry::Entry, raft::ThirdVote};
use baton_types::ids::{Incarnation, VoterId};

pub(crate) struct RpcService {
    pub me: VoterId,
    pub voters: Vec<VoterId>,
    /// Whether this voter's log was empty when it started.
    pub is_first_start: bool,
    /// See [`crate::QuorumConfig::may_split`].
    pub may_split: bool,
    pub log: Log,
    pub snapshots: SnapshotStore,
    pub view: SharedAppliedState,
    pub tie_breaker: Arc<TieBreaker>,
    /// Unset until this voter may take part in Raft.
    pub raft: OnceLock<Raft>,
    /// Set before `raft`.
    pub catch_up: OnceLock<CatchUp>,
    pub proposal_hook: OnceLock<ProposalHook>,
    /// The differing member lists that peers have sent. A starting peer sends its list many times
    /// per second, and each list is logged only once.
    pub mismatches: Mutex<BTreeMap<(VoterId, Vec<VoterId>), Repeats>>,
}

/// Transforms an entry that another voter has forwarded, before it is appended to the log.
pub type ProposalHook = Box<dyn Fn(Entry) -> BoxFuture<'static, Entry> + Send + Sync>;

impl RpcService {
    /// Returns the request handler for the channel.
    pub fn handler(self: &Arc<Self>) -> Handler {
        let service = Arc::clone(self);
        Arc::new(move |peer, method, body| {
            let service = Arc::clone(&service);
            Box::pin(async move { service.handle(peer, method, body).await })
        })
    }

    async fn handle(&self, peer: VoterId, method: u8, body: Bytes) -> Result<Bytes, String> {
        let text = |error: serde_json::Error| error.to_string();
        if method == method::IDENTITY {
            let query: IdentityQuery = wire::decode(&body).map_err(text)?;
            if query.voters != self.voters && self.is_new_mismatch(peer, &query.voters) {
                let list = |voters: &[VoterId]| voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                tracing::warn!(
                    member = %peer.name(),
                    remote_ids = list(&query.voters),
                    local_ids = list(&self.voters),
                    "member list mismatch; use the same [[voter]] sections on all members"
                );
            }
            let members = self.raft.get().map(Members::from_raft).filter(|members| !members.lists.is_empty());
            if members.is_none() && !self.is_first_start {
                // This voter has a log, so a cluster may exist. The caller must not conclude that
                // there is none.
                return Err("this member is starting".to_owned());
            }
            if !query.has_log {
                self.tie_breaker.on_empty_log(peer);
            }
            let alone = self.tie_breaker.is_alone();
            let answer = IdentityResponse {
                voters: self.voters.clone(),
                incarnation: self.incarnation(peer),
                members,
                alone,
                vacant: self.vacancy(peer),
            };
            return wire::encode(&answer).map_err(text);
        }
        let raft = self.raft.get().ok_or("this member is starting")?;
        if self.tie_breaker.rejects(peer) {
            return Err("this node has re-created the cluster".to_owned());
        }
        // The other node's entries would overwrite committed ones.
        if self.may_split && matches!(method, method::APPEND | method::SNAPSHOT) && self.tie_breaker.is_alone() {
            return Err("this node is running alone".to_owned());
        }
        let is_vote = matches!(method, method::VOTE | method::PRE_VOTE);
        let catch_up = self.catch_up.get().copied().unwrap_or_default();
        if is_vote {
            catch_up.check_vote(self.log.last().map_or(0, |id| id.index))?;
        }
        // A third member that is joining or leaving also votes, and refuses its vote if its log is
        // longer.
        let yields = || {
            let leads = raft.metrics().borrow().current_leader == Some(node_id(self.me));
            !leads && Members::from_raft(raft).third_vote() != ThirdVote::TieBreaker
        };
        let guard = self
            .tie_breaker
            .admit_request(peer, is_vote, yields)
            .await
            .ok_or("this node has fenced the other node and is running alone")?;
        match method {
            method::APPEND => {
                let request: Append = wire::decode(&body).map_err(text)?;
                catch_up.check_leader(request.vote.leader_id.term)?;
                let sent = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
                self.check_leaders_log(raft, request.vote, sent)?;
                let applied = raft.metrics().borrow().last_applied;
                if let Some(commit) = commit_only_request(&request, applied) {
                    // If this request is rejected, so is the full request, whose response reports
                    // that.
                    raft.append_entries(commit).await.map_err(|error| error.to_string())?;
                }
                let end = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
                let is_complete = end >= request.leader_commit && request.leader_commit.is_some();
                let reply = raft.append_entries(request).await.map_err(|error| error.to_string())?;
                if is_complete && reply.is_success() {
                    self.tie_breaker.set_copying(false);
                }
                wire::encode(&reply).map_err(text)
            }
            method::VOTE => {
                let request: RequestVote = wire::decode(&body).map_err(text)?;
                let reply = raft.vote(request).await.map_err(|error| error.to_string())?;
                wire::encode(&reply).map_err(text)
            }
            method::SNAPSHOT => {
                let (head, data) = wire::decode_snapshot(&body).ok_or("the snapshot is malformed")?;
                catch_up.check_leader(head.vote.leader_id.term)?;
                self.check_leaders_log(raft, head.vote, head.meta.last_log_id.into_iter())?;
                self.snapshots.receive(&head.meta, data).await?;
                let snapshot = Snapshot { meta: head.meta, snapshot: Box::new(Cursor::new(data.to_vec())) };
                let reply = raft.install_full_snapshot(head.vote, snapshot).await.map_err(|error| error.to_string())?;
                wire::encode(&reply).map_err(text)
            }
            method::PROPOSE => {
                let mut entry: Entry = wire::decode(&body).map_err(text)?;
                if let Some(hook) = self.proposal_hook.get() {
                    entry = hook(entry).await;
                }
                if !may_append(self.me, &entry) {
                    return Err("this change must be confirmed by the other node first".to_owned());
                }
                // The guard must last until the entry is in the log, but not until its commit, which may need
                // the tie-breaker. Raft handles its calls in order.
                let appended = async {
                    raft.with_raft_state(|_| ()).await.ok();
                    drop(guard);
                };
                let (response, ()) = futures::future::join(propose(raft, entry), appended).await;
                wire::encode(&response).map_err(text)
            }
            method::PRE_VOTE => {
                let query: PreVoteRequest = wire::decode(&body).map_err(text)?;
                if let Err(reason) = &raft.metrics().borrow().running_state {
                    // The agent may keep running briefly after Raft has stopped.
                    return Err(format!("Raft has stopped on this member: {reason}"));
                }
                wire::encode(&(query.last >= self.log.last())).map_err(text)
            }
            _ => Err(format!("unknown method {method}")),
        }
    }

    /// Raft itself rejects a leader whose vote is outdated.
    fn check_leaders_log(&self, raft: &Raft, vote: Vote, ids: impl Iterator<Item = LogId>) -> Result<(), String> {
        let is_current = self.may_split && vote >= raft.metrics().borrow().vote;
        if is_current { self.tie_breaker.check_leaders_log(ids) } else { Ok(()) }
    }

    /// Returns what a new machine must catch up with, if it may take this ID.
    fn vacancy(&self, voter: VoterId) -> Option<CatchUp> {
        let applied = {
            let view = lock(&self.view);
            if !view.state.is_vacant(voter) {
                return None;
            }
            view.applied?
        };
        let raft = self.raft.get()?;
        let term = raft.metrics().borrow().current_term;
        Some(CatchUp { term, index: applied.index.max(Members::from_raft(raft).index) })
    }

    fn is_new_mismatch(&self, peer: VoterId, voters: &[VoterId]) -> bool {
        let mut mismatches = lock(&self.mismatches);
        mismatches.entry((peer, voters.to_vec())).or_default().failed()
    }

    /// Returns a voter's newest incarnation in the state or in later log entries, whether or not
    /// they are committed.
    pub fn incarnation(&self, voter: VoterId) -> Incarnation {
        let (mut newest, applied) = {
            let view = lock(&self.view);
            (view.state.newest_incarnation(voter).unwrap_or(0), view.applied.map(|id| id.index))
        };
        self.log.for_each_entry_after(applied, |entry| {
            if let EntryPayload::Normal(Entry::Barrier { voter: of, incarnation }) = &entry.payload
                && *of == voter
            {
                newest = newest.max(*incarnation);
            }
        });
        newest
    }
}

/// Returns a copy of `request` without its entries, if it also commits earlier entries. The copy is
/// a heartbeat that the leader could have sent.
///
/// openraft applies nothing until a request's entries are on disk. Without the copy, a new owner
/// would wait for the write of the entries that follow its takeover.
fn commit_only_request(request: &Append, applied: Option<LogId>) -> Option<Append> {
    let Append { vote, prev_log_id, leader_commit, .. } = *request;
    let advances_commit = !request.entries.is_empty() && leader_commit.min(prev_log_id) > applied;
    advances_commit.then(|| Append { vote, prev_log_id, entries: Vec::new(), leader_commit })
}

/// Appends an entry to the local log, if this voter is the leader.
pub(crate) async fn propose(raft: &Raft, entry: Entry) -> ProposeResponse {
    match raft.client_write(entry).await {
        Ok(written) => ProposeResponse::Applied(written.data),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
            ProposeResponse::NotLeader(forward.leader_id)
        }
        Err(_) => ProposeResponse::Unknown,
    }
}
