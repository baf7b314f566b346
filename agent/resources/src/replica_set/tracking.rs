//! The primary's task that keeps the replica set in line with the replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use baton_cluster::{
    ids::{Epoch, VoterId},
    replication::{Mode, ReplicaSet, watch::ReplicaWatch},
    time::Instant,
};
use baton_host::{clock, repeats::Repeats};
use tokio::time::sleep;
use tracing::warn;

use super::{ReplicaView, Replicas, Task, within};
use crate::{
    HealthEvent,
    databases::{Outcome, Server},
};

const INTERVAL: Duration = Duration::from_secs(1);
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);

/// A primary that has answered within this time is not hung.
const RESPONSIVE_FOR: Duration = Duration::from_secs(4);

impl Replicas {
    /// Whether the local primary has just answered a query.
    pub fn is_responsive(&self) -> bool {
        Duration::from_nanos(clock::now().saturating_sub(self.answered_at.load(Ordering::Relaxed))) < RESPONSIVE_FOR
    }

    /// Tracks the replicas, and reports the exit of the primary's process immediately.
    pub async fn track(&self, epoch: Epoch) -> Outcome<Task<()>> {
        let this = self.clone();
        let mut process = None;
        if let Some(server) = &self.server {
            let running = server.process().await.ok_or("the server is not running")?;
            server.mark_synchronized(&running)?;
            process = Some(running);
        }
        Ok(Task(tokio::spawn(async move {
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
        let mut watch = ReplicaWatch::new(self.max_lag);
        let mut ready_at = BTreeMap::new();
        let mut failures = Repeats::default();
        loop {
            let round = async {
                match (self.view().await?, &self.server) {
                    (view, _) if !view.is_supported => Ok(()),
                    (view, Some(server)) => self.track_positions(epoch, view, server, &mut watch).await,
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
            sleep(INTERVAL).await;
        }
    }

    async fn track_positions(
        &self,
        epoch: Epoch,
        view: ReplicaView,
        server: &Server,
        watch: &mut ReplicaWatch,
    ) -> Outcome {
        let ReplicaView { me, set, mut peers, .. } = view;
        self.observe_all(&mut peers, None).await;
        let own = server.observe().await?;
        if !own.is_primary || !own.is_intact(true) {
            return Err("the server was restarted or demoted outside Baton".to_owned());
        }

        self.answered_at.store(clock::now(), Ordering::Relaxed);
        // Before the first promotion, the set lists nodes that nothing has verified.
        let listed = if set.primary.is_some() { set.current.clone() } else { BTreeSet::new() };
        let found = watch.assess(clock::now(), &own, &listed, &peers);
        let mut next = set.promoting(me, own.mode);
        if self.objection().await.is_none() {
            next.current.extend(found.current);
        }
        let changes_waiting = own.mode == Mode::Synchronous && found.should_wait != own.waits_for_replica;
        let stops_waiting = changes_waiting && !found.should_wait && server.can_stop_waiting();
        // The log must know before the primary confirms writes that no replica has. Even an unchanged
        // set is written then, which rejects an older entry that would add a replica.
        if next != set || stops_waiting {
            self.write(epoch, next).await?;
        }
        if changes_waiting {
            server.set_waiting(found.should_wait).await?;
        }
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
