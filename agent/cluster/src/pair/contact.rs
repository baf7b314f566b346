//! Whether a node has two-way contact with the other one, and when it powers a missing one on.

use std::time::Duration;

use crate::time::Instant;

/// A node that has waited this long for the other one powers it on, in case it is off. This repeats
/// at the same interval.
pub(super) const POWER_ON_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Contact {
    #[default]
    Present,
    Lost {
        since: Instant,
        power_on: PowerOn,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PowerOn {
    Unscheduled,
    At(Instant),
    /// An operator has confirmed that the other node is off, so it must stay off (rule 12).
    Never,
}

impl Contact {
    /// Records the last sign of life of a node that is missing.
    pub fn on_lost(&mut self, last_sign: Instant) {
        match self {
            Self::Present => *self = Self::Lost { since: last_sign, power_on: PowerOn::Unscheduled },
            Self::Lost { since, .. } => *since = last_sign,
        }
    }

    pub fn on_confirmed_off(&mut self) {
        if let Self::Lost { power_on, .. } = self {
            *power_on = PowerOn::Never;
        }
    }

    pub fn schedule_power_on(&mut self, now: Instant) {
        if let Self::Lost { power_on, .. } = self
            && *power_on == PowerOn::Unscheduled
        {
            *power_on = PowerOn::At(now + POWER_ON_INTERVAL);
        }
    }

    pub fn on_powered_on(&mut self, now: Instant) {
        if let Self::Lost { power_on: PowerOn::At(next), .. } = self {
            *next = now + POWER_ON_INTERVAL;
        }
    }

    pub const fn is_lost(self) -> bool {
        matches!(self, Self::Lost { .. })
    }

    pub const fn is_confirmed_off(self) -> bool {
        matches!(self, Self::Lost { power_on: PowerOn::Never, .. })
    }

    pub const fn lost_at(self) -> Option<Instant> {
        match self {
            Self::Present => None,
            Self::Lost { since, .. } => Some(since),
        }
    }

    pub const fn power_on_at(self) -> Option<Instant> {
        match self {
            Self::Lost { power_on: PowerOn::At(due), .. } => Some(due),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pair::tests::at_ms;

    #[test]
    fn only_a_missing_node_is_powered_on_and_that_repeats() {
        let mut contact = Contact::Present;
        contact.schedule_power_on(at_ms(0));
        contact.on_lost(at_ms(1));
        assert_eq!(contact, Contact::Lost { since: at_ms(1), power_on: PowerOn::Unscheduled });
        contact.schedule_power_on(at_ms(1_000));
        contact.schedule_power_on(at_ms(2_000));
        assert_eq!(contact.power_on_at(), Some(at_ms(16_000)));
        contact.on_powered_on(at_ms(16_000));
        assert_eq!(contact.power_on_at(), Some(at_ms(31_000)));
    }

    #[test]
    fn a_confirmation_cancels_the_power_on_even_if_the_wait_restarts() {
        let mut contact = Contact::Lost { since: at_ms(1), power_on: PowerOn::At(at_ms(9)) };
        contact.on_confirmed_off();
        contact.on_lost(at_ms(2));
        contact.schedule_power_on(at_ms(3));
        assert_eq!(contact, Contact::Lost { since: at_ms(2), power_on: PowerOn::Never });
    }
}
