//! What the voters' cores tell one another over the authenticated channel, outside the log. Losing any of it only delays.

use serde::{Deserialize, Serialize};

use super::{
    entry::{StandingOrder, Switch},
    ids::{GroupId, Incarnation, Index, VoterId},
    protocol::Protocol,
};

/// A message between two cores. The channel adds the sender's identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly every message is a report")]
pub enum Message {
    /// Level, not edge: what the sender sees now. Sent to everybody on change, and repeated at a slow pace.
    Report(Report),
    /// The leader asks for a promise about `node` (rule 3).
    AskPromise {
        /// Whom the round is about.
        node: VoterId,
        /// The last conclusion about `node` in the leader's log.
        last: Index,
    },
    /// The sender has raised its floor for `node` to infinity and waited out its hold.
    Promise {
        /// Whom it is about.
        node: VoterId,
        /// The last conclusion about `node` that the sender has applied.
        last: Index,
        /// The sender's incarnation.
        incarnation: Incarnation,
    },
    /// The leader steps aside: the receiver shall stand for election now.
    TakeLeadership {
        /// The term that ends.
        term: u64,
    },
    /// An operator's order, forwarded to the leader.
    Order(Order),
}

/// What a voter sees. Masks have bit `1 << id` for voter `id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// Grows with each report of the incarnation: reports may overtake one another.
    pub sequence: u64,
    /// Voters whose hold, here, has run out without a new acknowledgement.
    pub silent: u16,
    /// Voters about which the sender's floor is infinite because of a promise (asked for or given).
    pub promising: u16,
    /// The newest entry that the sender's state reflects.
    pub applied: Index,
    /// Whether the sender's gate reflects its barrier: only then may it take on groups.
    pub ready: bool,
    /// Whether every front link of the sender is up. Always true for an arbiter.
    pub front_up: bool,
    /// Where not: the groups that need none of those that are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spared: Vec<GroupId>,
    /// Whether its configuration's digest equals the cluster's.
    pub same_configuration: bool,
    /// Groups that the sender refuses to run for now (a resource failed there).
    pub unfit: Vec<GroupId>,
    /// Groups whose resources are not ready to be taken over there, each with the reason.
    #[serde(default)]
    pub unready: Vec<(GroupId, String)>,
    /// The groups that the sender cannot own because of a health check.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub vetoes: Vec<(GroupId, Veto)>,
    /// What the sender's resources want an operator to know. Every member shows it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The peers to which the sender can steer packets.
    #[serde(default)]
    pub steers: u16,
    /// The groups for which the sender forwards stateful flows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<(GroupId, Routing)>,
    /// Of the groups that others come after, those whose resources run on the sender.
    #[serde(default)]
    pub running: Vec<GroupId>,
    /// What its program can read.
    #[serde(flatten)]
    pub protocol: Protocol,
    /// What checks that weigh add to the sender's scores, by group; groups of which they say nothing are left out.
    #[serde(default)]
    pub checks: Vec<(GroupId, i64)>,
    /// The groups of which such a check comes and goes on the sender, and which.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub flapping: Vec<(GroupId, String)>,
    /// The groups that the sender could not stop in time: it need not be waited for when the next owner fences it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cannot_stop: Vec<GroupId>,
    /// Whether the sender's log waits for its disk: it agrees to no entry, so it is of no use for a takeover.
    #[serde(default)]
    pub disk_hangs: bool,
    /// The cluster keys that the sender takes, as their fingerprints; by the first one it signs. Empty: an earlier version.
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
    /// In a pair: the sender waits for its regular turn to fence. Earlier versions may fence early.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub never_fences_early: bool,
    /// The sender's configuration differs, and it would serve only VIPs that all nodes once agreed on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withholds_disputed_vips: bool,
}

/// Why a health check keeps a group from a node. Of several, the greatest is reported.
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
    /// They go on, because conntrackd copies their state.
    Replicated,
    /// The forwarded ones go on, but others end on the router itself.
    AlsoServes,
    /// They may break.
    NotReplicated,
}

fn is_nobody(mask: &u16) -> bool {
    *mask == 0
}

impl Report {
    /// Whether a front that the group needs is down on the sender.
    pub fn lacks_front(&self, group: &GroupId) -> bool {
        !self.front_up && !self.spared.contains(group)
    }

    /// Whether the voter refuses a group. The core keeps `unfit` sorted.
    pub(crate) fn refuses(&self, group: &GroupId) -> bool {
        self.unfit.binary_search(group).is_ok()
    }
}

/// An operator's order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Move a group to a node.
    Move {
        /// The group.
        group: GroupId,
        /// The target.
        to: VoterId,
        /// End the drain of an earlier move, should one be under way.
        #[serde(default)]
        force: bool,
    },
    /// Put a node on standby, or take it off.
    Standby {
        /// The node.
        node: VoterId,
        /// On or off.
        on: bool,
    },
    /// A machine does not run: it writes to the storage of a group that it had no more.
    Off {
        /// The group.
        group: GroupId,
        /// The node.
        node: VoterId,
    },
    /// The writes that a node's replica of a group's storage lacks are given up.
    Accept {
        /// The group.
        group: GroupId,
        /// The node.
        node: VoterId,
    },
    /// A standing order.
    Standing(StandingOrder),
    /// Admit a voter of the configuration, or remove one.
    Voter {
        /// Who.
        voter: VoterId,
        /// Whether it shall vote.
        on: bool,
    },
    /// Switch something on or off.
    Switch {
        /// What.
        what: Switch,
        /// On or off.
        on: bool,
    },
}
