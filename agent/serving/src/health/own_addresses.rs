//! Lowers the score of a node that has lost its own address in a VIP's network.
//!
//! The VIP resource restores the route to that network, but routes through a gateway may be gone
//! too. A node that never had such an address, as with a single public address, is not affected.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use crate::network::state::NetworkState;
use baton_api::status::CheckStatus;
use baton_cluster::ids::{GroupId, MILLISECOND, Nanos};
use baton_config::Config;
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
    /// Whether an address was added or removed since the last evaluation.
    changed: bool,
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

    pub(super) fn affected_groups(&self) -> impl Iterator<Item = &GroupId> {
        self.lost.keys()
    }

    pub(super) fn mark_changed(&mut self) {
        self.changed = true;
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.due
    }

    /// Compares the node's addresses with those that it had, and returns the groups whose score
    /// changes.
    pub(super) fn update(&mut self, now: Nanos, config: &Config, state: &NetworkState) -> Vec<GroupId> {
        let grace_is_over = self.due.take_if(|due| now >= *due).is_some();
        if !std::mem::take(&mut self.changed) && !grace_is_over {
            return Vec::new();
        }
        let (mut present, mut lost) = (BTreeMap::new(), BTreeMap::new());
        for group in config.shared.groups.values() {
            for vip in &group.vips {
                let Some(interface) = vip.interface.get(&config.this.id) else { continue };
                let network = map_host_bits(vip.address, vip.prefix, |_, _| 0);
                let has = present.entry((interface, network, vip.prefix)).or_insert_with(|| {
                    let subnet = (interface.clone(), format!("{network}/{}", vip.prefix));
                    let has = state.has_own_address(interface, vip.address);
                    self.had.extend(has.then(|| subnet.clone()));
                    (!has && self.had.contains(&subnet)).then_some(subnet)
                });
                lost.extend(has.clone().map(|subnet| (group.id.clone(), subnet)));
            }
        }
        if !grace_is_over && lost.keys().any(|group| !self.lost.contains_key(group)) {
            self.due.get_or_insert(now + GRACE);
            lost.retain(|group, _| self.lost.contains_key(group));
        }
        let before = std::mem::replace(&mut self.lost, lost.clone());
        let changed = before.keys().chain(lost.keys()).filter(|group| before.get(*group) != lost.get(*group));
        let changed: Vec<GroupId> = changed.cloned().collect();
        for (group, check) in changed.iter().filter_map(|group| Some((group, self.failed_check(group)?))) {
            warn!(%group, detail = check.why, "node address lost; this node is now the last choice for the group");
        }
        changed
    }
}
