//! Remembers the previous owner of each VIP, to tell its last announcement from a conflict, and to ask whether it
//! still answers. Its replies to clients never reach this node.

use std::{collections::BTreeMap, net::IpAddr, ops::Bound};

use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_netlink::link::Mac;

/// For how long a frame may wait in the network, and in the socket of a busy machine.
const FRAME_DELAY_MAX: Nanos = 500 * MILLISECOND;

/// One previous owner is asked in this time.
const QUESTION_INTERVAL: Nanos = 5_000 * MILLISECOND;

/// Who last claimed each VIP while this node did not own it.
#[derive(Debug, Default)]
pub(super) struct Predecessors {
    macs: BTreeMap<IpAddr, Mac>,
    last_asked: Option<IpAddr>,
    ask_at: Nanos,
}

impl Predecessors {
    pub fn record(&mut self, address: IpAddr, mac: Mac) {
        self.macs.insert(address, mac);
    }

    pub fn contains(&self, address: IpAddr, mac: Mac) -> bool {
        self.macs.get(&address) == Some(&mac)
    }

    /// A claim is judged when it is read. By then this node may own a VIP that was still the sender's when the
    /// frame left.
    pub fn is_late_claim(&self, address: IpAddr, mac: Mac, owned_for: Nanos) -> bool {
        owned_for <= FRAME_DELAY_MAX && self.contains(address, mac)
    }

    pub fn deadline(&self) -> Option<Nanos> {
        (!self.macs.is_empty()).then_some(self.ask_at)
    }

    /// Returns the served VIP whose previous owner must be asked now. The VIPs take turns.
    pub fn take_question(&mut self, now: Nanos, is_served: impl Fn(IpAddr) -> bool) -> Option<(IpAddr, Mac)> {
        if now < self.ask_at {
            return None;
        }
        self.ask_at = now + QUESTION_INTERVAL;
        let later = self.macs.range((self.last_asked.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let (address, mac) = later.chain(&self.macs).find(|(address, _)| is_served(**address))?;
        self.last_asked = Some(*address);
        Some((*address, *mac))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_served_vips_take_turns() {
        let mut predecessors = Predecessors::default();
        let vips = [10, 11, 12].map(|host| IpAddr::from([192, 0, 2, host]));
        vips.iter().for_each(|vip| predecessors.record(*vip, Mac([2; 6])));
        let mut ask = |now| predecessors.take_question(now, |vip| vip != vips[1]).map(|(vip, _)| vip);
        let asked = [0, 1, QUESTION_INTERVAL, 2 * QUESTION_INTERVAL].map(&mut ask);
        assert_eq!(asked, [Some(vips[0]), None, Some(vips[2]), Some(vips[0])]);
    }

    #[test]
    fn only_the_previous_owner_is_excused_and_only_right_after_the_takeover() {
        let (vip, previous, stranger) = (IpAddr::from([192, 0, 2, 10]), Mac([2, 0, 0, 0, 0, 1]), Mac([2; 6]));
        let mut predecessors = Predecessors::default();
        assert!(!predecessors.is_late_claim(vip, previous, 0));
        predecessors.record(vip, previous);
        assert!(predecessors.is_late_claim(vip, previous, 40 * MILLISECOND));
        assert!(!predecessors.is_late_claim(vip, stranger, 40 * MILLISECOND));
        assert!(!predecessors.is_late_claim(vip, previous, 1_000 * MILLISECOND));
    }
}
