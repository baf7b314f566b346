//! Interprets the pings of a probe. A firewall may drop echo requests, so a missing reply counts only
//! if the VIP has answered before.

use std::{collections::BTreeSet, net::IpAddr};

use super::ProbeReply;
use crate::ids::VoterId;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pings {
    /// No answer was to be expected.
    #[default]
    Unknown,
    /// At least one VIP answers.
    Answered,
    /// The VIPs have answered before, and none does now.
    Missed,
    /// As `Missed`, and a router reports that it has no route.
    NoRoute,
}

/// Whether the gate sees clients' packets to which the owner replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    ServedNow,
    /// The last such packet may be older than a fault that a probe has just found.
    ServedRecently,
    Absent,
}

/// What the owner knows about a group when a reply arrives.
#[derive(Clone, Copy, Debug)]
pub(super) struct PingContext {
    pub clients: Clients,
    /// Whether this owner has found out if pings reach it. Until then, it expects the VIPs to answer
    /// if they did so under an earlier owner.
    pub knows_filters: bool,
    pub previous: Pings,
}

#[derive(Debug)]
pub(super) struct PingVerdict {
    pub outcome: Pings,
    pub problems: Vec<String>,
    /// The VIPs whose pings a firewall has begun to drop.
    filtered: Vec<IpAddr>,
    /// Whether the probe shows if pings reach this owner.
    pub reveals_filters: bool,
}

/// The VIPs of this node from which each member has had an echo reply.
#[derive(Debug, Default)]
pub(super) struct PingHistory(BTreeSet<(VoterId, IpAddr)>);

impl PingHistory {
    pub fn judge(&self, by: VoterId, reply: &ProbeReply, context: PingContext) -> PingVerdict {
        let mut missed = Vec::new();
        let mut problems = Vec::new();
        for vip in reply.unanswered_pings() {
            let answered_elsewhere = !context.knows_filters && reply.known_to_answer.contains(&vip);
            let was_expected = self.0.contains(&(by, vip)) || answered_elsewhere;
            if was_expected {
                missed.push(vip);
            }
            if reply.no_route.contains(&vip) {
                problems.push(format!("a router has no route to {vip}"));
            } else if was_expected {
                problems.push(format!("{vip} no longer responds to ping; check the owner's routes and firewall"));
            }
        }

        let is_answered = reply.answered_pings().next().is_some();
        // Routers limit their error messages, so the previous probe counts too.
        let router_has_no_route = !reply.no_route.is_empty() || context.previous == Pings::NoRoute;
        if !missed.is_empty() && context.clients != Clients::Absent && !router_has_no_route {
            let outcome = if is_answered { Pings::Answered } else { Pings::Unknown };
            if context.clients == Clients::ServedRecently {
                // The clients may have stopped together with the pings. The next probe decides.
                return PingVerdict { outcome, problems: Vec::new(), filtered: Vec::new(), reveals_filters: false };
            }
            // A firewall drops the pings, but not the clients' packets.
            return PingVerdict { outcome, problems: Vec::new(), filtered: missed, reveals_filters: true };
        }
        let outcome = if is_answered {
            Pings::Answered
        } else if missed.is_empty() {
            Pings::Unknown
        } else if reply.no_route.is_empty() {
            Pings::Missed
        } else {
            Pings::NoRoute
        };
        PingVerdict { outcome, problems, filtered: Vec::new(), reveals_filters: is_answered && missed.is_empty() }
    }

    pub fn learn(&mut self, by: VoterId, reply: &ProbeReply, verdict: &PingVerdict) {
        self.0.extend(reply.answered_pings().map(|vip| (by, vip)));
        for vip in &verdict.filtered {
            self.0.remove(&(by, *vip));
        }
    }
}
