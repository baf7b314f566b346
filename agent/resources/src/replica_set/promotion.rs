//! Obtains the log's permission to promote the local instance.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use baton_replication::{
    Instance, Mode, ReplicaSet,
    promotion::{Decision, decide, prefers_primary},
};
use baton_types::ids::{Epoch, VoterId};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{CATCH_UP_INTERVAL, QUERY_TIMEOUT, ReplicaView, Replicas};
use crate::{
    HealthEvent, ResourceInfo,
    databases::{Outcome, Server},
};

/// How long a promotion waits before it asks for an operator. A primary also waits this long for
/// replicas that it does not need, in case its own data was replaced.
const PATIENCE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

enum Step {
    Promote(Mode),
    /// Release the group, in favor of this node if one is known to be better.
    Yield(Option<VoterId>, String),
    /// Compare again, because a promotion could lose data. The text has the reason and the remedy.
    Wait(String),
}

/// One comparison of the local server with the others.
#[derive(Clone, Copy)]
struct Attempt {
    is_first: bool,
    /// Whether the promotion has waited for less than [`PATIENCE`].
    is_patient: bool,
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
        let patient_until = Instant::now() + PATIENCE;
        let mut is_first = true;
        let mut warning = None;
        loop {
            let mut view = self.view().await?;
            if !view.set.current.contains(&view.me) {
                return Err("the replica on this node is outdated".to_owned());
            }
            let attempt = Attempt { is_first, is_patient: Instant::now() < patient_until };
            is_first = false;
            let step = match &self.server {
                Some(server) => self.compare(server, &mut view, attempt).await?,
                None => Step::Promote(Mode::Unknown),
            };
            match step {
                Step::Promote(mode) => {
                    self.write(epoch, set_after_promotion(&view, mode)).await?;
                    return Ok(view.set);
                }
                Step::Yield(to, reason) => {
                    warn!(resource = self.info.name(), reason, "not promoting this node; releasing the group");
                    self.write(epoch, view.set.yielding(view.me, to)).await?;
                    // The stop cancels this call, so that the node does not count as failed.
                    sleep(PATIENCE).await;
                    return Err(reason);
                }
                Step::Wait(_) if attempt.is_patient => sleep(CATCH_UP_INTERVAL).await,
                Step::Wait(reason) => {
                    if view.set.unproven != Some(view.me) {
                        self.write(epoch, ReplicaSet { unproven: Some(view.me), ..view.set }).await?;
                    }
                    if warning.is_none() {
                        warning = Some(self.warn_operator(&reason));
                    }
                    // The promotion itself needs time too.
                    if Instant::now() + PATIENCE >= until {
                        return Err(reason);
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Records whether the old primary may discard the writes that this server lacks (rule 14).
    async fn record_superseded(&self, server: &Server, view: &ReplicaView, own: &Instance) -> Outcome {
        let mut branches = BTreeSet::new();
        if view.set.is_lossless_failover(view.me) && self.was_primary_safe.load(Ordering::Relaxed) {
            // A server that has just started has not been audited yet.
            let is_audited = !own.settings.is_empty();
            if own.meets_assumptions || (!is_audited && self.audit_settings(server, own).await.meets_assumptions()) {
                branches.extend(own.tips.keys().cloned());
            }
        }
        server.mark_superseded(&branches)
    }

    /// Leaves the first start to another node, because this one has no data. The stop cancels this call.
    pub async fn yield_first_start(&self, epoch: Epoch) -> Outcome {
        let ReplicaView { me, set, .. } = self.view().await?;
        if set.primary.is_none() && set.current.len() > 1 {
            self.write(epoch, set.yielding(me, None)).await?;
            sleep(PATIENCE).await;
        }
        Ok(())
    }

    /// Lets a primary that has stopped with all its data be promoted again without a comparison.
    pub async fn approve_restart(&self, epoch: Epoch) -> Outcome {
        let ReplicaView { me, set, .. } = self.view().await?;
        self.write(epoch, ReplicaSet { approved: Some(me), ..set }).await
    }

    fn wait(&self, reason: &str) -> Step {
        let ResourceInfo { group, node, .. } = &self.info;
        Step::Wait(format!("{reason}; to give up those writes, run `baton group accept-loss {group} {node}`"))
    }

    fn ask_about(&self, other: VoterId) -> Step {
        let (ResourceInfo { group, node, .. }, other) = (&self.info, self.name_of(other));
        Step::Wait(format!(
            "{node} and {other} both have data from before the replication, and Baton cannot tell which is right; \
             to keep that of {node}, run `baton group accept-loss {group} {node}`; to keep that of {other}, run \
             `baton group stop {group}`, the same command for {other}, and `baton group start {group}`"
        ))
    }

    fn warn_operator(&self, reason: &str) -> Warned<'_> {
        let text = format!("{} is not promoted on {}: {reason}", self.info.name(), self.info.node);
        self.report(HealthEvent::Warning(Some(text)));
        Warned(self)
    }

    /// Queries the servers, and returns what follows from their positions.
    async fn compare(&self, server: &Server, view: &mut ReplicaView, attempt: Attempt) -> Outcome<Step> {
        // The previous primary or an operator has approved this node, so the others do not matter.
        let is_approved = view.set.approved == Some(view.me);
        if !is_approved {
            let replaces_another_primary = view.set.primary.is_some_and(|primary| primary != view.me);
            if replaces_another_primary && self.has_agent_stopped_waiting().await {
                return Ok(Step::Yield(None, "the primary has continued without a synchronous replica".to_owned()));
            }
            // The failed primary may hang, so the first attempt tries to decide without it.
            let skipped = if attempt.is_first { dispensable_primary(view) } else { None };
            self.observe_all(view, |node, _| if Some(node) == skipped { None } else { Some(QUERY_TIMEOUT) }).await;
        }
        let own = server.observe().await?;
        let decision = match replica_to_await(view, &own) {
            Some(node) if attempt.is_patient && !is_approved => Decision::WaitFor(node),
            _ => decide(view.me, &own, &view.set, &view.peers),
        };
        let would_drop_writes = server.promotion_drops_backlog() && own.applied < own.received;
        // A primary approves only a replica that has applied its writes (rule 14), so an approved
        // backlog is one that an operator has given up.
        let may_drop_writes = is_approved && !attempt.is_patient;
        Ok(match decision {
            Decision::YieldTo(node) => Step::Yield(Some(node), format!("{} has newer data", self.name_of(node))),
            Decision::WaitFor(node) => {
                self.wait(&format!("{} may have newer writes, and its server does not respond", self.name_of(node)))
            }
            Decision::AskAbout(node) => self.ask_about(node),
            Decision::Promote if would_drop_writes && !may_drop_writes => {
                self.wait("the server has not applied all the writes that it has received")
            }
            Decision::Promote => {
                self.record_superseded(server, view, &own).await?;
                Step::Promote(own.mode)
            }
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

/// Returns the previous primary, unless the decision would prefer it to a replica.
fn dispensable_primary(view: &ReplicaView) -> Option<VoterId> {
    let primary = view.set.primary?;
    let peer = view.peers.get(&primary)?;
    if prefers_primary(&view.set, peer) { None } else { Some(primary) }
}

/// A primary whose server has restarted may have had its data replaced. For such a primary, this
/// returns a current replica that could show this, and whose server has not responded yet.
fn replica_to_await(view: &ReplicaView, own: &Instance) -> Option<VoterId> {
    if view.set.primary != Some(view.me) || !own.has_restarted {
        return None;
    }
    for (node, peer) in &view.peers {
        if view.set.current.contains(node) && peer.is_online && peer.instance.is_none() {
            return Some(*node);
        }
    }
    None
}

fn set_after_promotion(view: &ReplicaView, mode: Mode) -> ReplicaSet {
    let mut next = view.set.promoting(view.me, mode);
    if mode == Mode::Unknown {
        // Without positions, a running replica is as current as its resource agent says.
        for (node, peer) in &view.peers {
            if peer.is_ready && peer.is_eligible {
                next.current.insert(*node);
            }
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_replication::Peer;

    const ME: VoterId = VoterId(1);
    const OTHER: VoterId = VoterId(2);

    fn view(primary: VoterId, is_online: bool) -> ReplicaView {
        let peer = Peer { is_online, is_ready: is_online, is_eligible: is_online, ..Peer::default() };
        let set = ReplicaSet { primary: Some(primary), ..ReplicaSet::initial([ME, OTHER]) };
        ReplicaView { me: ME, is_supported: true, set, peers: [(OTHER, peer)].into() }
    }

    #[test]
    fn only_a_restarted_primary_awaits_a_replica_and_only_one_that_is_online() {
        let restarted = Instance { has_restarted: true, ..Instance::default() };
        assert_eq!(replica_to_await(&view(ME, true), &restarted), Some(OTHER));
        assert_eq!(replica_to_await(&view(ME, false), &restarted), None);
        assert_eq!(replica_to_await(&view(OTHER, true), &restarted), None);
        assert_eq!(replica_to_await(&view(ME, true), &Instance::default()), None);
    }

    #[test]
    fn a_running_replica_stays_current_only_if_positions_are_unknown() {
        assert_eq!(set_after_promotion(&view(OTHER, true), Mode::Unknown).current, [ME, OTHER].into());
        assert_eq!(set_after_promotion(&view(OTHER, false), Mode::Unknown).current, [ME].into());
        assert_eq!(set_after_promotion(&view(OTHER, true), Mode::Synchronous).current, [ME].into());
    }
}
