//! The quorum: openraft over the backplane, with a durable log and snapshots, around the cluster's replicated state.

pub mod disk;
mod error;
mod first_start;
mod formation;
pub mod incarnation;
pub mod log;
mod members;
mod mismatches;
mod network;
mod relearn_log;
mod seat;
mod service;
mod settings;
pub mod snapshot;
pub mod state_machine;
pub mod types;
mod wire;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, OnceLock, PoisonError},
    time::Duration,
};

use futures::{
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use tokio::{sync::watch, task::AbortHandle, time::timeout};

pub use self::{
    error::{ElectError, ProposeError, QuorumError},
    formation::Formation,
    members::MembersStep,
    relearn_log::learn_anew,
    seat::SeatError,
    service::Complete,
};
use self::{
    first_start::Origin,
    log::{Log, LogConfig, LogError, SEGMENT_BYTES},
    members::Members,
    mismatches::Mismatches,
    network::Network,
    seat::{SEAT, Seat, may_append},
    service::Service,
    state_machine::{AppliedEvents, Machine, Shared},
    types::{Applied, Raft, node_id, voter_id},
    wire::{Proposed, WouldVote, method},
};
use baton_backplane::channel::{Channel, RpcError};
use baton_cluster::{
    entry::Entry,
    ids::{Incarnation, Index, Nanos, VoterId},
    state::{Seating, State},
    view::RaftView,
};

/// How long a proposal may take before its fate counts as unknown.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(1);
/// How long a voter may take to say whether it would vote.
const WOULD_VOTE_DEADLINE: Duration = Duration::from_millis(100);
/// Bytes of an encoded entry, at most; well below a segment of the log.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// What a quorum needs to know.
pub struct QuorumConfig {
    /// The folder for log and snapshot; made when missing.
    pub data_dir: PathBuf,
    /// The cluster's name.
    pub cluster: String,
    /// This voter.
    pub me: VoterId,
    /// All machines that vote or may come to vote, this one included.
    pub voters: Vec<VoterId>,
    /// Whether they are two machines without an arbiter, which share a third seat.
    pub two_nodes: bool,
    /// Whether this machine has booted since it was a part of the pair, so that the other may have been started alone meanwhile.
    pub asks_first: bool,
    /// The cluster's lease; raft's own leader lease is not longer.
    pub lease_ns: Nanos,
    /// Entries after which a snapshot is taken; `None` for the usual number.
    pub snapshot_entries: Option<u64>,
    /// How long a proposal may take; the usual time is [`PROPOSE_DEADLINE`].
    pub propose_deadline: Duration,
    /// Runs first on the log's thread, to set its scheduling; see [`LogConfig::on_thread`].
    pub on_log_thread: Option<Box<dyn FnOnce() + Send>>,
}

/// The running quorum.
pub struct Quorum {
    me: VoterId,
    propose_deadline: Duration,
    /// The machines of the configuration.
    known: BTreeSet<VoterId>,
    seat: Arc<Seat>,
    /// The other one of two machines at the start, until raft knows its members.
    first_partner: Option<VoterId>,
    raft: Raft,
    service: Arc<Service>,
    channel: Arc<Channel>,
    log: Log,
    view: Shared,
    changes: watch::Receiver<RaftView>,
    watcher: AbortHandle,
}

impl Quorum {
    /// Opens the log, finds out on a first start whether this voter may take part, and starts raft.
    ///
    /// On a first start this waits until enough other voters have answered; drop the future to give up.
    pub async fn start(config: QuorumConfig, channel: Arc<Channel>) -> Result<(Self, AppliedEvents), QuorumError> {
        Self::start_observed(config, channel, Formation::default()).await
    }

    /// Like [`Self::start`], and publishes in `formation` which members a first start is waiting for.
    pub async fn start_observed(
        config: QuorumConfig,
        channel: Arc<Channel>,
        formation: Formation,
    ) -> Result<(Self, AppliedEvents), QuorumError> {
        let me = config.me;
        let propose_deadline = config.propose_deadline;
        let mut voters = config.voters;
        let configured = voters.len();
        voters.sort_unstable();
        voters.dedup();
        if voters.len() != configured || !voters.contains(&me) {
            return Err(QuorumError::Voters { voters, me });
        }
        let log = Log::open(LogConfig {
            folder: config.data_dir.clone(),
            me,
            segment_bytes: SEGMENT_BYTES,
            on_thread: config.on_log_thread,
        })?;
        let (machine, events) = Machine::open(&config.data_dir, log.disk())?;
        let first = log.is_pristine() && !machine.has_snapshot();
        if let Some(end) = machine.snapshot_end() {
            let agreed = log.agree_with(end).await;
            agreed.map_err(|source| LogError::Io { path: config.data_dir.clone(), source })?;
        }
        let view = machine.view();
        // What the log says goes before the configuration, which may name a third machine already.
        let partner = match first {
            true => voters.iter().copied().find(|voter| *voter != me && config.two_nodes),
            false => Members::in_log(&log, &view).partner(me),
        };
        let seat = Seat::new(me, &log, &view);
        let service = Arc::new(Service {
            me,
            seat: seat.clone(),
            voters: voters.clone(),
            first,
            log: log.clone(),
            snapshots: machine.keeper(),
            view: Arc::clone(&view),
            raft: OnceLock::new(),
            complete: OnceLock::new(),
            mismatches: Mismatches::default(),
        });
        let (recorded, own) = (service.incarnation(me), channel.own_incarnation());
        if recorded >= own {
            return Err(QuorumError::OldIncarnation { recorded, own });
        }
        for peer in channel.peers() {
            channel.know(peer, service.incarnation(peer));
        }
        channel.serve(service.handler());
        if partner.is_some() && config.asks_first && seat.is_alone() {
            relearn_log::ask_whether_overruled(&channel, me, &voters).await?;
        }
        if first {
            let origin = first_start::ask(&channel, me, &voters, config.two_nodes, &formation).await;
            formation.set(None);
            match origin? {
                Origin::Founding => {
                    let members = voters.iter().copied().chain(partner.map(|_| SEAT)).collect::<Vec<_>>();
                    let seeded = log.seed(first_start::membership(&members)).await;
                    seeded.map_err(|source| LogError::Io { path: config.data_dir.clone(), source })?;
                }
                Origin::Joining => {
                    tracing::info!("found an existing cluster; waiting for an operator to add this member")
                }
            }
        }
        let network = Network { channel: Arc::clone(&channel), log: log.clone(), seat: seat.clone() };
        let settings = Arc::new(settings::raft(&config.cluster, config.lease_ns, config.snapshot_entries));
        let raft = start_raft(me, settings, network, log.clone(), machine).await?;
        if service.raft.set(raft.clone()).is_err() {
            return Err(QuorumError::Raft("already started".to_owned()));
        }
        let (changed, changes) = watch::channel(raft_view(&raft));
        let watcher = tokio::spawn(watch_raft(raft.clone(), me, changed)).abort_handle();
        Ok((
            Self {
                me,
                propose_deadline,
                known: voters.into_iter().collect(),
                seat,
                first_partner: partner,
                raft,
                service,
                channel,
                log,
                view,
                changes,
                watcher,
            },
            events,
        ))
    }

    /// From now on entries that other voters propose here go into the log as what this makes of them. Only the first call counts.
    pub fn complete_with(&self, complete: Complete) {
        // A second one has nothing to add.
        self.service.complete.set(complete).ok();
    }

    /// Appends an entry through the leader and waits until it is applied there. A refusal is in [`Applied::outcome`].
    pub async fn propose(&self, entry: Entry) -> Result<Applied, ProposeError> {
        let body = wire::encode(&entry).map_err(|_| ProposeError::TooLarge(0))?;
        if body.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLarge(body.len()));
        }
        // Here first: raft knows best whether it leads. Then one hop, and one more if the leader changed meanwhile.
        let elsewhere = !may_append(self.me, &entry);
        let mut answer = match self.view().leader {
            leader if elsewhere => Proposed::NotLeader(leader.map(node_id)),
            // But not where it waits for the disk: a node whose disk hangs must still be able to give up what it owns.
            Some(leader) if leader != self.me && self.disk_hangs() => Proposed::NotLeader(Some(node_id(leader))),
            _ => {
                let local = timeout(self.propose_deadline, service::propose(&self.raft, entry)).await;
                local.unwrap_or(Proposed::Unknown)
            }
        };
        for _ in 0..2 {
            let leader = match answer {
                Proposed::Applied(applied) => return Ok(applied),
                Proposed::Unknown => return Err(ProposeError::Unknown),
                Proposed::NotLeader(leader) => leader.and_then(voter_id).filter(|leader| *leader != self.me),
            };
            let leader = leader.ok_or(ProposeError::NoLeader)?;
            let reply = self.channel.call(leader, method::PROPOSE, body.clone(), self.propose_deadline).await;
            answer = match reply {
                Ok(reply) => wire::decode(&reply).map_err(|_| ProposeError::Unknown)?,
                // Refused before it came to an append: raft is not up there yet.
                Err(RpcError::Failed { .. }) => return Err(ProposeError::NoLeader),
                Err(error) if error.had_no_effect() => return Err(ProposeError::NoLeader),
                Err(_) => return Err(ProposeError::Unknown),
            };
        }
        match answer {
            Proposed::Applied(applied) => Ok(applied),
            Proposed::Unknown => Err(ProposeError::Unknown),
            Proposed::NotLeader(_) => Err(ProposeError::NoLeader),
        }
    }

    /// Stands for election, if a majority would vote for this voter now (its log is as long as theirs, and they answer).
    /// Whether it won shows in [`Self::view`]. Does nothing when this voter leads already.
    pub async fn elect(&self) -> Result<(), ElectError> {
        if self.view().leader == Some(self.me) {
            return Ok(());
        }
        let question = wire::encode(&WouldVote { last: self.log.last() });
        let question = question.map_err(|error| ElectError::Stopped(error.to_string()))?;
        let members = Members::of(&self.raft);
        if !members.contains(self.me) {
            return Err(ElectError::NoVoter);
        }
        let ask = |peer| {
            let answer = self.channel.call(peer, method::WOULD_VOTE, question.clone(), WOULD_VOTE_DEADLINE);
            async move { (peer, answer.await) }
        };
        let mut answers: FuturesUnordered<_> = self.channel.peers().filter(|p| members.contains(*p)).map(ask).collect();
        let mut granted = BTreeSet::from([self.me]);
        granted.extend(self.has_seat().then_some(SEAT));
        while !members.are_led_by(&granted) {
            match answers.next().await {
                Some((peer, Ok(answer))) if wire::decode::<bool>(&answer).unwrap_or(false) => {
                    granted.insert(peer);
                }
                Some(_) => {}
                None => return Err(ElectError::NoMajority { granted: granted.len() }),
            }
        }
        self.raft.trigger().elect().await.map_err(|error| ElectError::Stopped(error.to_string()))
    }

    /// Who is alone, and who has started, by the end of the log here; nobody where the cluster is no pair.
    pub fn seating(&self) -> Seating {
        self.seat.seating()
    }

    /// Whether this machine answers for the third seat of a pair.
    pub fn has_seat(&self) -> bool {
        self.seat.is_mine()
    }

    /// Answers for the third seat from now on: the other machine has been fenced. `incarnation` is its last start by the log here when its
    /// device was asked. `forced`: an operator gives up what the other may have written alone.
    ///
    /// # Errors
    /// The other has started again since, or one of the two is alone already.
    pub async fn take_seat(&self, other: VoterId, incarnation: Incarnation, forced: bool) -> Result<(), SeatError> {
        self.seat.take(other, incarnation, forced).await
    }

    /// Stops the leader's heartbeats, so that another voter can be elected once raft's leader lease is over. They come
    /// back by [`Self::resume`], and by themselves once another voter leads.
    pub fn step_aside(&self) {
        self.raft.runtime_config().heartbeat(false);
    }

    /// Leads on after [`Self::step_aside`], if nobody took over.
    pub fn resume(&self) {
        self.raft.runtime_config().heartbeat(true);
    }

    /// raft's view of itself, now.
    pub fn view(&self) -> RaftView {
        raft_view(&self.raft)
    }

    /// Whether this voter leads.
    pub fn is_leader(&self) -> bool {
        self.view().leader == Some(self.me)
    }

    /// Wakes at every change of [`Self::view`].
    pub fn changes(&self) -> watch::Receiver<RaftView> {
        self.changes.clone()
    }

    /// The replicated state now, and the index of the last entry in it.
    pub fn state(&self) -> (State, Index) {
        let view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        (view.state.clone(), view.applied.map_or(0, |id| id.index))
    }

    /// Why raft has stopped, if it has: a disk that failed. The agent cannot go on then.
    pub fn failure(&self) -> Option<String> {
        self.raft.metrics().borrow().running_state.as_ref().err().map(ToString::to_string)
    }

    /// Whether the log has waited for its disk for so long that this voter is of no use as the leader.
    pub fn disk_hangs(&self) -> bool {
        self.log.disk().hangs(baton_host::clock::now())
    }

    /// What an operator should know of the disk under the log.
    pub fn disk_warning(&self, now: Nanos) -> Option<String> {
        self.log.disk().warning(now)
    }

    /// Returns once raft has stopped, with the reason.
    pub async fn failed(&self) -> String {
        let mut metrics = self.raft.metrics();
        if metrics.wait_for(|metrics| metrics.running_state.is_err()).await.is_err() {
            return "Raft has stopped".to_owned();
        }
        self.failure().unwrap_or_default()
    }

    /// openraft's own metrics, for the status page.
    pub fn metrics(&self) -> openraft::RaftMetrics<u64, ()> {
        self.raft.metrics().borrow().clone()
    }

    /// Takes a snapshot now, to shorten the log.
    pub async fn snapshot(&self) -> Result<(), QuorumError> {
        self.raft.trigger().snapshot().await.map_err(|error| QuorumError::Raft(error.to_string()))
    }

    /// Stops raft; the log closes once the last of its tasks has ended.
    pub async fn stop(self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
    }
}

impl Drop for Quorum {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

/// Boxed: otherwise all of raft would be compiled again in each crate that waits for it.
fn start_raft(
    me: VoterId,
    settings: Arc<openraft::Config>,
    network: Network,
    log: Log,
    machine: Machine,
) -> BoxFuture<'static, Result<Raft, QuorumError>> {
    Box::pin(async move {
        let started = Raft::new(node_id(me), settings, network, log, machine).await;
        started.map_err(|error| QuorumError::Raft(error.to_string()))
    })
}

fn raft_view(raft: &Raft) -> RaftView {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    RaftView {
        leader: metrics.current_leader.and_then(voter_id),
        term: metrics.current_term,
        log_index: metrics.last_log_index.unwrap_or(0),
    }
}

/// Turns openraft's metrics into a watch that wakes only on what matters, and lets heartbeats come back after a hand-over.
async fn watch_raft(raft: Raft, me: VoterId, changed: watch::Sender<RaftView>) {
    let mut metrics = raft.metrics();
    while metrics.changed().await.is_ok() {
        let view = raft_view(&raft);
        changed.send_if_modified(|last| {
            if view.leader.is_some_and(|leader| leader != me) {
                raft.runtime_config().heartbeat(true);
            }
            std::mem::replace(last, view) != view
        });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
