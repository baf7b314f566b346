//! Obtains the log's permission to promote the local instance.

use std::time::Duration;

use baton_cluster::{
    ids::{Epoch, VoterId},
    replication::{
        Mode, ReplicaSet,
        promotion::{Decision, decide, prefers_primary},
    },
};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{CATCH_UP_INTERVAL, ReplicaView, Replicas};
use crate::{
    HealthEvent,
    databases::{Outcome, Server},
};

/// How long a promotion waits before it asks for an operator. A primary also waits this long for
/// replicas that it does not need, in case its own data was replaced.
const PATIENCE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

enum Step {
    Promote(Mode),
    Yield(Option<VoterId>, String),
    Wait(String),
}

/// Withdraws the resource's warning, even if the promotion is canceled.
struct Warned<'a>(&'a Replicas);

impl Drop for Warned<'_> {
    fn drop(&mut self) {
        self.0.report(HealthEvent::Warning(None));
    }
}

impl Replicas {
    /// Waits until the local instance is known to have every confirmed write, and records it as the
    /// primary. Returns the previous set, for [`Self::undo_promotion`].
    pub async fn permit_promotion(&self, epoch: Epoch, until: Instant) -> Outcome<ReplicaSet> {
        let (patient_until, mut is_first, mut warned) = (Instant::now() + PATIENCE, true, None);
        loop {
            let (mut view, is_patient) = (self.view().await?, Instant::now() < patient_until);
            if !view.set.current.contains(&view.me) {
                return Err("the replica on this node is outdated".to_owned());
            }
            let step = match &self.server {
                Some(server) => self.compare(server, &mut view, std::mem::take(&mut is_first), is_patient).await?,
                None => Step::Promote(Mode::Unknown),
            };
            let ReplicaView { me, set, peers, .. } = view;
            match step {
                Step::Promote(mode) => {
                    let mut next = set.promoting(me, mode);
                    // Without positions, a running replica is as current as its resource agent says.
                    let running =
                        peers.iter().filter(|(_, peer)| mode == Mode::Unknown && peer.is_ready && peer.is_eligible);
                    next.current.extend(running.map(|(node, _)| node));
                    return self.write(epoch, next).await.map(|()| set);
                }
                Step::Yield(to, reason) => {
                    warn!(resource = self.info.name(), reason, "not promoting this node; releasing the group");
                    self.write(epoch, set.yielding(me, to)).await?;
                    // The stop cancels this call, so that the node does not count as failed.
                    sleep(PATIENCE).await;
                    return Err(reason);
                }
                Step::Wait(_) if is_patient => sleep(CATCH_UP_INTERVAL).await,
                Step::Wait(reason) => {
                    let (group, node) = (&self.info.group, &self.info.node);
                    let reason =
                        format!("{reason}; to give up those writes, run `baton group accept-loss {group} {node}`");
                    if set.unproven != Some(me) {
                        self.write(epoch, ReplicaSet { unproven: Some(me), ..set }).await?;
                    }
                    warned.get_or_insert_with(|| {
                        self.report(HealthEvent::Warning(Some(format!(
                            "{} is not promoted on {node}: {reason}",
                            self.info.name()
                        ))));
                        Warned(self)
                    });
                    // The promotion itself needs time too.
                    if Instant::now() + PATIENCE >= until {
                        return Err(reason);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn compare(
        &self,
        server: &Server,
        view: &mut ReplicaView,
        is_first: bool,
        is_patient: bool,
    ) -> Outcome<Step> {
        let ReplicaView { me, set, peers, .. } = view;
        let (is_approved, was_primary) = (set.approved == Some(*me), set.primary == Some(*me));
        if !is_approved {
            if let Some(reason) = self.objection().await.filter(|_| set.primary.is_some() && !was_primary) {
                return Ok(Step::Yield(None, reason.to_owned()));
            }
            // The failed primary may hang, and is usually not needed.
            let failed =
                set.primary.filter(|node| is_first && peers.get(node).is_some_and(|peer| !prefers_primary(set, peer)));
            self.observe_all(peers, failed).await;
        }
        let own = server.observe().await?;
        let starting =
            peers.iter().find(|(node, peer)| set.current.contains(node) && peer.is_online && peer.instance.is_none());
        let decision = match starting.filter(|_| was_primary && own.has_restarted && is_patient && !is_approved) {
            Some((node, _)) => Decision::WaitFor(*node),
            None => decide(*me, &own, set, peers),
        };
        Ok(match decision {
            Decision::YieldTo(node) => Step::Yield(Some(node), format!("{} has newer data", self.name_of(node))),
            Decision::WaitFor(node) => {
                Step::Wait(format!("{} may have newer writes, and its server does not respond", self.name_of(node)))
            }
            Decision::Promote
                if server.promotion_drops_backlog() && own.applied < own.received && (is_patient || !is_approved) =>
            {
                Step::Wait("the server has not applied all the writes that it has received".to_owned())
            }
            Decision::Promote => Step::Promote(own.mode),
        })
    }

    /// Makes the other nodes eligible again, after a promotion that failed before the group was served.
    pub async fn undo_promotion(&self, epoch: Epoch, previous: ReplicaSet) -> Outcome {
        let view = self.view().await?;
        // A primary that was promoted again may have served clients throughout.
        if previous.primary == Some(view.me) {
            return Ok(());
        }
        self.write(epoch, ReplicaSet { version: view.set.version, unproven: None, ..previous }).await
    }
}
