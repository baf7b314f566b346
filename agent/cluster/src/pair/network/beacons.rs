//! Schedules this node's beacons.

use std::time::Duration;

use super::{Beacon, Merit, NetworkCommand, Situation, Stance, Terms};
use crate::{backoff::Backoff, time::HardwareInstant};

/// The longest time between the beacons of a node that misses its partner.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// The times between the tests of the path while the pair is well.
const TEST_INTERVAL: Backoff<Duration> = Backoff { first: INTERVAL, longest: Duration::from_secs(10) };
/// After this many tests without a reply, the network counts as one that drops beacons.
const UNANSWERED_TESTS_MAX: u32 = 4;
/// Switches limit ARP, so a flood of beacons must not cause a flood of replies.
const REPLY_PAUSE: Duration = Duration::from_millis(70);

#[derive(Clone, Debug, Default)]
pub(super) struct Beacons {
    /// The stance in the last beacon, or `None` while the pair is well.
    announced: Option<Stance>,
    due: HardwareInstant,
    /// The time from the next beacon to the one after it.
    gap: Duration,
    /// When the repetitions last began.
    repeated_at: HardwareInstant,
    request: Option<Beacon>,
    replied_at: HardwareInstant,
    test_due: HardwareInstant,
    unanswered_tests: u32,
}

impl Beacons {
    pub fn on_beacon(&mut self, now: HardwareInstant, beacon: Beacon, covers_all_networks: bool) {
        if covers_all_networks {
            self.unanswered_tests = 0;
            self.test_due = now + TEST_INTERVAL.longest;
        }
        if !beacon.is_reply && now >= self.replied_at + REPLY_PAUSE {
            self.request = Some(beacon);
        }
    }

    /// Sends a beacon now, because the partner may have missed the last ones. `repeats` guards against loss.
    pub fn announce_again(&mut self, at: &Situation, repeats: bool) {
        let first_gap = REPLY_PAUSE.min(Terms::default().probe_time(at.lease) / 2);
        if self.announced.is_none() || at.now < self.repeated_at + first_gap {
            return;
        }
        self.due = at.now;
        if repeats {
            self.gap = first_gap;
            self.repeated_at = at.now;
        }
    }

    pub fn reply(&mut self, at: &Situation, stance: Stance, merit: Option<Merit>) -> Option<NetworkCommand> {
        let request = self.request.take().filter(|request| request.stance.is_none() || !at.is_in_contact())?;
        self.replied_at = at.now;
        Some(NetworkCommand::Beacon(Beacon { stance: request.stance.and(Some(stance)), is_reply: true, merit }))
    }

    pub fn step(&mut self, at: &Situation, stance: Stance, merit: Option<Merit>) -> Option<NetworkCommand> {
        let beacon = if at.partner.is_present() && at.now < at.beacons_due() {
            self.test_path(at.now)
        } else if stance >= Stance::Serving || !at.is_in_contact() {
            self.announce(at, stance, merit)
        } else {
            self.announced = None;
            None
        };
        beacon.map(NetworkCommand::Beacon)
    }

    fn announce(&mut self, at: &Situation, stance: Stance, merit: Option<Merit>) -> Option<Beacon> {
        match self.announced.replace(stance) {
            None => self.announce_again(at, true),
            Some(previous) if previous != stance => self.due = at.now,
            Some(_) => {}
        }
        if at.now < self.due {
            return None;
        }
        self.due = at.now + self.gap;
        self.gap = INTERVAL.min(6 * self.gap);
        Some(Beacon { stance: Some(stance), is_reply: false, merit })
    }

    fn test_path(&mut self, now: HardwareInstant) -> Option<Beacon> {
        self.announced = None;
        if now < self.test_due {
            return None;
        }
        self.test_due = now + TEST_INTERVAL.nth(self.unanswered_tests);
        self.unanswered_tests = (self.unanswered_tests + 1).min(2 * UNANSWERED_TESTS_MAX);
        Some(Beacon { stance: None, is_reply: false, merit: None })
    }

    pub const fn are_ignored(&self) -> bool {
        self.unanswered_tests > UNANSWERED_TESTS_MAX
    }

    pub const fn due(&self) -> HardwareInstant {
        if self.announced.is_some() { self.due } else { self.test_due }
    }
}
