//! The primary's task that keeps the replica set in line with the replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_host::{clock, repeats::Repeats, tasks};
use baton_replication::{Instance, Mode, Peer, Presence, ReplicaSet, watch::ReplicaWatch};
use baton_types::{
    health::catalog,
    ids::{Epoch, VoterId},
    time::Instant,
};
use tokio::time::sleep;
use tracing::warn;

use super::{OPTIONAL_QUERY_TIMEOUT, Published, QUERY_TIMEOUT, ReplicaView, Replicas, Task, within};
use crate::{
    HealthEvent,
    databases::{Outcome, Server, audit::Finding},
};

const INTERVAL: Duration = Duration::from_millis(500);
/// The interval while commits wait for a node that an operator may switch off.
const ALERT_INTERVAL: Duration = Duration::from_millis(100);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the primary's commits wait for a replica.
enum Waiting {
    /// A change has failed, and may still take effect at the server's next reload.
    Uncertain,
    No,
    /// The server reports the setting, but some of its processes may not have applied it.
    Spreading(Task<Outcome>),
    Yes,
}

/// What the rounds of one primary remember.
struct Tracking {
    watch: ReplicaWatch,
    /// `None` before the first round.
    waiting: Option<Waiting>,
    interval: Duration,
    problem: Published,
}

impl Tracking {
    async fn observe_waiting(&mut self, server: &Server, own: &Instance, has_replica: bool) {
        let next = match self.waiting.take() {
            Some(Waiting::Uncertain) if server.manages_waiting(own) => Waiting::Uncertain,
            _ if !own.waits_for_replica => Waiting::No,
            // The previous agent has verified it before it listed the replica.
            None if has_replica => Waiting::Yes,
            None | Some(Waiting::No) => Waiting::spreading(server),
            Some(Waiting::Spreading(mut task)) if task.0.is_finished() => match (&mut task.0).await {
                Ok(Ok(())) => Waiting::Yes,
                _ => Waiting::No,
            },
            Some(unchanged) => unchanged,
        };
        self.waiting = Some(next);
    }

    async fn set_waiting(&mut self, server: &Server, waits: bool) -> Outcome {
        self.waiting = Some(Waiting::Uncertain);
        if let Err(error) = server.set_waiting(waits).await {
            let cause = format!("Baton cannot change whether commits wait for a replica: {error}");
            self.problem.set(&[Finding::new(
                &catalog::DATABASE_ACCESS,
                "commits",
                cause,
                "See the log of the database",
            )]);
            return Err(error);
        }
        self.waiting = Some(if waits { Waiting::spreading(server) } else { Waiting::No });
        Ok(())
    }
}

impl Waiting {
    fn spreading(server: &Server) -> Self {
        let server = server.clone();
        Self::Spreading(Task(tasks::spawn(async move { server.checkpoint().await })))
    }
}

impl Replicas {
    /// Tracks the replicas, and reports the exit of the primary's process immediately.
    pub async fn track(&self, epoch: Epoch) -> Outcome<Task<()>> {
        let this = self.clone();
        let mut process = None;
        if let Some(server) = &self.server {
            let running = server.process().await.ok_or("the server is not running")?;
            server.mark_synchronized(&running)?;
            process = Some(running);
        }
        Ok(Task(tasks::spawn(async move {
            let report_exit = async {
                if let Some(process) = process
                    && process.exited().await.is_ok()
                {
                    this.report(HealthEvent::Died {
                        status: "the database server has exited".to_owned(),
                        release: false,
                    });
                }
            };
            tokio::join!(report_exit, this.run_rounds(epoch));
        })))
    }

    async fn run_rounds(&self, epoch: Epoch) {
        let mut tracking = Tracking {
            watch: ReplicaWatch::new(self.max_lag),
            waiting: None,
            interval: INTERVAL,
            problem: self.publisher("tracking"),
        };
        let mut ready_at = BTreeMap::new();
        let mut failures = Repeats::default();
        loop {
            let round = async {
                match (self.view().await?, &self.server) {
                    (view, _) if !view.is_supported => Ok(()),
                    (view, Some(server)) => self.track_positions(epoch, view, server, &mut tracking).await,
                    (view, None) => self.track_readiness(epoch, view, &mut ready_at).await,
                }
            };
            match within(ROUND_TIMEOUT, round).await {
                Ok(()) => drop(failures.recovered()),
                Err(error) if failures.failed() => {
                    warn!(resource = self.info.name(), error, "cannot check the replicas")
                }
                Err(_) => {}
            }
            sleep(tracking.interval).await;
        }
    }

    async fn track_positions(
        &self,
        epoch: Epoch,
        mut view: ReplicaView,
        server: &Server,
        tracking: &mut Tracking,
    ) -> Outcome {
        self.withdraw_agent_host().await?;
        let set = view.set.clone();
        let may_stall = |node: VoterId, peer: &Peer| {
            set.mode == Mode::Synchronous && peer.presence == Presence::Optional && set.current.contains(&node)
        };
        let is_alert = view.peers.iter().any(|(node, peer)| may_stall(*node, peer));
        tracking.interval = if is_alert { ALERT_INTERVAL } else { INTERVAL };
        self.observe_all(&mut view, |node, peer| {
            Some(if may_stall(node, peer) { OPTIONAL_QUERY_TIMEOUT } else { QUERY_TIMEOUT })
        })
        .await;
        let own = server.observe().await?;
        if !own.is_primary || !own.is_intact(true) {
            return Err("the server was restarted or demoted outside Baton".to_owned());
        }

        // Before the first promotion, the set lists nodes that nothing has verified.
        let has_agent_stopped_waiting = self.has_agent_stopped_waiting().await;
        let is_verified = set.primary.is_some() && !has_agent_stopped_waiting;
        let listed = if is_verified { set.current.clone() } else { BTreeSet::new() };
        tracking.observe_waiting(server, &own, listed.len() > 1).await;
        let certain = Instance { waits_for_replica: matches!(tracking.waiting, Some(Waiting::Yes)), ..own.clone() };
        let found = tracking.watch.assess(clock::now(), &certain, &listed, &view.peers);
        if has_agent_stopped_waiting && let Some(replica) = found.current.first() {
            // The resource agent may have changed the setting without a reload.
            server.set_waiting(true).await?;
            self.overrule_agent(*replica).await?;
        }
        let mut next = set.promoting(view.me, own.mode);
        next.current.extend(found.current);
        let is_uncertain = matches!(tracking.waiting, Some(Waiting::Uncertain));
        let changes_waiting =
            server.manages_waiting(&own) && (is_uncertain || found.should_wait != own.waits_for_replica);
        // The log must know before the primary confirms writes that no replica has. Even an unchanged
        // set is written then, which rejects an older entry that would add a replica.
        if next != set || (changes_waiting && !found.should_wait) {
            self.write(epoch, next).await?;
        }
        if changes_waiting {
            tracking.set_waiting(server, found.should_wait).await?;
        }
        tracking.problem.set(&[]);
        Ok(())
    }

    /// Without positions, a replica is current while it is ready, and for `max_lag` afterward.
    async fn track_readiness(
        &self,
        epoch: Epoch,
        view: ReplicaView,
        ready_at: &mut BTreeMap<VoterId, Instant>,
    ) -> Outcome {
        let ReplicaView { me, set, peers, .. } = view;
        let now = Instant::from_nanos(clock::now());
        let mut next: ReplicaSet = set.promoting(me, Mode::Unknown);
        for (node, peer) in peers {
            let last_ready = ready_at.entry(node).or_insert(now);
            if peer.is_ready {
                *last_ready = now;
            }
            let is_within_lag = now.since(*last_ready) < Duration::from_nanos(self.max_lag);
            if peer.is_ready || (set.current.contains(&node) && is_within_lag) {
                next.current.insert(node);
            }
        }
        if next == set { Ok(()) } else { self.write(epoch, next).await }
    }
}
