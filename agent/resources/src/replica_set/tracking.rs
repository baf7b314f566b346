//! The primary's task that keeps the replica set in line with the replicas.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use baton_cluster::{
    ids::{Epoch, Nanos, VoterId},
    replication::{Mode, ReplicaSet, watch::ReplicaWatch},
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
        let (this, mut process) = (self.clone(), None);
        if let Some(server) = &self.server {
            server.mark_synchronized(process.insert(server.process().await.ok_or("the server is not running")?))?;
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
        let (mut watch, mut ready_at, mut failures) =
            (ReplicaWatch::new(self.max_lag), BTreeMap::new(), Repeats::default());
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
        let listed = set.current.iter().copied().filter(|_| set.primary.is_some()).collect();
        let (found, mut next) = (watch.assess(clock::now(), &own, &listed, &peers), set.promoting(me, own.mode));
        if self.objection().await.is_none() {
            next.current.extend(found.current);
        }
        let switches = own.mode == Mode::Synchronous && found.should_wait != own.waits_for_replica;
        // An unchanged set is written too, which rejects an older entry that would add a replica.
        if next != set || (switches && !found.should_wait && server.can_stop_waiting()) {
            self.write(epoch, next).await?;
        }
        if switches { server.set_waiting(found.should_wait).await } else { Ok(()) }
    }

    async fn track_readiness(
        &self,
        epoch: Epoch,
        view: ReplicaView,
        ready_at: &mut BTreeMap<VoterId, Nanos>,
    ) -> Outcome {
        let (ReplicaView { me, set, peers, .. }, now) = (view, clock::now());
        let mut next: ReplicaSet = set.promoting(me, Mode::Unknown);
        for (node, peer) in peers {
            let last = ready_at.entry(node).or_insert(now);
            *last = if peer.is_ready { now } else { *last };
            next.current
                .extend((peer.is_ready || (set.current.contains(&node) && now - *last < self.max_lag)).then_some(node));
        }
        if next == set { Ok(()) } else { self.write(epoch, next).await }
    }
}
