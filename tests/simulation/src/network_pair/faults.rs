//! The faults of a network pair that last for up to several extensions. They overlap with each other,
//! and with the short faults that every layout has.

use baton_cluster::ids::MILLISECOND;

use crate::{
    client_network::Distraction,
    faults::FaultEnd,
    world::{Event, World},
};

/// A fault of the client network.
#[derive(Clone, Copy, Debug)]
pub enum SiteFault {
    /// The link of the node at this position passes nothing.
    Silent(usize),
    GatewayDown,
    IsolatedPorts,
}

impl World {
    /// Injects a fault, and schedules the next.
    pub fn disturb_network_pair(&mut self) {
        let Some(pair) = &mut self.network_pair else { return };
        let (kind, node) = (pair.random.below(15), pair.random.index(2));
        let length = pair.random.spread(40 * MILLISECOND, 8_000 * MILLISECOND);
        let next = self.now + pair.random.spread(40 * MILLISECOND, 5_000 * MILLISECOND);
        self.queue.push(next, Event::ClientFault);
        // A fault that outlasted the others would disturb the check of the recovery.
        let length = length.min(self.plan.until.saturating_sub(self.now));
        self.checker.statistics.faults += 1;
        let backplane = self.around(node, true, true);
        match kind {
            // Most pairs have one cable for the heartbeats and the clients.
            0..=3 => {
                self.cut(backplane, length);
                self.begin_site_fault(SiteFault::Silent(node), length);
            }
            4 | 5 => self.cut(backplane, length),
            6 | 7 => self.begin_site_fault(SiteFault::GatewayDown, length),
            8 => self.begin_site_fault(SiteFault::Silent(node), length),
            9 => {
                self.cut(backplane, length);
                self.begin_site_fault(SiteFault::IsolatedPorts, length);
            }
            10 => self.crash_and_reboot(node, length),
            11 => self.crash_and_restart_agent(node, length),
            // The switch with the active router fails, and the other router takes seconds to replace it.
            13 => {
                self.cut(backplane, length);
                self.begin_site_fault(SiteFault::Silent(node), length);
                self.begin_site_fault(SiteFault::GatewayDown, length.min(3_600 * MILLISECOND));
            }
            12 => self.stall(node, length),
            _ => self.hang(node, length),
        }
    }

    fn begin_site_fault(&mut self, fault: SiteFault, length: u64) {
        self.trace_line(None, || format!("! {fault:?}"));
        self.set_site_fault(fault, true);
        self.schedule_end(length, FaultEnd::Site(fault));
    }

    pub fn set_site_fault(&mut self, fault: SiteFault, is_on: bool) {
        match fault {
            SiteFault::Silent(position) => self.machines[position].is_silent = is_on,
            SiteFault::GatewayDown => {
                self.client_network.distractions.retain(|it| *it != Distraction::GatewayDown);
                self.client_network.distractions.extend(is_on.then_some(Distraction::GatewayDown));
            }
            SiteFault::IsolatedPorts => self.network_pair.iter_mut().for_each(|pair| pair.isolates_ports = is_on),
        }
    }
}
