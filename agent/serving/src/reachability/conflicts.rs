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
use baton_node::GroupEvent;
use baton_telemetry::{mark::Mark, outage::ServiceState};

/// How long the status shows a conflict.
const SHOWN_FOR: Nanos = 60_000 * MILLISECOND;

#[derive(Debug, Default)]
pub struct Conflicts {
    /// When each VIP was last claimed, and how.
    claims: BTreeMap<IpAddr, (Nanos, VipConflict)>,
    counts: BTreeMap<GroupId, u64>,
    throttle: LogThrottle,
    /// Whether a node of a pair ran alone at the last update.
    was_apart: bool,
}

impl Conflicts {
    /// Returns how often other machines have claimed a group's VIPs.
    pub fn count(&self, group: &GroupId) -> u64 {
        self.counts.get(group).copied().unwrap_or(0)
    }

    /// Returns the last claim of each VIP that another machine has claimed recently.
    pub fn recent(&self, now: Nanos) -> BTreeMap<IpAddr, AddressConflict> {
        let claim = |(at, conflict): &(Nanos, VipConflict)| AddressConflict {
            mac: conflict.mac.to_string(),
            ago_ns: now.saturating_sub(*at),
            is_previous_owner: conflict.is_previous_owner,
        };
        let claims = self.claims.iter().map(|(vip, last)| (*vip, claim(last)));
        claims.filter(|(_, claim)| claim.ago_ns < SHOWN_FOR).collect()
    }
}

impl Component for Conflicts {
    fn update(&mut self, context: &mut Context<'_>) {
        let is_apart = context.snapshot.core.state().alone.is_some();
        if self.was_apart && !is_apart {
            // The other node has given up its claims. Any other machine will repeat its own.
            self.claims.clear();
        }
        self.was_apart = is_apart;
    }

    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::VipConflict(conflict) = event else { return };
        let (VipConflict { group, epoch, address, mac, times, release, .. }, now) = (conflict.clone(), context.now);
        let snapshot = context.snapshot;
        if snapshot.active.withheld.has(&address) {
            return;
        }
        self.claims.retain(|_, (at, _)| now.saturating_sub(*at) < SHOWN_FOR);
        self.claims.insert(address, (now, conflict.clone()));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::{A, B, Fixture, VIP, cluster, web};
    use baton_cluster::entry::{AdminFlag, Entry, Scope};
    use baton_netlink::link::Mac;

    /// Returns a conflict in epoch 1 that was seen twice.
    fn conflict(release: bool) -> Event {
        Event::VipConflict(VipConflict {
            group: web(),
            epoch: 1,
            address: VIP,
            mac: Mac([2, 0, 0, 0, 0, 9]),
            is_previous_owner: false,
            times: 2,
            release,
        })
    }

    #[test]
    fn a_conflict_is_counted_and_shown_for_a_minute() {
        let (mut node, mut conflicts) = (Fixture::new(&cluster()), Conflicts::default());
        for count in [2, 4] {
            assert!(node.deliver(&mut conflicts, conflict(false)).is_empty());
            assert_eq!(conflicts.count(&web()), count);
        }
        assert_eq!(conflicts.recent(node.now + SHOWN_FOR - 1)[&VIP].mac, "02:00:00:00:00:09");
        assert!(conflicts.recent(node.now + SHOWN_FOR).is_empty());
    }

    #[test]
    fn the_claims_of_a_split_brain_end_when_the_pair_is_whole_again() {
        let (mut node, mut conflicts) = (Fixture::new(&cluster()), Conflicts::default());
        node.deliver(&mut conflicts, conflict(false));
        node.update(&mut conflicts);
        assert_eq!(conflicts.recent(node.now).len(), 1);
        conflicts.was_apart = true;
        node.update(&mut conflicts);
        assert!(conflicts.recent(node.now).is_empty());
    }

    #[test]
    fn a_group_that_is_configured_to_yield_is_released() {
        let actions = Fixture::new(&cluster()).deliver(&mut Conflicts::default(), conflict(true));
        let [
            Action::Emit(Event::GroupFailed(_, 1, _)),
            Action::Mark(_, Mark::ResourceFailed { reason, .. }),
            Action::Group(group, GroupEvent::Yielded(1)),
        ] = &actions[..]
        else {
            panic!("{actions:?}")
        };
        assert_eq!((group, reason.as_str()), (&web(), "02:00:00:00:00:09 claims 192.0.2.10"));
    }

    #[test]
    fn a_group_in_maintenance_is_not_released() {
        let (mut node, mut conflicts) = (Fixture::new(&cluster()), Conflicts::default());
        node.apply(Entry::AdminFlag { what: AdminFlag::Maintenance(Scope::Group(web())), on: true });
        assert!(node.deliver(&mut conflicts, conflict(true)).is_empty());
        assert_eq!(conflicts.count(&web()), 2);
    }

    #[test]
    fn a_conflict_from_an_earlier_epoch_does_not_release_the_group() {
        let mut node = Fixture::new(&cluster());
        node.hand_over(B);
        node.hand_over(A);
        assert!(node.deliver(&mut Conflicts::default(), conflict(true)).is_empty());
    }

    #[test]
    fn a_claim_of_a_withheld_vip_is_not_a_conflict() {
        let (mut node, mut conflicts) = (Fixture::new(&cluster()), Conflicts::default());
        node.active.withheld.moved.insert(VIP);
        assert!(node.deliver(&mut conflicts, conflict(true)).is_empty());
        assert!(conflicts.count(&web()) == 0 && conflicts.recent(node.now).is_empty());
    }
}
