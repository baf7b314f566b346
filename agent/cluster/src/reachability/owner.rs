//! Judges the reachability of a node while it runs a group.

use std::time::Duration;

use super::{
    Evidence, Finding,
    delivery::{Delivery, DeliveryWatch, confirm_time},
    group::{Facts, PROVIDER_TOLERANCE},
    host::{Announcement, Confirmation, GroupLayout, Host, RoutingFault},
    probes::Pings,
    timers::Health,
};
use crate::{
    ids::{Epoch, VoterId},
    protocol::Protocol,
    time::Instant,
};

/// Routers remove the routes of a closed session within this time, unless they keep them on purpose.
const WITHDRAWAL_TIME: Duration = Duration::from_millis(150);
/// A previous owner lowers its route's preference within this time after it learns of its successor.
const RETREAT_TIME: Duration = Duration::from_millis(400);

/// One period in which this node runs a group.
#[derive(Debug)]
pub(super) struct Ownership {
    pub epoch: Epoch,
    pub delivery: DeliveryWatch,
    /// Whether the routing daemon or the provider has confirmed the announcement.
    is_confirmed: bool,
    /// Whether the attempts to get that confirmation fail.
    announcing: Health,
    /// Whether the routing daemon exports the routes.
    exports: Health,
    /// When an earlier owner's route could last have competed with this node's.
    contested_at: Instant,
}

impl Ownership {
    pub fn new(now: Instant, epoch: Epoch) -> Self {
        Self {
            epoch,
            delivery: DeliveryWatch::new(now),
            is_confirmed: false,
            announcing: Health::Working,
            exports: Health::Working,
            contested_at: now,
        }
    }

    pub fn observe(&mut self, host: &dyn Host, facts: &Facts<'_>, confirmation: &Confirmation) {
        let Facts { now, group, .. } = *facts;
        self.is_confirmed = *confirmation == Confirmation::Confirmed;
        match confirmation {
            Confirmation::Failed(error) => self.announcing.record_failure(now, error),
            Confirmation::Confirmed | Confirmation::Pending => self.announcing = Health::Working,
        }
        match &facts.routing {
            Some(RoutingFault::NotExported(error)) => self.exports.record_failure(now, error),
            // A failed session already explains a missing export.
            Some(RoutingFault::NoSession(_)) | None => self.exports = Health::Working,
        }
        if group.other_nodes.iter().any(|node| may_have_better_route(now, host, group, *node)) {
            self.contested_at = now;
        }

        let has_no_session = matches!(facts.routing, Some(RoutingFault::NoSession(_)));
        if !self.is_confirmed || has_no_session || !host.holds_lease() || facts.link.is_unreachable() {
            // The network cannot follow this owner yet.
            self.delivery.restart_wait(now);
        }
        self.delivery.has_member_pings = facts.probe.pings != Pings::Unknown;
        if let Some(traffic) = host.traffic(&group.id, self.epoch) {
            self.delivery.observe(now, traffic);
        }
    }

    /// Whether all other nodes have withdrawn their BGP routes or given them the worst rank.
    pub fn is_uncontested(&self, now: Instant) -> bool {
        now >= self.contested_at + RETREAT_TIME
    }

    /// Returns the first finding that applies, or `None` if the interfaces are the only evidence.
    pub fn verdict(&self, facts: &Facts<'_>, sessions: &Health) -> Option<Evidence> {
        let now = facts.now;
        if let Health::Failing { since, error } = sessions {
            let withdrawn_at = *since + WITHDRAWAL_TIME;
            if now < withdrawn_at || self.delivery.continues(now, withdrawn_at, &facts.probe) {
                let reason = format!("the routers keep the route, although {error}");
                return Some(Evidence::new(Finding::StaleRoute, reason));
            }
            return Some(Evidence::new(Finding::NoRoute, error));
        }
        if let Some(error) = self.exports.lasting_error(now, confirm_time(facts.group)) {
            return Some(Evidence::new(Finding::NotDelivered, error));
        }
        if let Some(error) = self.announcing.lasting_error(now, PROVIDER_TOLERANCE)
            && !self.delivery.continues(now, Instant::BOOT, &facts.probe)
        {
            return Some(Evidence::new(Finding::NotDelivered, error));
        }
        if !self.is_confirmed {
            return Some(Evidence::new(Finding::Confirming, "waiting for the announcement to be confirmed"));
        }
        self.delivery_verdict(facts)
    }

    fn delivery_verdict(&self, facts: &Facts<'_>) -> Option<Evidence> {
        if facts.group.has_provider() && facts.group.vips.is_empty() {
            // The provider translates a public address to the node's own, which the gate does not watch.
            return Some(Evidence::new(Finding::Unverified, "only the provider reports the address at this node"));
        }
        let evidence = match self.delivery.verdict(facts.now, facts.group, &facts.probe) {
            Delivery::NothingToConfirm => return None,
            Delivery::Misdirected => {
                Evidence::new(Finding::NotDelivered, "the network still delivers the VIPs to the previous owner")
            }
            Delivery::Lost(reason) => Evidence::new(Finding::NotDelivered, reason),
            Delivery::Unanswered(reason) => Evidence::new(Finding::Unanswered, reason),
            Delivery::PingsArrive => Evidence::new(Finding::Delivered, "the VIPs answer another member's pings"),
            Delivery::ClientsArrive => Evidence::new(Finding::Delivered, "clients' packets arrive"),
            Delivery::AnsweredElsewhere => Evidence::new(
                Finding::NotDelivered,
                "the provider reports the VIPs at this node, but another machine answers for them",
            ),
            Delivery::LeftBehind => Evidence::new(
                Finding::NotDelivered,
                "the provider reports the VIPs at this node, but no packet has arrived, although the previous owner \
                 was busy",
            ),
            Delivery::Awaited => Evidence::new(Finding::Confirming, "waiting for the network to deliver the VIPs"),
            Delivery::Unknown => Evidence::new(
                Finding::Unverified,
                "no member can ping the VIPs; allow ICMP echo requests from the members to verify them",
            ),
        };
        Some(evidence)
    }
}

/// Whether the routers may still have a route to `node` with a better rank than the worst.
fn may_have_better_route(now: Instant, host: &dyn Host, group: &GroupLayout, node: VoterId) -> bool {
    let Announcement::Bgp { settle_time, .. } = group.announcement else { return false };
    let peer = host.peer(node);
    if now > peer.last_seen + settle_time {
        // The node has been down for so long that the routers have dropped its route.
        return false;
    }
    let Some(report) = host.core().report_of(node) else { return true };
    let owner_changed_at = host.core().state().groups.get(&group.id).map_or(0, |state| state.since);
    let knows_new_owner = peer.sends_heartbeats && peer.gate_index >= owner_changed_at;
    let can_tell_routers = report.protocol >= Protocol::OPERATIONS
        && matches!(report.reachability.of(&group.id).finding, Finding::Connected | Finding::FailedBefore);
    !(knows_new_owner && can_tell_routers)
}
