//! Chooses the recipients of the beacons on one network.
//!
//! Some networks do not flood a request for an unknown address, and the partner's MAC address can change. Each
//! beacon therefore takes the likelier way, and one per second also takes the other.

use std::time::Duration;

use tokio::time::Instant;

use baton_netlink::link::Mac;

/// For how long a beacon shows that its network carries them. This covers two tests.
const LIFETIME: Duration = Duration::from_secs(25);
const SECOND_WAY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct BeaconPath {
    partner: Option<Mac>,
    heard_at: Option<Instant>,
    second_way_at: Option<Instant>,
}

impl BeaconPath {
    pub const fn on_beacon(&mut self, now: Instant, from: Mac) {
        self.partner = Some(from);
        self.heard_at = Some(now);
    }

    /// Records who has answered for a VIP or for a member's address.
    pub fn on_hint(&mut self, now: Instant, mac: Mac) {
        if !self.is_proven(now) {
            self.partner = Some(mac);
        }
    }

    pub fn is_proven(&self, now: Instant) -> bool {
        self.heard_at.is_some_and(|heard| now < heard + LIFETIME)
    }

    /// Returns the recipients of the next beacon, the likelier one first. `None` stands for a broadcast.
    pub fn recipients(&mut self, now: Instant, is_reply: bool) -> Vec<Option<Mac>> {
        let ways = if self.is_proven(now) { [self.partner, None] } else { [None, self.partner] };
        let is_second_due = self.second_way_at.is_none_or(|last| now >= last + SECOND_WAY_INTERVAL);
        if self.partner.is_none() || is_reply || !is_second_due {
            return vec![ways[0]];
        }
        self.second_way_at = Some(now);
        ways.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beacons_go_directly_to_a_partner_that_was_heard_and_otherwise_to_all() {
        let (mut path, now, partner) = (BeaconPath::default(), Instant::now(), Mac([2, 0, 0, 0, 0, 2]));
        assert_eq!(path.recipients(now, false), [None]);
        path.on_hint(now, partner);
        assert_eq!(path.recipients(now, false), [None, Some(partner)]);
        path.on_beacon(now, partner);
        path.on_hint(now, Mac([2, 0, 0, 0, 0, 9]));
        assert_eq!(path.recipients(now, false), [Some(partner)]);
        assert_eq!(path.recipients(now + SECOND_WAY_INTERVAL, false), [Some(partner), None]);
        assert_eq!(path.recipients(now + LIFETIME, false), [None, Some(partner)]);
    }
}
