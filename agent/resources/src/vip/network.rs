//! Repairs a group's VIPs after network changes. A removed VIP is restored immediately, and a VIP
//! that is added while the group does not run here is removed.

use tracing::warn;

use super::{
    ErrorList, Operation, ResourceError, Vip,
    interface::{Repair, Timestamps},
    subnets::VipUsage,
};
use baton_netlink::{NetlinkError, watch::Event};

impl Vip {
    /// Adds the routes and rules that are missing.
    pub(super) fn restore_routing(&mut self) -> Result<(), ResourceError> {
        let mut errors = ErrorList::default();
        self.restore_missing(&mut errors);
        errors.into_result(&self.name, Operation::Monitor)
    }

    fn restore_missing(&mut self, errors: &mut ErrorList) {
        for interface in &mut self.interfaces {
            interface.subnets.check_routes(&mut self.requests, errors);
        }
        if !self.started {
            return;
        }
        let lost = self.routing.restore(&mut self.requests, errors);
        if lost > 0 {
            self.repairs += 1;
            warn!(resource = %self.name, lost, "restored missing routes or rules");
        }
    }

    pub(super) fn network_changed(&mut self, event: &Event) -> Result<(), ResourceError> {
        let mut errors = ErrorList::default();
        // The kernel removes routes together with their interface or source address.
        let mut paths = match event {
            Event::Link { now, before } => {
                self.routing.link_changed(now, before.as_ref(), &mut self.requests).unwrap_or_else(|error| {
                    errors.push(error);
                    false
                })
            }
            Event::Resynced => true,
            Event::LinkRemoved(_) | Event::Address(_) | Event::AddressRemoved(_) | Event::RouteOrRuleRemoved => false,
        };
        for at in 0..self.interfaces.len() {
            // Do this first, so that the node's own address is no longer secondary to a VIP.
            self.interfaces[at].subnets.network_changed(event, &mut self.requests, &mut errors);
            match self.repair_for(at, event) {
                Ok(repair) => paths |= self.apply_repair(at, repair, &mut errors),
                Err(error) => errors.push(error),
            }
        }
        if paths && self.started {
            self.apply_subnets(VipUsage::Owner, &mut errors);
            self.routing.install_owner(&mut self.requests, &mut errors);
        } else if matches!(event, Event::RouteOrRuleRemoved | Event::Address(_) | Event::AddressRemoved(_)) {
            // A gateway becomes reachable again once the node has its own address back.
            self.restore_missing(&mut errors);
        }
        errors.into_result(&self.name, Operation::Monitor)
    }

    /// Returns the repair that an event requires on one interface.
    fn repair_for(&mut self, at: usize, event: &Event) -> Result<Repair, NetlinkError> {
        let (interface, requests) = (&mut self.interfaces[at], &mut self.requests);
        let repair = match event {
            Event::Link { now, before } => interface.link_changed(now, before.as_ref(), requests)?,
            Event::LinkRemoved(link) => {
                if interface.prepared.as_ref().is_some_and(|ready| ready.link.index == link.index) {
                    interface.forget();
                }
                Repair::Nothing
            }
            Event::AddressRemoved(gone) => interface.address_gone(gone),
            Event::Address(found) => interface.address_added(found, requests)?,
            Event::Resynced if self.known_absent => Repair::Orphan,
            Event::Resynced => interface.check(requests)?,
            Event::RouteOrRuleRemoved => Repair::Nothing,
        };
        Ok(match repair {
            Repair::Mismatched(_) | Repair::Present | Repair::Orphan if self.known_absent => Repair::Orphan,
            _ if self.started => repair,
            _ => Repair::Nothing,
        })
    }

    /// Performs a repair. Returns whether routes may have been lost too.
    fn apply_repair(&mut self, at: usize, repair: Repair, errors: &mut ErrorList) -> bool {
        let (interface, requests) = (&mut self.interfaces[at], &mut self.requests);
        match repair {
            Repair::Nothing | Repair::Present => return false,
            Repair::Announce => {
                interface.announce(errors);
                return false;
            }
            Repair::Orphan => {
                let count = interface.sweep(requests, errors);
                if count > 0 {
                    let device = &*interface.name;
                    warn!(
                        resource = %self.name,
                        interface = device,
                        count,
                        "removing VIPs that were added on a node that does not own the group"
                    );
                }
                return false;
            }
            Repair::Reorder => {
                // The loopback interface accepts packets for the VIPs in the meantime.
                self.loopback.add(requests, errors);
                self.loopback.finish(requests, errors);
                interface.move_to_end(requests, errors);
                self.loopback.remove(requests, errors);
                return true;
            }
            // The agent's own removals also cause this event, so the VIP may be present again.
            Repair::Missing(position) => {
                if !interface.restore(position, requests, errors) {
                    return false;
                }
            }
            Repair::Mismatched(position) => {
                interface.recreate_mismatched(requests, errors);
                interface.restore(position, requests, errors);
            }
            Repair::All => interface.bring_up(false, requests, &mut Timestamps::default(), errors),
        }
        self.repairs += 1;
        true
    }
}
