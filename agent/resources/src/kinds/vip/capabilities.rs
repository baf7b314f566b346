//! What the VIPs do besides starting and stopping: planned moves, repairs and announcements.

use std::net::IpAddr;

use baton_netlink::watch::Event;
use baton_types::{announcement::AnnouncementProblem, ids::Epoch};

use super::{Selection, Vip, errors::ErrorList, subnets::VipUsage};
use crate::{Announced, Capabilities, Context, Drainable, Milestones, NetworkAware, Operation, Work};

impl Capabilities for Vip {
    fn drainable(&mut self) -> Option<&mut dyn Drainable> {
        Some(self)
    }

    fn network_aware(&mut self) -> Option<&mut dyn NetworkAware> {
        Some(self)
    }

    fn announced(&mut self) -> Option<&mut dyn Announced> {
        Some(self)
    }
}

impl Drainable for Vip {
    fn receive(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.receive_now();
        self.work(done, Operation::Receive)
    }

    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        let done = self.drain_now();
        self.work(done, Operation::Drain)
    }
}

impl NetworkAware for Vip {
    fn on_network(&mut self, event: &Event) -> Work<'_, ()> {
        let mut errors = ErrorList::default();
        // The kernel removes routes together with their interface or source address.
        let mut lost_routes = match event {
            Event::Link { now, before } => {
                self.announcers.for_each(|announcer| announcer.link_changed());
                let changed = self.routing.link_changed(now, before.as_ref(), &mut self.requests);
                changed.map_err(|error| errors.push(error)).unwrap_or(false)
            }
            Event::Resynced => true,
            Event::LinkRemoved(_) | Event::Address(_) | Event::AddressRemoved(_) | Event::RouteOrRuleRemoved => false,
        };
        lost_routes |= self.repair_addresses(event, &mut errors);
        if lost_routes && self.started() {
            self.apply_subnets(VipUsage::Owner, &mut errors);
            self.routing.install_owner(&mut self.requests, &mut errors);
        } else if matches!(event, Event::RouteOrRuleRemoved | Event::Address(_) | Event::AddressRemoved(_)) {
            // A gateway becomes reachable again once the node has its own address back.
            self.restore_routing(&mut errors);
        }
        let done = errors.into_result(&self.name, Operation::Monitor);
        self.work(done, Operation::Monitor)
    }
}

impl Announced for Vip {
    fn announce(&mut self) {
        if self.started() {
            self.announcers.announce(self.epoch, Selection::All);
        }
    }

    fn repeat(&mut self, is_due: &dyn Fn(IpAddr) -> bool) {
        if self.started() {
            self.announcers.repeat(self.epoch, is_due);
        }
    }

    fn attract(&mut self, epoch: Epoch) -> Work<'static, ()> {
        self.announcers.attract(epoch)
    }

    fn set_uncontested(&mut self, epoch: Epoch) {
        self.announcers.for_each(|announcer| announcer.set_uncontested(epoch));
    }

    fn suspend_announcements(&mut self) -> bool {
        self.announcers.suspend()
    }

    fn announcement_problem(&self) -> Option<AnnouncementProblem> {
        self.announcers.problem()
    }

    fn milestones(&self) -> Milestones {
        self.milestones
    }
}
