//! Decides whether the network delivers a group's VIPs to their owner.
//!
//! The gate sees packets before any local firewall, and tells those that the network delivers from
//! those that the previous owner forwards. Unanswered pings alone prove nothing while clients arrive.

use baton_cluster::{
    ids::{Epoch, MILLISECOND, Nanos},
    reachability::{Evidence, Finding},
};
use baton_kernel::Deliveries;

use super::probes::{Pings, Summary};

/// Traffic counts as present for this long after its last packet.
const RECENT: Nanos = 1_500 * MILLISECOND;
/// Clients that vanish within this time before the probes do are taken to have the same cause.
const COINCIDENT: Nanos = 10_000 * MILLISECOND;

/// What the gate has seen in one epoch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub direct: Deliveries,
    /// The number of packets that other nodes have ever forwarded to this one.
    pub forwarded: u64,
}

/// One ownership of a group on this node.
#[derive(Debug, Default)]
pub struct Delivery {
    pub epoch: Epoch,
    /// Since when the announcement has been in effect.
    pub announced_at: Nanos,
    /// `None` without a gate.
    traffic: Option<Traffic>,
    forwarded_at: Nanos,
    answered_at: Nanos,
}

fn is_recent(now: Nanos, at: Nanos) -> bool {
    at != 0 && now < at + RECENT
}

impl Delivery {
    pub fn new(epoch: Epoch, now: Nanos) -> Self {
        Self { epoch, announced_at: now, ..Self::default() }
    }

    pub fn observe(&mut self, now: Nanos, traffic: Traffic) {
        if self.traffic.replace(traffic).is_some_and(|before| before.forwarded != traffic.forwarded) {
            self.forwarded_at = now;
        }
        if traffic.direct.is_answered {
            self.answered_at = traffic.direct.client_at;
        }
    }

    /// Whether clients' packets arrive, and the node replies.
    pub fn serves_clients(&self, now: Nanos) -> bool {
        is_recent(now, self.answered_at)
    }

    /// Whether packets arrive through the previous owner.
    pub fn is_forwarded(&self, now: Nanos) -> bool {
        is_recent(now, self.forwarded_at)
    }

    /// Whether the VIPs are still delivered although something failed at `since`.
    pub fn continues(&self, now: Nanos, since: Nanos, probe: &Summary) -> bool {
        let Deliveries { client_at, echo_at, .. } = self.traffic.unwrap_or_default().direct;
        // Clients on the node's own network arrive without a route.
        let last = if probe.pings == Pings::Unknown { client_at } else { echo_at };
        last > since && is_recent(now, last) && probe.problem.is_none()
    }

    /// Returns the evidence, if there is any. The network has `confirm_time` to follow a new owner.
    pub fn judge(&self, now: Nanos, probe: &Summary, is_routed: bool, confirm_time: Nanos) -> Option<Evidence> {
        let Deliveries { client_at, echo_at, .. } = self.traffic.unwrap_or_default().direct;
        let is_overdue = now >= self.announced_at.saturating_add(confirm_time);
        let is_bypassed = self.is_forwarded(now)
            && echo_at == 0
            && if is_routed {
                probe.pings == Pings::Answered || client_at == 0
            } else {
                client_at == 0 && probe.neighbors == Some(false)
            };
        let clients_are_gone =
            !is_recent(now, client_at) && (echo_at == 0 || (client_at != 0 && client_at + COINCIDENT > echo_at));
        let is_lost = self.traffic.is_some()
            && probe.failures >= 2
            && echo_at < probe.asked_at
            && (probe.pings == Pings::NoRoute || (probe.pings == Pings::Missed && clients_are_gone));
        let (finding, reason) = match &probe.problem {
            _ if is_bypassed && is_overdue => {
                (Finding::NotDelivered, "the network still delivers the VIPs to the previous owner")
            }
            Some(problem) if is_lost && is_overdue => (Finding::NotDelivered, problem.as_str()),
            Some(problem) => (Finding::Unanswered, problem.as_str()),
            None if !is_routed => return None,
            None if probe.pings == Pings::Answered && !is_bypassed => {
                (Finding::Delivered, "the VIPs answer another member's pings")
            }
            None if !is_overdue && (is_bypassed || probe.is_pending || client_at.max(echo_at) == 0) => {
                (Finding::Confirming, "waiting for the network to deliver the VIPs")
            }
            None if client_at != 0 && now < client_at + COINCIDENT => (Finding::Delivered, "clients' packets arrive"),
            None => (
                Finding::Unverified,
                "no member can ping the VIPs; allow ICMP echo requests from the members to verify them",
            ),
        };
        Some(Evidence::new(finding, reason))
    }
}
