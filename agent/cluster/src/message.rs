//! The messages that cores exchange over the authenticated channel, outside the log. A lost message
//! only causes a delay.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    health::{Held, overload::Overload, shortfall::Keys},
    ids::{GroupId, Incarnation, Index, Nanos, VoterId},
    pair::Beacon,
    protocol::Protocol,
    reachability::{Finding, Reachability},
    state::Changes,
};
pub use baton_protocol::request::AdminRequest;

#[cfg(test)]
mod tests;

/// A message between two cores. The channel adds the sender's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly every message is a report")]
pub enum Message {
    /// The sender's current state. It is sent to all voters when it changes, and repeated slowly.
    Report(Report),
    /// The leader requests a promise about `node` (rule 3).
    #[serde(rename = "AskPromise")]
    RequestPromise {
        /// The node that the round is about.
        node: VoterId,
        /// The index of the last conclusion about `node` in the leader's log.
        last: Index,
    },
    /// The sender has raised its floor for `node` to infinity, and its hold has expired.
    Promise {
        /// The node that the round is about.
        node: VoterId,
        /// The index of the last conclusion about `node` that the sender has applied.
        last: Index,
        /// The sender's incarnation.
        incarnation: Incarnation,
    },
    /// The leader is stepping aside, and asks the receiver to start an election now.
    TakeLeadership {
        /// The term that is ending.
        term: u64,
    },
    /// An admin request that an agent of an earlier version forwards to the leader.
    #[serde(rename = "Order")]
    AdminRequest(AdminRequest),
    /// A copy of a beacon of a pair (rule 15).
    Beacon(Beacon),
}

/// The state that a voter reports to the others. In the masks, voter `id` has the bit `1 << id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// Increases with each report of an incarnation, because reports may arrive out of order.
    pub sequence: u64,
    /// The voters whose hold has expired on the sender.
    #[serde(rename = "silent")]
    pub unreachable: u16,
    /// The voters for which the sender's floor is infinite because of a requested or given promise.
    pub promising: u16,
    /// The index of the newest entry in the sender's state.
    pub applied: Index,
    /// Whether the sender may be assigned groups. Its gate must reflect its barrier, and it must
    /// not be stopping.
    pub ready: bool,
    /// Whether all client-facing interfaces of the sender are up. This is always true for an
    /// arbiter.
    #[serde(rename = "front_up")]
    pub interfaces_up: bool,
    /// If some interfaces are down, the groups that the sender may run nevertheless.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "spared")]
    pub unaffected_groups: Vec<GroupId>,
    /// Whether the sender's configuration digest equals the cluster's.
    pub same_configuration: bool,
    /// The groups that the sender currently refuses, for example because a resource failed there.
    #[serde(rename = "unfit")]
    pub refused_groups: Vec<GroupId>,
    /// Those of `refused_groups` that have not failed, and will have stopped in a moment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopping: Vec<GroupId>,
    /// The groups whose resources are not ready for a takeover on the sender, each with the reason.
    #[serde(default)]
    pub unready: Vec<(GroupId, String)>,
    /// Those of `unready` that a forced move may bring to the sender, because their service works.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub degraded: Vec<GroupId>,
    /// Those of `unready` whose owner has refused to hand them over to the sender.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_by_owner: Vec<GroupId>,
    /// The parts of each group's service that do not work on the sender.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shortfalls: Vec<(GroupId, Keys)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overloads: Vec<(GroupId, Overload)>,
    /// The groups that the sender cannot own because of a health check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vetoes: Vec<(GroupId, Veto)>,
    /// Whether clients can reach the sender. Where they cannot, `unready` lists the group too.
    #[serde(default, skip_serializing_if = "Reachability::is_unknown")]
    pub reachability: Reachability,
    /// The groups for which the sender is the last choice. `checks` and `unready` list them too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_choice: Vec<GroupId>,
    /// The sender's problems, which every member shows. Their effects are in the other fields.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Arc<Vec<Held>>,
    /// The time on the sender's clock, from which the age of its conditions follows.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub sent_at: Nanos,
    /// The texts that agents of version 0.3 and earlier exchange in place of `conditions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The peers to which the sender can steer packets.
    #[serde(default)]
    pub steers: u16,
    /// The groups for which the sender forwards stateful flows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<(GroupId, Routing)>,
    /// The groups that run on the sender and that other groups depend on.
    #[serde(default)]
    pub running: Vec<GroupId>,
    /// The protocol version that the sender supports.
    #[serde(flatten)]
    pub protocol: Protocol,
    /// What conditions add to the sender's score for each group. Groups with a weight of 0 are
    /// omitted.
    #[serde(default)]
    pub checks: Vec<(GroupId, i64)>,
    /// The groups with weighted checks that are flapping on the sender, each with a description.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flapping: Vec<(GroupId, String)>,
    /// The groups that the sender could not stop in time. The next owner need not wait for the
    /// sender before it fences it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cannot_stop: Vec<GroupId>,
    /// Whether the sender's Raft log is blocked on its disk. It then accepts no entries, and cannot
    /// help with a failover.
    #[serde(default)]
    pub disk_hangs: bool,
    /// The fingerprints of the cluster keys that the sender accepts. It signs with the first.
    /// Earlier versions send none.
    #[serde(default)]
    pub keys: Vec<u32>,
    /// See [`crate::settings::Settings::pairs_with`].
    #[serde(default, skip_serializing_if = "is_nobody")]
    pub pairs_with: u16,
    /// The voters whose heartbeats reach the sender although their reports do not.
    #[serde(default, skip_serializing_if = "is_nobody")]
    pub disconnected: u16,
    /// The nodes that the sender could not fence now.
    #[serde(default, skip_serializing_if = "is_nobody")]
    pub cannot_fence: u16,
    /// The nodes that an operator has powered off, and that must not be powered on automatically.
    #[serde(default, skip_serializing_if = "is_nobody")]
    pub kept_off: u16,
    /// The voters whose agents are stopping or have stopped cleanly. Only the status uses this.
    #[serde(default, skip_serializing_if = "is_nobody")]
    pub stopped: u16,
    /// In a pair: the sender waits for its regular turn to fence. Earlier versions may fence early.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_fences_early: bool,
    /// The sender's configuration differs, and it would serve only VIPs that all nodes once agreed
    /// on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withholds_disputed_vips: bool,
    /// In a pair: what operators have changed since the sender became alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Changes>,
    /// See [`crate::pair::TieBreakerView::rejects_log`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rejects_log: bool,
    /// Set if the sender's configuration lets the lease adapt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delays: Option<crate::adaptation::Delays>,
    /// See [`crate::view::View::separate_links`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub separate_links: u8,
    /// See [`crate::view::LogProgress::write_ns`].
    #[serde(default, skip_serializing_if = "is_zero")]
    pub write_ns: Nanos,
    /// Whether the sender knows no leader and is writing to its disk, usually a vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stores_vote: bool,
}

/// Why a health check keeps a group off a node. If there are several vetoes, the greatest is
/// reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Veto {
    /// The check has no result yet. An owner keeps its group meanwhile.
    Pending,
    /// The check passes only on the primary, and this node is a replica.
    NotPrimary,
    /// The check fails.
    Failed,
}

/// What happens to the connections of a router's group when it moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Routing {
    /// They continue, because conntrackd replicates their state.
    Replicated,
    /// Forwarded connections continue, but others terminate on the router itself.
    AlsoServes,
    /// They may break.
    NotReplicated,
}

fn is_nobody(mask: &u16) -> bool {
    *mask == 0
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl Report {
    /// Whether this says the same as an earlier report. The applied index does not count, because heartbeats carry it.
    pub fn repeats(&self, earlier: &Self) -> bool {
        *self == Self { sequence: self.sequence, applied: self.applied, sent_at: self.sent_at, ..earlier.clone() }
    }

    pub fn veto(&self, group: &GroupId) -> Option<Veto> {
        self.vetoes.iter().find(|(id, _)| id == group).map(|(_, veto)| *veto)
    }

    pub fn overload(&self, group: &GroupId) -> Option<Overload> {
        self.overloads.iter().find(|(id, _)| id == group).map(|(_, overload)| *overload)
    }

    /// Returns why the sender is not ready to take over a group.
    pub fn unready_reason(&self, group: &GroupId) -> Option<&str> {
        self.unready.iter().find(|(id, _)| id == group).map(|(_, reason)| reason.as_str())
    }

    /// Returns what the sender's conditions add to its score for a group.
    pub fn score(&self, group: &GroupId) -> i64 {
        self.checks.iter().find(|(id, _)| id == group).map_or(0, |(_, score)| *score)
    }

    /// Whether the sender cannot run the group because an interface is down.
    pub fn has_interface_down(&self, group: &GroupId) -> bool {
        !self.interfaces_up && !self.unaffected_groups.contains(group)
    }

    /// Whether a link or a health check of the group has failed on the sender. Unlike a dead service,
    /// such a fault leaves the sockets intact.
    pub(crate) fn is_impaired(&self, group: &GroupId) -> bool {
        self.has_interface_down(group)
            || self.reachability.of(group).finding == Finding::Silent
            || self.veto(group) == Some(Veto::Failed)
    }

    /// Whether the sender refuses a group. The core keeps `refused_groups` sorted.
    pub(crate) fn refuses(&self, group: &GroupId) -> bool {
        self.refused_groups.binary_search(group).is_ok()
    }
}
