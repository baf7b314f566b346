//! Decides whether the network delivers a group's VIPs to their owner.
//!
//! The gate sees packets before any local firewall, and tells those that the network delivers from
//! those that the previous owner forwards. Unanswered pings alone prove nothing while clients arrive.

use std::time::Duration;

use super::{
    host::{Announcement, GroupLayout, Traffic},
    probes::{Clients, Pings, ProbeFailure, ProbeSummary},
};
use crate::time::Instant;

/// Traffic counts as present for this long after its last packet.
const RECENT: Duration = Duration::from_millis(1_500);
/// A prober tries its pings for 900 ms. If they have just failed, a packet of this age came after the first.
const CURRENT: Duration = Duration::from_millis(400);
/// A client's packet counts as evidence for this long.
const CLIENT_MEMORY: Duration = Duration::from_secs(10);
/// A VIP is busy once traffic has been present for this long.
const BUSY_AFTER: Duration = Duration::from_secs(2);
/// How long a provider's network or a switch may take to follow a new owner.
const PROVIDER_CONFIRM_TIME: Duration = Duration::from_secs(15);
const ETHERNET_CONFIRM_TIME: Duration = Duration::from_secs(2);
/// The number of consecutive probes that must fail before the VIPs count as lost.
const FAILURES_MIN: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery<'a> {
    /// The network has had its time, and still sends the traffic to the previous owner.
    Misdirected,
    /// The provider's network has had its time, and pings are answered that never reach this node.
    AnsweredElsewhere,
    /// The provider's network has had its time, and none of the previous owner's traffic has followed.
    LeftBehind,
    /// Probes fail for this reason, and the gate confirms that the traffic has stopped.
    Lost(&'a str),
    /// Probes fail for this reason, but the gate does not confirm it.
    Unanswered(&'a str),
    /// Nothing fails, and no router or provider has to follow the owner.
    NothingToConfirm,
    PingsArrive,
    ClientsArrive,
    /// The network still has time to follow the new owner.
    Awaited,
    /// That time is over, and neither pings nor clients show anything.
    Unknown,
}

/// What the gate has seen during one ownership.
#[derive(Debug)]
pub(super) struct DeliveryWatch {
    /// Since when the network has been able to follow this owner.
    announced_at: Instant,
    /// `None` without a gate.
    traffic: Option<Traffic>,
    /// When the previous owner last forwarded a packet.
    forwarded_at: Option<Instant>,
    /// When the last client's packet arrived to which this node replied.
    answered_at: Option<Instant>,
    /// Since when clients' packets have arrived without a pause.
    present_since: Instant,
    /// Whether a member may be the sender of the pings that arrive. It may not ping the next owner.
    pub has_member_pings: bool,
    /// Whether the previous owner was busy.
    pub expects_clients: bool,
}

/// Returns how long the network may take to follow a new owner.
pub(super) fn confirm_time(group: &GroupLayout) -> Duration {
    if group.has_provider() {
        return PROVIDER_CONFIRM_TIME;
    }
    match group.announcement {
        Announcement::Arp => ETHERNET_CONFIRM_TIME,
        Announcement::Bgp { confirm_time, .. } => confirm_time,
        // An external load balancer follows in its own time.
        Announcement::External => Duration::MAX,
    }
}

fn is_recent(now: Instant, at: Option<Instant>) -> bool {
    at.is_some_and(|at| now < at + RECENT)
}

impl DeliveryWatch {
    pub fn new(now: Instant) -> Self {
        Self {
            announced_at: now,
            traffic: None,
            forwarded_at: None,
            answered_at: None,
            present_since: now,
            has_member_pings: true,
            expects_clients: false,
        }
    }

    /// Gives the network its full [`confirm_time`] again.
    pub fn restart_wait(&mut self, now: Instant) {
        self.announced_at = now;
    }

    pub fn observe(&mut self, now: Instant, traffic: Traffic) {
        if self.traffic.is_some_and(|before| before.forwarded != traffic.forwarded) {
            self.forwarded_at = Some(now);
        }
        if !is_recent(now, self.last_client_packet()) {
            self.present_since = now;
        }
        if traffic.is_answered {
            self.answered_at = traffic.client_at;
        }
        self.traffic = Some(traffic);
    }

    pub fn clients(&self, now: Instant) -> Clients {
        match self.answered_at {
            Some(at) if now < at + CURRENT => Clients::ServedNow,
            Some(at) if now < at + RECENT => Clients::ServedRecently,
            _ => Clients::Absent,
        }
    }

    pub fn is_busy(&self, now: Instant) -> bool {
        is_recent(now, self.last_client_packet()) && now >= self.present_since + BUSY_AFTER
    }

    fn last_client_packet(&self) -> Option<Instant> {
        let traffic = self.traffic?;
        traffic.client_at.max(traffic.echo_at.filter(|_| !self.has_member_pings))
    }

    /// Whether packets arrive through the previous owner.
    pub fn is_forwarded(&self, now: Instant) -> bool {
        is_recent(now, self.forwarded_at)
    }

    /// Whether packets have arrived after `since` and still do, and the last probe found no problem.
    pub fn continues(&self, now: Instant, since: Instant, probe: &ProbeSummary) -> bool {
        let traffic = self.traffic.unwrap_or_default();
        // Pings are the better evidence, because clients on this node's network need no route. But a busy
        // prober sends them late.
        let last = if probe.pings == Pings::Unknown {
            traffic.client_at
        } else if now < since + RECENT {
            traffic.echo_at.max(traffic.client_at)
        } else {
            traffic.echo_at
        };
        probe.failure.is_none() && is_recent(now, last) && last.is_some_and(|at| at > since)
    }

    pub fn verdict<'a>(&self, now: Instant, group: &GroupLayout, probe: &'a ProbeSummary) -> Delivery<'a> {
        let traffic = self.traffic.unwrap_or_default();
        let is_routed = group.uses_bgp() || group.has_provider();
        let is_overdue = now >= self.announced_at + confirm_time(group);
        let is_misdirected = self.is_misdirected(now, is_routed, probe);

        if is_misdirected && is_overdue {
            return Delivery::Misdirected;
        }
        if let Some(failure) = &probe.failure {
            if is_overdue && self.confirms_loss(now, probe.pings, failure) {
                return Delivery::Lost(&failure.reason);
            }
            return Delivery::Unanswered(&failure.reason);
        }
        if !is_routed {
            return Delivery::NothingToConfirm;
        }
        if is_misdirected {
            return Delivery::Awaited;
        }
        if probe.pings == Pings::Answered {
            // A provider can deliver the address to a machine that is not a member, and has no gate.
            let has_passed_gate = traffic.echo_at.is_some_and(|at| at >= probe.asked_at);
            if has_passed_gate || self.traffic.is_none() || !group.has_provider() {
                return Delivery::PingsArrive;
            }
            if traffic.client_at.is_none_or(|at| now >= at + CLIENT_MEMORY) {
                return if is_overdue { Delivery::AnsweredElsewhere } else { Delivery::Awaited };
            }
        }
        let nothing_has_arrived = traffic.client_at.is_none() && traffic.echo_at.is_none();
        if !is_overdue && (probe.awaits_first || nothing_has_arrived) {
            return Delivery::Awaited;
        }
        if self.expects_clients && nothing_has_arrived && self.traffic.is_some() {
            return Delivery::LeftBehind;
        }
        match traffic.client_at {
            Some(at) if now < at + CLIENT_MEMORY => Delivery::ClientsArrive,
            _ => Delivery::Unknown,
        }
    }

    /// Whether the traffic reaches this node only through the previous owner.
    fn is_misdirected(&self, now: Instant, is_routed: bool, probe: &ProbeSummary) -> bool {
        let traffic = self.traffic.unwrap_or_default();
        if !self.is_forwarded(now) || traffic.echo_at.is_some() {
            return false;
        }
        if is_routed {
            // No ping has arrived directly, so an answered one was forwarded.
            probe.pings == Pings::Answered || traffic.client_at.is_none()
        } else {
            traffic.client_at.is_none() && probe.answers_arp == Some(false)
        }
    }

    /// Whether the gate agrees with a failed probe that the VIPs' traffic does not arrive.
    fn confirms_loss(&self, now: Instant, pings: Pings, failure: &ProbeFailure) -> bool {
        let Some(traffic) = self.traffic else { return false };
        let ping_has_arrived = traffic.echo_at.is_some_and(|at| at >= failure.asked_at);
        if failure.count < FAILURES_MIN || ping_has_arrived {
            return false;
        }
        match pings {
            Pings::NoRoute => true,
            Pings::Missed => clients_stopped_with_pings(now, traffic),
            Pings::Answered | Pings::Unknown => false,
        }
    }
}

/// Tells a lost VIP from an idle one whose pings a firewall has begun to drop.
fn clients_stopped_with_pings(now: Instant, traffic: Traffic) -> bool {
    if is_recent(now, traffic.client_at) {
        return false;
    }
    match (traffic.client_at, traffic.echo_at) {
        // The pings stopped with the change of owner.
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(last_client), Some(last_ping)) => last_ping < last_client + CLIENT_MEMORY,
    }
}

#[cfg(test)]
mod tests;
