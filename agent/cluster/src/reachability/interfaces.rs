//! Decides what the states of the client interfaces mean for one group.
//!
//! A *secondary* interface is required by the group, but has none of its VIPs or routes. The group may
//! well work without it, so its failure counts only if another node is better off.

use std::collections::BTreeMap;

use super::{
    Evidence, Finding,
    host::{GroupLayout, Host},
    links::{LinkState, LinkWatch},
};
use crate::ids::VoterId;

pub(super) struct InterfaceVerdict {
    /// The evidence of the worst interface that counts.
    pub evidence: Evidence,
    pub has_secondary_fault: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    /// It leads to BGP routers. One working uplink is enough.
    Uplink,
    Vips,
    Routes,
    /// The group has no VIPs, so its clients may use any required interface.
    Unknown,
    Secondary,
    Unused,
}

fn purpose(host: &dyn Host, group: &GroupLayout, name: &str, link: &LinkWatch) -> Purpose {
    let has_vip = group.vip_interfaces.contains(name);
    if group.uses_bgp() && (has_vip || link.has_target() || !host.routers(name).is_empty()) {
        Purpose::Uplink
    } else if has_vip {
        Purpose::Vips
    } else if group.route_interfaces.contains(name) {
        Purpose::Routes
    } else if !group.required_interfaces.contains(name) {
        Purpose::Unused
    } else if group.vips.is_empty() {
        Purpose::Unknown
    } else {
        Purpose::Secondary
    }
}

pub(super) fn judge(host: &dyn Host, group: &GroupLayout, links: &BTreeMap<String, LinkWatch>) -> InterfaceVerdict {
    let mut uplinks = Vec::new();
    let mut counted = Vec::new();
    let mut has_secondary_fault = false;
    let mut silent_secondary = None;
    for (name, link) in links {
        let state = link.state();
        let has_failed = state.finding() == Finding::Silent;
        match purpose(host, group, name, link) {
            Purpose::Uplink => uplinks.push((name, state)),
            // The core sees a lost carrier too, and placement weighs it against the other nodes.
            Purpose::Secondary | Purpose::Unknown if state == LinkState::Down => has_secondary_fault = true,
            Purpose::Vips | Purpose::Unknown => counted.push((name, state)),
            Purpose::Routes if has_failed || group.vips.is_empty() => counted.push((name, state)),
            Purpose::Secondary if has_failed => {
                has_secondary_fault = true;
                if group.other_nodes.iter().any(|node| has_no_fault(host, group, *node)) {
                    silent_secondary = Some(Evidence { is_secondary: true, ..state.evidence(name) });
                }
            }
            Purpose::Routes | Purpose::Secondary | Purpose::Unused => {}
        }
    }
    let best_uplink = uplinks.into_iter().max_by_key(|(_, state)| state.finding().verdict());
    counted.extend(best_uplink);
    let evidence = match counted.into_iter().min_by_key(|(_, state)| state.finding().verdict()) {
        Some((name, worst)) => worst.evidence(name),
        None => Evidence::default(),
    };
    let evidence = silent_secondary.filter(|_| !evidence.is_unreachable()).unwrap_or(evidence);
    InterfaceVerdict { evidence, has_secondary_fault }
}

/// Whether another node is online, and reports no fault of any interface that the group requires.
fn has_no_fault(host: &dyn Host, group: &GroupLayout, node: VoterId) -> bool {
    let Some(report) = host.core().report_of(node) else { return false };
    host.peer(node).sends_heartbeats
        && !report.reachability.of(&group.id).is_unreachable()
        && !report.reachability.secondary_faults.contains(&group.id)
}
