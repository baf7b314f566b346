//! Which nodes of a replicated service have every confirmed write (docs/internals/safety.md, rule
//! 14).
//!
//! The log holds one [`ReplicaSet`] per replicated resource, and gives the group to no node outside
//! it. The owner maintains the set: [`promotion`] decides whether it may become the primary, and
//! [`watch`] follows the replicas afterward.

#![forbid(unsafe_code)]

pub mod copy;
pub mod promotion;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use baton_types::ids::{Index, VoterId};

/// The resource name under which the log records a primary that another manager chooses.
pub const EXTERNAL: &str = "@external";

/// What the log knows about the instances of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaSet {
    /// The index of the entry that wrote the set, or 0 before the first one.
    pub version: Index,
    /// The node that was promoted last.
    pub primary: Option<VoterId>,
    /// The nodes that may get the group.
    pub current: BTreeSet<VoterId>,
    pub mode: Mode,
    /// The node that may be promoted without a comparison, after a verified handover or because an
    /// operator has accepted the loss.
    pub approved: Option<VoterId>,
    /// The owner, while it cannot show that it has every confirmed write.
    pub unproven: Option<VoterId>,
    /// The nodes that another manager has replaced as the primary at some time.
    pub former: BTreeSet<VoterId>,
}

impl ReplicaSet {
    /// Returns the set of a resource that has never been promoted.
    pub fn initial(nodes: impl IntoIterator<Item = VoterId>) -> Self {
        Self { current: nodes.into_iter().collect(), ..Self::default() }
    }

    /// Returns the set that must be in the log before `node` accepts a write.
    #[must_use]
    pub fn promoting(&self, node: VoterId, mode: Mode) -> Self {
        Self { version: self.version, primary: Some(node), mode, ..Self::initial([node]) }
    }

    /// Whether the promotion of `node` proves that it has every write that the last primary confirmed.
    /// An approval proves nothing, because an operator may have given it.
    pub fn is_lossless_failover(&self, node: VoterId) -> bool {
        let replaces_another = self.primary.is_some_and(|primary| primary != node);
        replaces_another && self.mode == Mode::Synchronous && self.approved != Some(node)
    }

    /// Returns the set with which `node` gives up the group, in favor of `to` if that is given.
    #[must_use]
    pub fn yielding(&self, node: VoterId, to: Option<VoterId>) -> Self {
        let current = self.current.iter().copied().filter(|other| *other != node).chain(to).collect();
        Self { current, unproven: None, ..self.clone() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Only the resource agent or another manager knows.
    #[default]
    Unknown,
    Asynchronous,
    /// While the set has a replica, each commit waits until some replica has it.
    Synchronous,
}

/// What a database server reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Instance {
    pub is_primary: bool,
    /// Whether a replica is connected to a primary and applies its writes.
    pub is_following: bool,
    /// Positions in the stream of writes. They are comparable only within one history.
    pub received: u64,
    pub applied: u64,
    /// The oldest position from which a replica can still follow this server.
    pub oldest: u64,
    /// The furthest position that the server has on each branch of its history, such as a
    /// PostgreSQL timeline.
    pub history: BTreeMap<String, u64>,
    /// The part of `history` that implies the rest.
    pub tips: BTreeMap<String, u64>,
    pub mode: Mode,
    /// Whether commits wait for a replica now.
    pub waits_for_replica: bool,
    /// Whether the process has started since the server last caught up with a primary or was promoted.
    pub has_restarted: bool,
    pub durability: Durability,
    /// Whether the server has data, if its position cannot show that.
    pub has_user_data: bool,
    /// Whether it has rows or keys, and not only empty tables. Only a server that has yet to replicate says so.
    pub has_contents: bool,
    /// Whether a replica receives writes without acknowledging them.
    pub is_not_acknowledging: bool,
    /// The branches of which this server has every confirmed write, although it may lack their ends.
    pub superseded: BTreeSet<String>,
    /// Whether an audit has found that all assumptions of rule 14 hold on this server.
    pub meets_assumptions: bool,
    /// The settings that a failover should not change.
    pub settings: BTreeMap<String, String>,
    /// Checksums of the scheduled jobs that are enabled. A replica cannot see that in its own data.
    pub enabled_jobs: BTreeSet<u64>,
}

/// Which confirmed writes survive a crash of the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    #[default]
    None,
    /// Its own commits survive, but not what it has only received.
    AsPrimary,
    Always,
}

impl Instance {
    /// Whether this server has every write that the other one has.
    pub fn contains(&self, other: &Self) -> bool {
        other.tips.iter().all(|(branch, position)| self.history.get(branch).is_some_and(|own| own >= position))
    }

    /// Whether the writes that only the other server has were never confirmed, and can be discarded.
    pub fn supersedes(&self, other: &Self) -> bool {
        !other.tips.is_empty() && other.tips.keys().all(|branch| self.superseded.contains(branch))
    }

    /// Whether the server still has everything that it has confirmed.
    pub fn is_intact(&self, was_primary: bool) -> bool {
        !self.has_restarted
            || self.durability == Durability::Always
            || (self.durability == Durability::AsPrimary && was_primary)
    }
}

/// What a node reports about its server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    /// `None` if the server has not responded.
    pub instance: Option<Instance>,
    /// See [`Presence::Leaving`].
    pub is_leaving: bool,
    /// Whether the data directory holds no database.
    pub is_empty: bool,
}

/// Whether commits should wait for a replica that stops responding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    #[default]
    Expected,
    /// An operator works on the node, so its replica is current only for as long as it follows.
    Optional,
    /// The node is about to stop its server, and asks to be removed from the set first.
    Leaving,
}

/// Another node of the group, as the owner sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub is_online: bool,
    /// Whether the node reports that its resources could take over.
    pub is_ready: bool,
    /// Whether the group could fail over to the node.
    pub is_eligible: bool,
    pub presence: Presence,
    /// The response of its server, if there was one.
    pub instance: Option<Instance>,
}
