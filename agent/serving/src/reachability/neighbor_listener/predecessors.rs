//! Tells the previous owner's last announcement from a conflict.
//!
//! A claim is judged when it is read. By then this node may own a VIP that was still the sender's when the
//! frame left.

use std::{collections::HashMap, net::IpAddr};

use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_netlink::link::Mac;

/// For how long a frame may wait in the network, and in the socket of a busy machine.
const FRAME_DELAY_MAX: Nanos = 500 * MILLISECOND;

/// Who last claimed each VIP while this node did not own it.
#[derive(Debug, Default)]
pub(super) struct Predecessors(HashMap<IpAddr, Mac>);

impl Predecessors {
    pub fn record(&mut self, address: IpAddr, mac: Mac) {
        self.0.insert(address, mac);
    }

    pub fn is_late_claim(&self, address: IpAddr, mac: Mac, owned_for: Nanos) -> bool {
        owned_for <= FRAME_DELAY_MAX && self.0.get(&address) == Some(&mac)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
