//! The named risks (docs/how-to/two-plain-machines.md), which alone excuse two owners. They are judged
//! from the modeled network and machines, and never from what an agent believes.

use baton_cluster::ids::{MILLISECOND, Nanos};

use crate::{clock::Instant, machine::Machine, world::World};

/// The times are those of the manual, on the slowest clock.
const AT_THE_LOSS: Nanos = 200 * MILLISECOND * 13 / 10;
const NEXT_TURN: Nanos = 1_500 * MILLISECOND * 13 / 10;
const LONGEST_OVERLAP: Nanos = 3_000 * MILLISECOND * 13 / 10;
/// With more loss than this, in permille, a whole lease may pass without a heartbeat.
const LOSS_MAX: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Risks {
    /// When the nodes could last hear each other.
    contact_at: Instant,
    /// The node that last reached the target without the other, and how often that has changed since.
    last_connected: Option<usize>,
    swaps: u32,
    connected_at: [Instant; 2],
    takes_turns: bool,
    excused_until: Instant,
}

impl Risks {
    fn observe(&mut self, now: Instant, has_contact: bool, is_connected: [bool; 2]) {
        let mut is_at_risk = false;
        if has_contact {
            *self = Self { contact_at: now, excused_until: self.excused_until, ..Self::default() };
        } else if is_connected == [true; 2] {
            is_at_risk = true;
        } else if let Some(at) = is_connected.iter().position(|it| *it) {
            if self.last_connected.replace(at) == Some(1 - at) {
                self.swaps += 1;
                self.takes_turns |= self.swaps >= 2 && now <= self.connected_at[at] + NEXT_TURN;
                is_at_risk = now <= self.contact_at + AT_THE_LOSS || self.takes_turns;
            }
            self.connected_at[at] = now;
        }
        if is_at_risk {
            self.excused_until = now + LONGEST_OVERLAP;
        }
    }
}

impl World {
    /// Follows the network of a network pair. This follows every event.
    pub fn observe_named_risks(&mut self) {
        let Some(pair) = &self.network_pair else { return };
        let runs = [0, 1].map(|at| can_listen(&self.machines[at]));
        let passes_heartbeats =
            self.network.connects(1, 2) && self.network.connects(2, 1) && self.network.conditions.loss <= LOSS_MAX;
        let has_contact = runs == [true; 2] && (passes_heartbeats || (self.passes_arp() && !pair.drops_beacons));
        let is_connected = [0, 1].map(|at| runs[at] && self.reaches_target(at));
        if let Some(pair) = &mut self.network_pair {
            pair.risks.observe(self.now, has_contact, is_connected);
        }
    }

    pub fn is_at_named_risk(&self) -> bool {
        self.network_pair.as_ref().is_some_and(|pair| self.now < pair.risks.excused_until)
    }
}

/// Whether a process on the machine can ask the target and hear the partner.
fn can_listen(machine: &Machine) -> bool {
    let has_process = (machine.agent.is_some() && !machine.hung) || machine.restart_helper.is_some();
    has_process && !machine.stalled && !machine.paused
}
