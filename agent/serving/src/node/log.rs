//! The event loop's replicated log. Each operation is a task on the core thread, so the loop never
//! waits for Raft.

use std::{cell::Cell, rc::Rc, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::{NodeHandle, Parts, handle::Envelope, queue::Lane, rejected_start};
use baton_backplane::{channel::Channel, heartbeat::HeartbeatState};
use baton_cluster::{
    core::Core,
    entry::Entry,
    ids::{Incarnation, VoterId},
    pair::{ThirdVote, TieBreakerView},
};
use baton_host::{clock, realtime, repeats::LogThrottle, tasks::spawn_local};
use baton_node::{
    Input, PairEvent,
    io::{Log, LogView},
};
use baton_quorum::{PROPOSE_DEADLINE, ProposalHook, Quorum, QuorumConfig, state_machine::AppliedEvent};

/// How long another member's release waits for the core to name the next owner.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(20);
/// The delay after a failed membership change. The leader may have changed, or the quorum be lost.
const MEMBERSHIP_RETRY: Duration = Duration::from_millis(200);

pub struct RaftLog {
    quorum: Arc<Quorum>,
    node: NodeHandle,
    heartbeats: Arc<HeartbeatState>,
    changing_members: Rc<Cell<bool>>,
    throttle: LogThrottle,
    /// The live links and the incarnation of each member, when the loop last read its view.
    peers: [(u32, Incarnation); VoterId::MAX as usize + 1],
}

impl RaftLog {
    /// Starts Raft, and passes what it applies to the event loop. At the first start of a cluster,
    /// this waits for all members. `may_fence` is this node's permission to fence (rule 12).
    pub async fn start(parts: &Parts, channel: Arc<Channel>, may_fence: bool) -> anyhow::Result<Self> {
        let config = parts.store.config();
        let realtime = config.this.realtime;
        let may_split = config.shared.pair_fencing.uses_network;
        let defeat = rejected_start::take_defeat(&config);
        if may_split && defeat.is_some() {
            rejected_start::give_way(&config, &channel, parts.incarnation, defeat).await?;
        }
        let settings = QuorumConfig {
            data_dir: config.this.data_dir.clone(),
            cluster: config.shared.name.clone(),
            me: config.this.id,
            voters: config.shared.voters.keys().copied().collect(),
            two_nodes: config.shared.two_nodes,
            may_split,
            check_overruled: !may_split && !may_fence,
            lease_ns: config.shared.timing.lease_ns,
            snapshot_entries: None,
            propose_deadline: PROPOSE_DEADLINE,
            on_log_thread: Some(Box::new(move || {
                if realtime {
                    realtime::prioritize(realtime::WORKER_PRIORITY);
                }
            })),
        };
        let started = Quorum::start_observed(settings, channel, parts.formation.clone()).await;
        let (quorum, mut applied) =
            started.map_err(|error| rejected_start::prepare_next(&config, parts.incarnation, defeat, error))?;
        let quorum = Arc::new(quorum);
        quorum.set_proposal_hook(add_successor(parts.node.clone()));
        applied.limit_to(Lane::Log.places());
        let node = parts.node.clone();
        let log = Arc::downgrade(&quorum);
        spawn_local(async move {
            while let Some(event) = applied.recv().await {
                let input = match event {
                    AppliedEvent::Entry { index, entry, .. } => Input::Applied(index, entry),
                    AppliedEvent::Restored { state, .. } => Input::Restored(state),
                };
                node.relay(Lane::Log, Envelope::Input(input)).await;
            }
            node.send(Input::LogFailed(log.upgrade().and_then(|log| log.failure()).unwrap_or_default()));
        });
        let node = parts.node.clone();
        let mut changes = quorum.changes();
        spawn_local(async move {
            while changes.changed().await.is_ok() {
                node.wake();
            }
        });
        let node = parts.node.clone();
        let heartbeats = Arc::clone(&parts.heartbeats);
        Ok(Self {
            quorum,
            node,
            heartbeats,
            changing_members: Rc::default(),
            throttle: LogThrottle::new(),
            peers: Default::default(),
        })
    }

    pub fn quorum(&self) -> Arc<Quorum> {
        Arc::clone(&self.quorum)
    }
}

impl Log for RaftLog {
    fn view(&mut self, core: &Core) -> LogView {
        for (member, _) in &core.settings().voters {
            let now =
                (self.heartbeats.live_links(*member), core.report_of(*member).map_or(0, |report| report.incarnation));
            if self.peers.get_mut(usize::from(member.0)).is_some_and(|known| std::mem::replace(known, now) != now) {
                self.quorum.peers_changed();
            }
        }
        // Reading Raft's membership takes time, which only current and former pairs need to spend.
        let pair = core.settings().pair;
        let is_pair = pair.is_some() || core.state().pair().is_some();
        let third = if is_pair { self.quorum.third_vote() } else { ThirdVote::Machine };
        let mut tie_breaker = TieBreakerView { third, ..TieBreakerView::default() };
        if let Some(pair) = pair
            && third != ThirdVote::Machine
        {
            let state = self.quorum.pair_state();
            tie_breaker.mine = self.quorum.holds_tie_breaker();
            tie_breaker.alone = state.alone();
            tie_breaker.rejects_log = self.quorum.rejects_partner_log(&state);
            tie_breaker.is_contradicted = self.quorum.is_contradicted();
            tie_breaker.other_incarnation = state.incarnation(pair.other);
        }
        LogView {
            raft: self.quorum.view(),
            disk_hangs: self.quorum.is_disk_hung(),
            progress: self.quorum.progress(),
            tie_breaker,
        }
    }

    fn partner(&self) -> Option<VoterId> {
        self.quorum.partner()
    }

    fn propose(&mut self, entry: Entry) {
        let quorum = self.quorum();
        let node = self.node.clone();
        spawn_local(async move {
            if let Err(error) = quorum.propose(entry.clone()).await {
                debug!(%error, ?entry, "proposal failed");
                node.send(Input::ProposalFailed(entry));
            }
        });
    }

    fn elect(&mut self, core: &Core) {
        let quorum = self.quorum();
        let timeout = Duration::from_nanos(core.pre_vote_timeout());
        spawn_local(async move { quorum.elect(timeout).await.inspect_err(|error| debug!(%error, "not elected")) });
    }

    fn step_aside(&mut self, successor: VoterId) {
        info!(to = %successor.name(), "transferring leadership");
        self.quorum.pause_heartbeats();
    }

    fn resume_leadership(&mut self) {
        self.quorum.resume_heartbeats();
    }

    fn take_tie_breaker(&mut self, number: u64, other: VoterId, incarnation: Incarnation, force: bool) {
        let quorum = self.quorum();
        let node = self.node.clone();
        spawn_local(async move {
            match quorum.take_tie_breaker(other, incarnation, force).await {
                // The next view shows the tie-breaker.
                Ok(()) => node.wake(),
                Err(error) => {
                    info!(reason = error.to_string(), "this node cannot continue alone");
                    node.send(Input::Pair(PairEvent::TieBreakerRefused(number, error.to_string())));
                }
            }
        });
    }

    fn reconcile_members(&mut self, core: &Core) {
        if self.changing_members.get() {
            return;
        }
        let (voters, has_tie_breaker) = core.raft_members();
        let configured = core.settings().voters.iter().map(|(voter, _)| *voter);
        let reachable = configured.filter(|voter| self.heartbeats.live_links(*voter) != 0).collect();
        let Some(change) = self.quorum.next_membership_change(&voters, has_tie_breaker, &reachable) else { return };
        // Without a quorum, the change is retried five times per second.
        let is_logged = self.throttle.is_due(clock::now(), String::new());
        if is_logged {
            info!("updating Raft membership");
        }
        self.changing_members.set(true);
        let quorum = self.quorum();
        let node = self.node.clone();
        let changing = Rc::clone(&self.changing_members);
        spawn_local(async move {
            if let Err(error) = quorum.change_membership(change).await {
                if is_logged {
                    warn!(%error, "cannot update Raft membership; retrying");
                }
                sleep(MEMBERSHIP_RETRY).await;
            }
            changing.set(false);
            node.wake();
        });
    }
}

/// Lets the core name the next owner in another member's release. If the event loop is busy, the
/// release enters the log unchanged and an assignment follows it.
fn add_successor(node: NodeHandle) -> ProposalHook {
    Box::new(move |entry| {
        let node = node.clone();
        Box::pin(async move {
            if !matches!(entry, Entry::Release { .. }) {
                return entry;
            }
            let response = node.request(|reply| Input::AddSuccessor(entry.clone(), reply));
            timeout(SUCCESSOR_TIMEOUT, response).await.ok().flatten().unwrap_or(entry)
        })
    })
}
