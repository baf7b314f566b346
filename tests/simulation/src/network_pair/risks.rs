//! The named risks (docs/concepts/network-tie-breaker.md), which alone excuse two owners. They are judged
//! from the modeled network and machines, and never from what an agent believes.

use baton_cluster::{
    ids::{MILLISECOND, Nanos},
    schedule::rest_time,
};

use crate::{clock::Instant, pair::other, world::World};

/// The times are those of the manual, on the slowest clock.
const EXTENSION: Nanos = 3_000 * MILLISECOND * 13 / 10;
const AFTER_CONTACT: Nanos = 1_000 * MILLISECOND * 13 / 10;
/// With more loss than this, in permille, a whole lease may pass without a heartbeat.
const LOSS_MAX: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Risks {
    /// When each node last reached the target while it got no acknowledgments.
    could_extend_at: [Option<Instant>; 2],
    /// When each node last had the right to rest.
    rested_at: [Option<Instant>; 2],
    /// Whether both nodes reach the target, but not each other.
    is_separated: bool,
    excused_until: Instant,
}

impl World {
    /// Follows the network of a network pair. This follows every event.
    pub fn observe_named_risks(&mut self) {
        let Some(pair) = &self.network_pair else { return };
        let passes_heartbeats =
            self.network.connects(1, 2) && self.network.connects(2, 1) && self.network.conditions.loss <= LOSS_MAX;
        let passes_beacons = self.passes_arp() && !pair.drops_beacons;
        let is_connected = [0, 1].map(|at| self.reaches_target(at));
        let may_rest = [0, 1].map(|at| self.machines[at].kernel.as_ref().is_some_and(|it| it.control.rest > 0));
        let rested_at = [0, 1].map(|at| if may_rest[at] { Some(self.now) } else { pair.risks.rested_at[at] });
        let lacks_acknowledgments = [0, 1].map(|at| self.lacks_acknowledgments(at, rested_at[at]));
        let Some(risks) = self.network_pair.as_mut().map(|pair| &mut pair.risks) else { return };
        risks.rested_at = rested_at;

        risks.is_separated = is_connected == [true; 2] && !passes_heartbeats && !passes_beacons;
        let mut is_at_risk = risks.is_separated;
        for (at, could_extend_at) in risks.could_extend_at.iter_mut().enumerate() {
            if is_connected[at] && lacks_acknowledgments[at] {
                *could_extend_at = Some(self.now);
            }
            let is_cut_off = !is_connected[at] && !passes_beacons;
            is_at_risk |= is_cut_off && could_extend_at.is_some_and(|then| self.now <= then + EXTENSION);
        }
        if is_at_risk {
            risks.excused_until = self.now + AFTER_CONTACT;
        }
    }

    /// Whether two acknowledgments in a row have failed to reach a machine. None is due during a rest.
    fn lacks_acknowledgments(&self, position: usize, rested_at: Option<Instant>) -> bool {
        let machine = &self.machines[position];
        let Some(kernel) = &machine.kernel else { return false };
        let notice = self.timing.lease_ns * 2 / 5;
        let rest =
            if rested_at.is_some_and(|at| self.now < at + notice) { rest_time(self.timing.interval_ns) } else { 0 };
        machine.local(self.now) >= kernel.newest_acknowledged(other(machine.id)) + notice + rest
    }

    /// Whether each node of a network pair sees exactly what it would see if the other were dead.
    pub fn is_pair_separated(&self) -> bool {
        self.network_pair.as_ref().is_some_and(|pair| pair.risks.is_separated)
    }

    pub fn has_been_at_named_risk(&self) -> bool {
        self.network_pair.as_ref().is_some_and(|pair| pair.risks.excused_until + EXTENSION > self.now.max(EXTENSION))
    }

    pub fn is_at_named_risk(&self) -> bool {
        self.network_pair.as_ref().is_some_and(|pair| self.now < pair.risks.excused_until)
    }
}
