//! Opens the log and starts Raft.

use std::sync::{Arc, Mutex, OnceLock};

use baton_backplane::channel::Channel;
use baton_host::tasks;
use tokio::sync::watch;

use crate::{
    Formation, Quorum, QuorumConfig, QuorumError, incarnation,
    instance::{raft_view, start_raft, watch_raft},
    log::{Log, LogConfig, LogError, SEGMENT_BYTES},
    members::Members,
    pulse,
    rpc::{client::Network, server::RpcService},
    settings,
    startup::{
        catch_up::CatchUp,
        first_start::{self, StartMode},
        resync::{OVERRULE_CHECK_TIMEOUT, ensure_not_overruled},
    },
    state_machine::{AppliedEvents, StateMachine},
    tie_breaker::{TIE_BREAKER, TieBreaker},
    votes::AwaitedVotes,
};

impl Quorum {
    /// Opens the log, checks on a first start whether this voter may take part, and starts Raft.
    ///
    /// A first start waits until enough peers have answered. Drop the future to cancel it.
    pub async fn start(config: QuorumConfig, channel: Arc<Channel>) -> Result<(Self, AppliedEvents), QuorumError> {
        Self::start_observed(config, channel, Formation::default()).await
    }

    /// Like [`Self::start`], and publishes in `formation` which members a first start is waiting
    /// for.
    pub async fn start_observed(
        config: QuorumConfig,
        channel: Arc<Channel>,
        formation: Formation,
    ) -> Result<(Self, AppliedEvents), QuorumError> {
        let me = config.me;
        let io_error = |source| LogError::Io { path: config.data_dir.clone(), source };
        let propose_deadline = config.propose_deadline;
        let mut voters = config.voters;
        let configured = voters.len();
        voters.sort_unstable();
        voters.dedup();
        if voters.len() != configured || !voters.contains(&me) {
            return Err(QuorumError::InvalidVoters { voters, me });
        }
        let log = Log::open(LogConfig {
            dir: config.data_dir.clone(),
            me,
            segment_bytes: SEGMENT_BYTES,
            on_thread: config.on_log_thread,
        })?;
        let (machine, events) = StateMachine::open(&config.data_dir, log.disk())?;
        let first = log.is_empty() && !machine.has_snapshot();
        if let Some(end) = machine.snapshot_end() {
            let agreed = log.reconcile_with_snapshot(end).await;
            agreed.map_err(io_error)?;
        }
        let view = machine.view();
        // The log takes precedence over the configuration, which may already name a third member.
        let partner = match first {
            true => voters.iter().copied().find(|voter| *voter != me && config.two_nodes),
            false => Members::from_log(&log, &view).partner(me),
        };
        let tie_breaker = TieBreaker::new(me, config.may_split, &log, &view);
        let service = Arc::new(RpcService {
            me,
            tie_breaker: tie_breaker.clone(),
            voters: voters.clone(),
            is_first_start: first,
            may_split: config.may_split,
            log: log.clone(),
            snapshots: machine.snapshot_store(),
            view: Arc::clone(&view),
            raft: OnceLock::new(),
            catch_up: OnceLock::new(),
            proposal_hook: OnceLock::new(),
            mismatches: Mutex::default(),
        });
        let (recorded, own) = (service.incarnation(me), channel.own_incarnation());
        if recorded >= own {
            return Err(QuorumError::StaleIncarnation { recorded, own });
        }
        for peer in channel.peers() {
            channel.record_incarnation(peer, service.incarnation(peer));
        }
        channel.serve(service.handler());
        if partner.is_some() && config.check_overruled && !first && tie_breaker.is_alone() {
            ensure_not_overruled(&channel, me, &voters, OVERRULE_CHECK_TIMEOUT).await?;
        }
        if first {
            let origin = first_start::query_peers(&channel, me, &voters, config.two_nodes, &formation).await;
            formation.set(None);
            match origin? {
                StartMode::Founding => {
                    let members = voters.iter().copied().chain(partner.map(|_| TIE_BREAKER)).collect::<Vec<_>>();
                    let seeded = log.seed(first_start::initial_membership(&members)).await;
                    seeded.map_err(io_error)?;
                }
                StartMode::Replacing(catch_up) => {
                    catch_up.write(&config.data_dir).map_err(io_error)?;
                    tracing::info!("replacing the previous machine with this member ID");
                }
                StartMode::Without(peer) => {
                    incarnation::skip_past_lost_counter(&config.data_dir).map_err(io_error)?;
                    for entry in first_start::lone_log(me, peer, config.lease_ns) {
                        log.seed(entry).await.map_err(io_error)?;
                    }
                    return Err(QuorumError::CreatedAlone { peer });
                }
                StartMode::Joining => {
                    tie_breaker.set_copying(true);
                    tracing::info!("found an existing cluster; waiting for an operator to add this member")
                }
            }
        }
        service.catch_up.set(CatchUp::read(&config.data_dir).map_err(io_error)?).ok();
        let votes = Arc::<AwaitedVotes>::default();
        let network = Network {
            channel: Arc::clone(&channel),
            log: log.clone(),
            tie_breaker: tie_breaker.clone(),
            votes: votes.clone(),
        };
        let settings = Arc::new(settings::raft_config(&config.cluster, config.lease_ns, config.snapshot_entries));
        let raft = start_raft(me, settings, network, log.clone(), machine).await?;
        if service.raft.set(raft.clone()).is_err() {
            return Err(QuorumError::Raft("already started".to_owned()));
        }
        let (changed, changes) = watch::channel(raft_view(&raft));
        let pulse = Arc::<pulse::Pulse>::default();
        let tasks = [
            tasks::spawn(watch_raft(raft.clone(), me, Arc::clone(&pulse), changed)).abort_handle(),
            tasks::spawn(Arc::clone(&pulse).run(raft.clone())).abort_handle(),
        ];
        Ok((
            Self {
                me,
                propose_deadline,
                configured: voters.into_iter().collect(),
                tie_breaker,
                first_partner: partner,
                raft,
                service,
                channel,
                log,
                view,
                changes,
                pulse,
                votes,
                tasks,
            },
            events,
        ))
    }
}
