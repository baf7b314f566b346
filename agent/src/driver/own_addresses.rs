//! Lowers the score of a node that has lost its own address in a VIP's network.
//!
//! The VIP resource restores the route to that network, but routes through a gateway may be gone too. A node that
//! never had such an address, as with a single public address, is not affected.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use super::Driver;
use baton_api::status::CheckStatus;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_netlink::address::map_host_bits;

/// A network manager that reapplies a profile adds the address again within this time.
const GRACE: Nanos = 2_000 * MILLISECOND;
/// More than any preference and stickiness together.
const WEIGHT: i64 = 10_000_000;

/// An interface, and a network on it such as "192.0.2.0/24".
type Subnet = (String, String);

/// The networks in which this node has had an address since the agent started.
#[derive(Debug, Default)]
pub struct OwnAddresses {
    /// Whether an address has come or gone since the last evaluation.
    pub(super) changed: bool,
    had: BTreeSet<Subnet>,
    /// When the evaluation is repeated, to see whether a missing address has come back.
    due: Option<Nanos>,
    lost: BTreeMap<GroupId, Subnet>,
}

impl OwnAddresses {
    /// The loss of an address, as a failed check of the group.
    pub(super) fn failed_check(&self, group: &GroupId) -> Option<CheckStatus> {
        let (interface, network) = self.lost.get(group)?;
        let why =
            format!("{interface} has lost its address in {network}; add it again, or reload Baton if this is intended");
        Some(CheckStatus { name: "own address".to_owned(), weight: WEIGHT, why })
    }
}

impl Driver {
    /// Compares the node's addresses with those that it had.
    pub(super) fn follow_own_addresses(&mut self, now: Nanos) {
        let own = &mut self.observed.own_addresses;
        let grace_is_over = own.due.take_if(|due| now >= *due).is_some();
        if !std::mem::take(&mut own.changed) && !grace_is_over {
            return;
        }
        let (mut present, mut lost) = (BTreeMap::new(), BTreeMap::new());
        for group in self.facts.config.shared.groups.values() {
            for vip in &group.vips {
                let Some(interface) = vip.interface.get(&self.me) else { continue };
                let network = map_host_bits(vip.address, vip.prefix, |_, _| 0);
                let has = present.entry((interface, network, vip.prefix)).or_insert_with(|| {
                    let subnet = (interface.clone(), format!("{network}/{}", vip.prefix));
                    let has = self.gate.network.has_own_address(interface, vip.address);
                    own.had.extend(has.then(|| subnet.clone()));
                    (!has && own.had.contains(&subnet)).then_some(subnet)
                });
                lost.extend(has.clone().map(|subnet| (group.id.clone(), subnet)));
            }
        }
        if !grace_is_over && lost.keys().any(|group| !own.lost.contains_key(group)) {
            own.due.get_or_insert(now + GRACE);
            lost.retain(|group, _| own.lost.contains_key(group));
        }
        let before = std::mem::replace(&mut own.lost, lost.clone());
        for group in before.keys().chain(lost.keys()).filter(|group| before.get(*group) != lost.get(*group)) {
            if let Some(check) = self.observed.own_addresses.failed_check(group) {
                warn!(%group, detail = check.why, "node address lost; this node is now the last choice for the group");
            }
            self.update_score(now, group);
        }
    }
}
