//! What a group's addresses do when the network changes around them: what somebody removed comes back at once, and what somebody added
//! where the group does not run goes.

use tracing::warn;

use super::{
    Operation, ResourceError, Tally, Vip,
    front::{Repair, Stamps},
    subnets::Use,
};
use baton_netlink::{NetlinkError, watch::Event};

impl Vip {
    /// Adds the routes and rules that are missing.
    pub(super) fn restore_paths(&mut self) -> Result<(), ResourceError> {
        let mut tally = Tally::default();
        self.restore_missing(&mut tally);
        tally.into_result(&self.name, Operation::Monitor)
    }

    fn restore_missing(&mut self, tally: &mut Tally) {
        for front in &mut self.fronts {
            front.subnets.check_routes(&mut self.requests, tally);
        }
        if !self.started {
            return;
        }
        let lost = self.paths.restore(&mut self.requests, tally);
        if lost > 0 {
            self.repairs += 1;
            warn!(resource = %self.name, lost, "restored missing routes or rules");
        }
    }

    pub(super) fn network_changed(&mut self, event: &Event) -> Result<(), ResourceError> {
        let mut tally = Tally::default();
        // The kernel takes routes away with their device or their source.
        let mut paths = match event {
            Event::Link { now, before } => {
                self.paths.link_changed(now, before.as_ref(), &mut self.requests).unwrap_or_else(|error| {
                    tally.fail(error);
                    false
                })
            }
            Event::Resynced => true,
            Event::LinkGone(_) | Event::Address(_) | Event::AddressGone(_) | Event::PathGone => false,
        };
        for at in 0..self.fronts.len() {
            // First, so that the node's own address is no longer secondary to a VIP.
            self.fronts[at].subnets.network_changed(event, &mut self.requests, &mut tally);
            match self.repair_for(at, event) {
                Ok(repair) => paths |= self.mend(at, repair, &mut tally),
                Err(error) => tally.fail(error),
            }
        }
        if paths && self.started {
            self.connect(Use::Owner, &mut tally);
            self.paths.own(&mut self.requests, &mut tally);
        } else if matches!(event, Event::PathGone | Event::Address(_) | Event::AddressGone(_)) {
            // A gateway can be reached again once the node has its own address back.
            self.restore_missing(&mut tally);
        }
        tally.into_result(&self.name, Operation::Monitor)
    }

    /// What a change calls for on a front.
    fn repair_for(&mut self, at: usize, event: &Event) -> Result<Repair, NetlinkError> {
        let (front, requests) = (&mut self.fronts[at], &mut self.requests);
        let repair = match event {
            Event::Link { now, before } => front.link_changed(now, before.as_ref(), requests)?,
            Event::LinkGone(link) => {
                if front.ready.as_ref().is_some_and(|ready| ready.link.index == link.index) {
                    front.forget();
                }
                Repair::Nothing
            }
            Event::AddressGone(gone) => front.address_gone(gone),
            Event::Address(found) => front.address_added(found, requests)?,
            Event::Resynced if self.at_rest => Repair::Orphan,
            Event::Resynced => front.check(requests)?,
            Event::PathGone => Repair::Nothing,
        };
        Ok(match repair {
            Repair::Misfit(_) | Repair::Present | Repair::Orphan if self.at_rest => Repair::Orphan,
            _ if self.started => repair,
            _ => Repair::Nothing,
        })
    }

    /// Does it. Returns whether routes may have gone with what was lost.
    fn mend(&mut self, at: usize, repair: Repair, tally: &mut Tally) -> bool {
        let (front, requests) = (&mut self.fronts[at], &mut self.requests);
        match repair {
            Repair::Nothing | Repair::Present => return false,
            Repair::Announce => {
                front.announce(tally);
                return false;
            }
            Repair::Orphan => {
                let count = front.sweep(requests, tally);
                if count > 0 {
                    let device = &*front.device;
                    warn!(
                        resource = %self.name,
                        interface = device,
                        count,
                        "removing VIPs that were added on a node that does not own the group"
                    );
                }
                return false;
            }
            Repair::Behind => {
                // On loopback the addresses are accepted meanwhile.
                self.loopback.add(requests, tally);
                self.loopback.finish(requests, tally);
                front.step_behind(requests, tally);
                self.loopback.remove(requests, tally);
                return true;
            }
            // Its removal by the agent itself is told as well.
            Repair::One(position) => {
                if !front.put_back(position, requests, tally) {
                    return false;
                }
            }
            Repair::Misfit(position) => {
                front.renew_misfits(requests, tally);
                front.put_back(position, requests, tally);
            }
            Repair::All => front.bring_up(false, requests, &mut Stamps::default(), tally),
        }
        self.repairs += 1;
        true
    }
}
