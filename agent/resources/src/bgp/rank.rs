//! The rank of a group's routes, which the routing daemon turns into AS path prepends.
//!
//! The rank follows from the replicated state, so every member can compute it.

use std::collections::BTreeMap;

use baton_types::ids::{Epoch, GroupId};

/// The rank of an owner that has lasted for `settle_time`. Lower ranks are preferred.
pub const AT_REST: u8 = 5;

/// Returns the name of the cluster attribute that holds a group's last settled epoch.
pub(crate) fn settled_attribute(group: &GroupId) -> String {
    format!("baton-settled-{group}")
}

/// Parses that attribute. It is missing until the first owner has settled.
pub(crate) fn settled_epoch(attribute: Option<&str>) -> Epoch {
    attribute.and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Returns the rank of the owner in `epoch`.
pub(crate) fn of(epoch: Epoch, settled: Epoch) -> u8 {
    // A later epoch was recorded for an earlier group of the same name.
    let changes = epoch.checked_sub(settled).unwrap_or(epoch);
    AT_REST.saturating_sub(u8::try_from(changes).unwrap_or(u8::MAX))
}

/// Returns the number of further changes of owner that still give the new owner a better rank than
/// its predecessor. `attributes` are those of the cluster.
pub fn spare(attributes: &BTreeMap<String, String>, group: &GroupId, epoch: Epoch) -> u8 {
    of(epoch, settled_epoch(attributes.get(&settled_attribute(group)).map(String::as_str)))
}
