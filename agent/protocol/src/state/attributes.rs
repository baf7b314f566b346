//! The attributes that OCF agents store in the cluster state. They help to choose among equal
//! nodes, and affect no rule that closes a gate.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Effect, State};
use crate::{
    entry::Attribute,
    ids::{GroupId, VoterId},
    refusal::Refusal,
};
pub use baton_types::attribute::{INFINITY, SCORE, score};

const NAME_BYTES_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 2_048;
/// The maximum number of attributes with one lifetime on one node.
const ATTRIBUTES_MAX: usize = 1_024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    pub cluster: BTreeMap<String, String>,
    pub nodes: BTreeMap<VoterId, NodeAttributes>,
}

/// The attributes of a node. A name may have both a transient and a permanent value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAttributes {
    /// The boot ID that the transient attributes belong to.
    pub boot: String,
    /// The attributes that last until the next boot.
    pub transient: BTreeMap<String, String>,
    /// The permanent attributes.
    pub forever: BTreeMap<String, String>,
}

impl Attributes {
    /// Whether there are no attributes, in which case an earlier version can read the state.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the sum of the group's promotion scores on each node.
    pub fn promotions(&self, group: &GroupId) -> BTreeMap<VoterId, i64> {
        let is_of = |name: &str| name.strip_prefix(SCORE).and_then(group_of).is_some_and(|of| *of == *group.0);
        let scores = |of: &NodeAttributes| {
            let permanent = of.forever.iter().filter(|(name, _)| !of.transient.contains_key(*name));
            of.transient
                .iter()
                .chain(permanent)
                .filter(|(name, _)| is_of(name))
                .filter_map(|(_, value)| score(value))
                .sum()
        };
        self.nodes.iter().map(|(node, of)| (*node, scores(of))).collect()
    }
}

/// Returns the group in an instance name of the form GROUP@NAME.
pub fn group_of(instance: &str) -> Option<&str> {
    instance.split_once('@').map(|(group, _)| group)
}

pub(super) fn apply(state: &mut State, what: &Attribute) -> Result<Vec<Effect>, Refusal> {
    if let Attribute::Set { node: Some(node), .. } | Attribute::Booted { node, .. } = what {
        state.check_is_node(*node)?;
    }
    if let Attribute::Set { name, value, .. } = what
        && (name.len() > NAME_BYTES_MAX || value.as_ref().is_some_and(|v| v.len() > VALUE_BYTES_MAX))
    {
        return Err(Refusal::AttributeTooLarge);
    }
    let Attributes { cluster, nodes } = &mut state.attributes;
    let (all, name, value) = match what {
        Attribute::Booted { node, boot } => {
            let of = nodes.entry(*node).or_default();
            if of.boot != *boot {
                boot.clone_into(&mut of.boot);
                of.transient.clear();
            }
            return Ok(Vec::new());
        }
        Attribute::Set { node: None, name, value, .. } => (cluster, name, value),
        Attribute::Set { node: Some(node), name, value, reboot } => {
            let of = nodes.entry(*node).or_default();
            (if *reboot { &mut of.transient } else { &mut of.forever }, name, value)
        }
    };
    match value {
        None => {
            all.remove(name);
        }
        Some(value) => {
            if all.len() >= ATTRIBUTES_MAX && !all.contains_key(name) {
                return Err(Refusal::AttributeTooLarge);
            }
            all.insert(name.clone(), value.clone());
        }
    }
    Ok(Vec::new())
}
