//! Replicates the cluster state with openraft over the backplane, with a durable log and snapshots.

#![forbid(unsafe_code)]

pub mod disk;
mod election;
mod error;
pub mod incarnation;
mod instance;
pub mod log;
mod members;
mod pulse;
mod rpc;
mod settings;
pub mod snapshot;
mod start;
mod startup;
pub mod state_machine;
mod tie_breaker;
pub mod types;
mod votes;

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use baton_host::lock;
use tokio::{sync::watch, task::AbortHandle, time::timeout};

use self::{
    instance::raft_view,
    log::Log,
    members::Members,
    rpc::{
        server::{self, RpcService},
        wire::{self, ProposeResponse, method},
    },
    state_machine::SharedAppliedState,
    tie_breaker::{TIE_BREAKER, TieBreaker, may_append},
    types::{Applied, Raft, node_id, voter_id},
    votes::AwaitedVotes,
};
use baton_backplane::channel::{Channel, RpcError};
use baton_protocol::{
    entry::Entry,
    raft::{LogProgress, RaftView, ThirdVote},
    state::{State, TieBreakerState},
};
use baton_types::ids::{Incarnation, Index, Nanos, VoterId};

pub use self::{
    error::{ElectError, ProposeError, QuorumError},
    members::MembershipChange,
    rpc::server::ProposalHook,
    startup::{
        formation::Formation,
        resync::{ensure_not_overruled, prepare_resync},
    },
    tie_breaker::TieBreakerError,
};

/// How long a proposal may take before its outcome counts as unknown.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);
/// The timeout for a membership change, after which it is retried.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of an encoded entry, which is well below the size of a log segment.
const ENTRY_BYTES_MAX: usize = 256 << 10;

pub struct QuorumConfig {
    /// The directory for the log and the snapshot. It is created if it is missing.
    pub data_dir: PathBuf,
    /// The cluster name.
    pub cluster: String,
    pub me: VoterId,
    /// All configured members, including this one and those that do not vote yet.
    pub voters: Vec<VoterId>,
    /// Whether this is a two-node cluster, which has a tie-breaker vote instead of an arbiter.
    pub two_nodes: bool,
    /// Whether both nodes can become alone, because the network is the tie-breaker (rule 15).
    pub may_split: bool,
    /// Whether this node must give up its log if the other node runs alone. With fence devices, that
    /// applies after a reboot.
    pub check_overruled: bool,
    /// The cluster's lease duration. Raft's leader lease is never longer.
    pub lease_ns: Nanos,
    /// The number of entries between snapshots; `None` for the default.
    pub snapshot_entries: Option<u64>,
    /// How long a proposal may take, normally [`PROPOSE_DEADLINE`].
    pub propose_deadline: Duration,
    /// Runs first on the log thread, to set its scheduling; see [`LogConfig::on_thread`].
    pub on_log_thread: Option<Box<dyn FnOnce() + Send>>,
}

/// A running Raft member.
pub struct Quorum {
    me: VoterId,
    propose_deadline: Duration,
    configured: BTreeSet<VoterId>,
    tie_breaker: Arc<TieBreaker>,
    /// The other node of a two-node cluster, used until Raft has published its membership.
    first_partner: Option<VoterId>,
    raft: Raft,
    service: Arc<RpcService>,
    channel: Arc<Channel>,
    log: Log,
    view: SharedAppliedState,
    changes: watch::Receiver<RaftView>,
    pulse: Arc<pulse::Pulse>,
    votes: Arc<AwaitedVotes>,
    tasks: [AbortHandle; 2],
}

impl Quorum {
    /// Sets a hook that transforms the entries that other voters forward to this one. Only the
    /// first call has an effect.
    pub fn set_proposal_hook(&self, hook: ProposalHook) {
        self.service.proposal_hook.set(hook).ok();
    }

    /// Appends an entry through the leader and waits until it is applied there. A refusal is in
    /// [`Applied::outcome`].
    pub async fn propose(&self, entry: Entry) -> Result<Applied, ProposeError> {
        let body = wire::encode(&entry).map_err(|_| ProposeError::TooLarge(0))?;
        if body.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge(body.len()));
        }
        // Forward once, and once more if the leader has changed.
        let must_forward = !may_append(self.me, &entry);
        let mut answer = match self.view().leader {
            leader if must_forward => ProposeResponse::NotLeader(leader.map(node_id)),
            // A local attempt would wait for a write in progress, and a node whose disk hangs must still
            // release its groups.
            Some(leader) if leader != self.me => ProposeResponse::NotLeader(Some(node_id(leader))),
            _ => {
                let local = timeout(self.propose_deadline, server::propose(&self.raft, entry)).await;
                local.unwrap_or(ProposeResponse::Unknown)
            }
        };
        for _ in 0..2 {
            let leader = match answer {
                ProposeResponse::Applied(applied) => return Ok(applied),
                ProposeResponse::Unknown => return Err(ProposeError::Unknown),
                ProposeResponse::NotLeader(leader) => leader.and_then(voter_id).filter(|leader| *leader != self.me),
            };
            let leader = leader.ok_or(ProposeError::NoLeader)?;
            let reply = self.channel.call(leader, method::PROPOSE, body.clone(), self.propose_deadline).await;
            answer = match reply {
                Ok(reply) => wire::decode(&reply).map_err(|_| ProposeError::Unknown)?,
                // The peer refused before appending, because its Raft is not running yet.
                Err(RpcError::Failed { .. }) => return Err(ProposeError::NoLeader),
                Err(error) if error.had_no_effect() => return Err(ProposeError::NoLeader),
                Err(_) => return Err(ProposeError::Unknown),
            };
        }
        match answer {
            ProposeResponse::Applied(applied) => Ok(applied),
            ProposeResponse::Unknown => Err(ProposeError::Unknown),
            ProposeResponse::NotLeader(_) => Err(ProposeError::NoLeader),
        }
    }

    /// Returns which node of a pair runs alone and the nodes' incarnations, as of the end of the
    /// local log. In other clusters, no node is alone.
    pub fn pair_state(&self) -> TieBreakerState {
        self.tie_breaker.pair_state()
    }

    /// Returns whether this node holds the tie-breaker vote of a pair.
    pub fn holds_tie_breaker(&self) -> bool {
        self.tie_breaker.is_held()
    }

    /// See [`baton_protocol::raft::TieBreakerView::rejects_log`].
    pub fn rejects_partner_log(&self, pair: &TieBreakerState) -> bool {
        self.tie_breaker.rejects_partner_log(pair)
    }

    /// See [`baton_protocol::raft::TieBreakerView::is_contradicted`].
    pub fn is_contradicted(&self) -> bool {
        self.tie_breaker.is_contradicted()
    }

    /// Takes the tie-breaker vote after the other node has been fenced.
    ///
    /// `incarnation` is the other node's newest incarnation in the local log when fencing began.
    /// `forced` means that an operator accepts the loss of anything that the other node wrote
    /// alone.
    ///
    /// # Errors
    /// Fails if the other node has restarted since then, or if one of the nodes is already alone.
    pub async fn take_tie_breaker(
        &self,
        other: VoterId,
        incarnation: Incarnation,
        forced: bool,
    ) -> Result<(), TieBreakerError> {
        self.tie_breaker.take(other, incarnation, forced).await
    }

    /// Stops the leader's Raft heartbeats, so that another voter can be elected once the leader
    /// lease expires. They resume with [`Self::resume_heartbeats`], or automatically once another
    /// voter leads.
    pub fn pause_heartbeats(&self) {
        self.pulse.set_paused(&self.raft, true);
    }

    /// Undoes [`Self::pause_heartbeats`] if no other voter has become the leader.
    pub fn resume_heartbeats(&self) {
        self.pulse.set_paused(&self.raft, false);
        self.pulse.burst();
    }

    /// Reports that a peer has come, gone or restarted, so that a leader contacts it soon.
    pub fn peers_changed(&self) {
        self.pulse.burst();
    }

    /// Returns the current leader, term and last log index.
    pub fn view(&self) -> RaftView {
        raft_view(&self.raft)
    }

    pub fn is_leader(&self) -> bool {
        self.view().leader == Some(self.me)
    }

    /// Returns a receiver that is notified whenever [`Self::view`] changes.
    pub fn changes(&self) -> watch::Receiver<RaftView> {
        self.changes.clone()
    }

    /// Returns the replicated state and the index of the last applied entry.
    pub fn state(&self) -> (State, Index) {
        let view = lock(&self.view);
        (view.state.clone(), view.applied.map_or(0, |id| id.index))
    }

    /// Returns the reason if Raft has stopped, for example after a disk error. The agent cannot
    /// continue then.
    pub fn failure(&self) -> Option<String> {
        self.raft.metrics().borrow().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Returns whether the log has been blocked on the disk for so long that this voter should not
    /// lead.
    pub fn is_disk_hung(&self) -> bool {
        self.log.disk().is_hung(baton_host::clock::now())
    }

    pub fn progress(&self) -> LogProgress {
        let disk = self.log.disk();
        LogProgress { write_ns: disk.write_ns(), is_writing: disk.is_writing(), awaited_votes: self.votes.mask() }
    }

    /// Returns a warning if the disk that holds the log is hung or full.
    pub fn disk_warning(&self, now: Nanos) -> Option<String> {
        self.log.disk().warning(now)
    }

    /// Waits until Raft has stopped, and returns the reason.
    pub async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        if metrics.wait_for(|metrics| metrics.running_state.is_err()).await.is_err() {
            return "Raft has stopped".to_owned();
        }
        self.failure().unwrap_or_default()
    }

    /// Returns openraft's metrics.
    pub fn metrics(&self) -> openraft::RaftMetrics<u64, ()> {
        self.raft.metrics().borrow().clone()
    }

    /// Takes a snapshot now, to shorten the log.
    pub async fn snapshot(&self) -> Result<(), QuorumError> {
        self.raft.trigger().snapshot().await.map_err(|error| QuorumError::Raft(error.to_string()))
    }

    /// Stops Raft. The log is closed once the last of Raft's tasks has exited.
    pub async fn stop(self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
    }

    /// Returns the next change that brings Raft's membership closer to `voters`, if they differ and
    /// this voter is the leader.
    ///
    /// Machines in `reachable` that do not vote become learners. With `tie_breaker`, the
    /// tie-breaker of a pair is also a voter.
    pub fn next_membership_change(
        &self,
        voters: &BTreeSet<VoterId>,
        tie_breaker: bool,
        reachable: &BTreeSet<VoterId>,
    ) -> Option<MembershipChange> {
        if voters.is_empty() || !self.is_leader() {
            return None;
        }
        let learners = reachable.intersection(&self.configured).copied().collect();
        let with_tie_breaker =
            |voters: &BTreeSet<VoterId>| voters.iter().copied().chain(tie_breaker.then_some(TIE_BREAKER)).collect();
        let (voters, known) = (with_tie_breaker(voters), with_tie_breaker(&self.configured));
        members::next_step(&self.raft.metrics().borrow().membership_config, &voters, &learners, &known)
            .map(MembershipChange)
    }

    /// Returns the other node of a two-node cluster, according to the newest local membership.
    pub fn partner(&self) -> Option<VoterId> {
        let members = Members::from_raft(&self.raft);
        if members.lists.is_empty() { self.first_partner } else { members.partner(self.me) }
    }

    /// Returns who casts the third vote, according to the newest local membership.
    pub fn third_vote(&self) -> ThirdVote {
        let members = Members::from_raft(&self.raft);
        // Raft publishes its membership only some time after it starts.
        if members.lists.is_empty() && self.first_partner.is_some() {
            ThirdVote::TieBreaker
        } else {
            members.third_vote()
        }
    }

    /// Applies a membership change and waits until it is committed.
    pub async fn change_membership(&self, step: MembershipChange) -> Result<(), QuorumError> {
        // openraft never responds if the leader is deposed and then receives a snapshot.
        let done = timeout(MEMBERSHIP_CHANGE_TIMEOUT, self.raft.change_membership(step.0, true)).await;
        let done = done.map_err(|_| QuorumError::Raft("the membership change timed out".to_owned()))?;
        done.map(drop).map_err(|error| QuorumError::Raft(error.to_string()))
    }
}

impl Drop for Quorum {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_accept_fuzz_corpus() {
        baton_parsers::replay();
    }
}
