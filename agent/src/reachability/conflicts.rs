//! Reports other machines that claim this node's VIPs, and releases the group if it is configured
//! to.

use std::{collections::BTreeMap, net::IpAddr};

use tracing::{error, warn};

use super::VipConflict;
use crate::{
    components::{Action, Component, Context, Event},
    groups::in_maintenance,
};
use baton_api::status::AddressConflict;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_host::repeats::LogThrottle;
use baton_netlink::link::Mac;
use baton_node::GroupEvent;
use baton_telemetry::{mark::Mark, outage::ServiceState};

/// How long the status shows a conflict.
const SHOWN_FOR: Nanos = 60_000 * MILLISECOND;

#[derive(Debug, Default)]
pub struct Conflicts {
    /// When each VIP was last claimed, and by which MAC address.
    claims: BTreeMap<IpAddr, (Nanos, Mac)>,
    counts: BTreeMap<GroupId, u64>,
    throttle: LogThrottle,
}

impl Conflicts {
    /// Returns how often other machines have claimed a group's VIPs.
    pub fn count(&self, group: &GroupId) -> u64 {
        self.counts.get(group).copied().unwrap_or(0)
    }

    /// Returns the last claim of a VIP by another machine, if it is recent.
    pub fn recent(&self, now: Nanos, address: IpAddr) -> Option<AddressConflict> {
        let (at, mac) = self.claims.get(&address)?;
        let ago_ns = now.saturating_sub(*at);
        (ago_ns < SHOWN_FOR).then(|| AddressConflict { mac: mac.to_string(), ago_ns })
    }
}

impl Component for Conflicts {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::VipConflict(conflict) = event else { return };
        let (VipConflict { group, epoch, address, mac, times, release }, now) = (conflict.clone(), context.now);
        let snapshot = context.snapshot;
        if snapshot.active.withheld.has(&address) {
            return;
        }
        self.claims.retain(|_, (at, _)| now.saturating_sub(*at) < SHOWN_FOR);
        self.claims.insert(address, (now, mac));
        *self.counts.entry(group.clone()).or_default() += times;
        if self.throttle.is_due(now, format!("{address} {mac}")) {
            error!(%group, %address, %mac, count = times, "VIP conflict; find the machine with this MAC address");
        }
        if release && snapshot.owned_epoch(&group) == Some(epoch) && !in_maintenance(&snapshot.core, &group) {
            warn!(%group, epoch, "releasing group because of a VIP conflict (`on_conflict`)");
            let reason = format!("{mac} claims {address}");
            context.act(Action::Emit(Event::GroupFailed(group.clone(), epoch, ServiceState::Failed(reason.clone()))));
            context.act(Action::Mark(now, Mark::ResourceFailed { group: group.clone(), epoch, reason }));
            context.act(Action::Group(group, GroupEvent::Yielded(epoch)));
        }
    }
}
