//! Logs when and why this node loses its lease, and when it regains it.

use std::fmt;

use tracing::{info, warn};

use baton_cluster::{
    health::quorum::Quorum,
    ids::{Nanos, Role},
};
use baton_config::duration;
use baton_serving::{
    components::{Component, Context},
    health::findings::send_failure,
    node::Snapshot,
};

#[derive(Debug, Default)]
pub struct LeaseLog {
    held: bool,
    lost_at: Option<Nanos>,
    /// Whether a failure to send heartbeats has been logged.
    cannot_send: bool,
    disturbances: u64,
}

/// Why a lease ended.
#[derive(Debug, PartialEq, Eq)]
enum Loss {
    /// This machine has just resumed after a stall.
    Stall,
    /// No majority is reachable. These members are the unreachable ones.
    CutOff(Vec<String>),
    /// A majority is reachable, but does not acknowledge this node's heartbeats.
    Unacknowledged,
}

impl Loss {
    /// The next step for the operator.
    const fn hint(&self) -> &'static str {
        match self {
            Self::Stall => "check the hypervisor, swap and load; `baton doctor` suggests a longer lease",
            Self::CutOff(_) => "if they are running, check the backplane links, switch and firewalls",
            Self::Unacknowledged => "check outgoing firewall rules; if this recurs, run `baton doctor`",
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stall => f.write_str("this machine stalled for longer than the lease"),
            Self::CutOff(unreachable) => write!(f, "cannot reach {}", unreachable.join(", ")),
            Self::Unacknowledged => f.write_str("the other members do not acknowledge this node's heartbeats"),
        }
    }
}

/// Derives the cause from each other voter's last heartbeat. By the time that the lease expires, an
/// unreachable voter has sent none for most of the lease duration.
fn classify(now: Nanos, lease: Nanos, stalled_until: Option<Nanos>, last_seen: &[(String, Nanos)]) -> Loss {
    if stalled_until.is_some_and(|until| now.saturating_sub(until) < lease / 4) {
        return Loss::Stall;
    }
    let unreachable = last_seen.iter().filter(|(_, last)| now.saturating_sub(*last) > lease / 2);
    let unreachable: Vec<String> = unreachable.map(|(name, _)| name.clone()).collect();
    // The lease ends before the core counts these members as unreachable.
    let voters = last_seen.len() + 1;
    let quorum = Quorum { voters, online: voters - unreachable.len(), has_leader: false, holds_tie_breaker: false };
    if quorum.has_majority() { Loss::Unacknowledged } else { Loss::CutOff(unreachable) }
}

impl LeaseLog {
    /// Returns how often the lease was lost although a majority was reachable.
    pub fn disturbances(&self) -> u64 {
        self.disturbances
    }
}

impl Component for LeaseLog {
    fn update(&mut self, context: &mut Context<'_>) {
        let (snapshot, now) = (context.snapshot, context.snapshot.now());
        let failure = send_failure(snapshot);
        if !std::mem::replace(&mut self.cannot_send, failure.is_some())
            && let Some(detail) = failure
        {
            warn!(detail, "cannot send heartbeats");
        }
        let held = snapshot.holds_lease();
        if std::mem::replace(&mut self.held, held) == held || snapshot.core.settings().role != Role::Node {
            return;
        }
        match self.lost_at.take() {
            Some(lost) if held => info!(after = %duration::show_micros(now - lost), "lease regained"),
            None if held => info!("lease acquired; this member is in contact with a majority"),
            _ => {
                let loss = cause(snapshot);
                self.lost_at = Some(now);
                if loss == Loss::Unacknowledged && is_standby_of_pair(snapshot) {
                    info!("the lease of this standby waits for the other node, which may be reloading");
                    return;
                }
                self.disturbances += u64::from(!matches!(loss, Loss::CutOff(_)));
                warn!(cause = loss.to_string(), hint = loss.hint(), "lease lost; this node has stopped serving");
            }
        }
    }
}

/// Such a node has a lease only from its partner's acknowledgments (rule 15), which every reload
/// interrupts. That affects no client, and is no reason for a longer lease.
fn is_standby_of_pair(snapshot: &Snapshot) -> bool {
    let owns_a_group = snapshot.config().shared.groups.keys().any(|group| snapshot.owned_epoch(group).is_some());
    snapshot.peers().count() == 1 && !owns_a_group
}

/// Returns why the lease has ended, in the first snapshot without it.
fn cause(snapshot: &Snapshot) -> Loss {
    let last_seen: Vec<_> = snapshot.peers().map(|peer| (snapshot.name(peer), snapshot.peer(peer).last_seen)).collect();
    classify(snapshot.now(), snapshot.core.lease_ns(), snapshot.datapath.stall_ended, &last_seen)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{B, Fixture, cluster, pair};

    const LEASE: Nanos = 100;

    fn classify_ages(stall: Option<Nanos>, ages: [Nanos; 2]) -> Loss {
        let last_seen = ["b", "arbiter"].into_iter().zip(ages).map(|(name, age)| (name.to_owned(), 1_000 - age));
        classify(1_000, LEASE, stall, &last_seen.collect::<Vec<_>>())
    }

    #[test]
    fn each_loss_of_a_lease_has_its_cause() {
        assert_eq!(classify_ages(None, [101, 102]), Loss::CutOff(vec!["b".to_owned(), "arbiter".to_owned()]));
        assert_eq!(classify_ages(None, [900, 5]), Loss::Unacknowledged, "one unreachable member leaves a majority");
        assert_eq!(classify_ages(Some(990), [150, 150]), Loss::Stall);
        assert_eq!(classify_ages(Some(900), [101, 102]), Loss::CutOff(vec!["b".to_owned(), "arbiter".to_owned()]));
    }

    #[test]
    fn missing_acknowledgments_are_a_disturbance_except_on_the_standby_of_a_pair() {
        for (config, is_standby, expected) in [(pair(), true, 0), (pair(), false, 1), (cluster(), true, 1)] {
            let mut node = Fixture::new(&config);
            let mut log = LeaseLog::default();
            if is_standby {
                node.hand_over(B);
            }
            node.update(&mut log);
            node.datapath.lease_end = 0;
            node.update(&mut log);
            assert!(log.lost_at.is_some());
            assert_eq!(log.disturbances(), expected);
        }
    }
}
