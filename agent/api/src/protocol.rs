//! The words of the control socket: one JSON object a line, a request up, one or more responses down.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{explain::Explanation, status::StatusReport};
use baton_cluster::ids::Nanos;
use baton_resources::ocf::peers::Peers;
use baton_telemetry::event::Event;

/// No request is longer than this, in bytes, its newline included.
pub const REQUEST_BYTES_MAX: usize = 4096;
/// No response is longer than this, in bytes: 4,096 VIPs fit.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// What a client asks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// The state of the cluster as this agent sees it. Answer: [`Response::Status`].
    Status {
        /// Also how this group runs on its other nodes, which are asked.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        group: Option<String>,
    },
    /// Why a group is where it is, or nowhere. Answer: [`Response::Explanation`].
    Explain {
        /// The group.
        group: String,
    },
    /// What `/metrics` shows, in the classic format. Answer: [`Response::Metrics`].
    Metrics {},
    /// What was recorded. Answer: one [`Response::Event`] each, then [`Response::End`]; with `follow`, no end.
    Events {
        /// Go on with each new event.
        #[serde(default)]
        follow: bool,
        /// Only events with a larger `seq`.
        #[serde(default)]
        since: u64,
    },
    /// The events of all members, unmerged and in no particular order. Answer: one [`Response::Event`] each,
    /// [`Response::Missing`] if a member could not be queried, then [`Response::End`].
    ClusterEvents {},
    /// Move a group. Answer: [`Response::Done`] when the order was accepted.
    Move {
        /// The group.
        group: String,
        /// The node that shall own it.
        node: String,
        /// Also where open connections break by it.
        #[serde(default)]
        force: bool,
        /// Say what would happen, and do nothing.
        #[serde(default)]
        dry_run: bool,
    },
    /// Keep a group off a node, for a time or until it is cleared. Answer: [`Response::Done`].
    Ban {
        /// The group.
        group: String,
        /// The node.
        node: String,
        /// For how long, ns; `None`: until it is cleared.
        #[serde(default)]
        for_ns: Option<Nanos>,
        /// Also if open connections break.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Let a group that is about to be moved go back to its present owner after this time. Answer: [`Response::Done`].
    Lend {
        /// The group.
        group: String,
        /// For how long, ns.
        for_ns: Nanos,
    },
    /// End all bans of a group, and let it stay where it is. Answer: [`Response::Done`].
    Clear {
        /// The group.
        group: String,
    },
    /// Stop all groups, in the reverse of the order in which they start; or let them be started again. Answer: [`Response::Done`].
    Cluster {
        /// Stopped, or no longer.
        stopped: bool,
    },
    /// Take all groups off a node, or let it own groups again. Answer: [`Response::Done`].
    Standby {
        /// The node.
        node: String,
        /// On, or off again.
        on: bool,
        /// Also if open connections break.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Let a machine of the configuration vote, or no longer. Answer: [`Response::Done`] when the order was accepted.
    Voter {
        /// Its name.
        voter: String,
        /// Whether it shall vote.
        on: bool,
    },
    /// Maintenance of the cluster, or of a node or a group, if one is named. Answer: [`Response::Done`].
    Maintenance {
        /// The node.
        #[serde(default)]
        node: Option<String>,
        /// The group.
        #[serde(default)]
        group: Option<String>,
        /// On, or off again.
        on: bool,
    },
    /// Stop a group wherever it runs, or let it be started again. Answer: [`Response::Done`].
    Stopped {
        /// The group.
        group: String,
        /// Stopped, or no longer.
        on: bool,
    },
    /// Take a resource out of Baton's hands, or give it back. Answer: [`Response::Done`].
    Unmanaged {
        /// The group.
        group: String,
        /// The resource.
        resource: String,
        /// Unmanaged, or managed again.
        on: bool,
    },
    /// Stop a resource and what requires it, and start them again. Answer: [`Response::Done`] when they run.
    RestartResource {
        /// The group.
        group: String,
        /// The resource.
        resource: String,
    },
    /// Reload a resource on every node where it runs. Answer: [`Response::Done`] when all have reloaded.
    ReloadResource {
        /// The group.
        group: String,
        /// The resource.
        resource: String,
    },
    /// Forget what failed of a group, on all of its nodes. Answer: [`Response::Done`].
    Cleanup {
        /// The group.
        group: String,
        /// One resource of it alone.
        #[serde(default)]
        resource: Option<String>,
    },
    /// A machine that had a group is off, and writes to its storage no more: an operator's word, for which the group waits. Answer:
    /// [`Response::Done`] when the order was accepted.
    Off {
        /// The group.
        group: String,
        /// The node.
        node: String,
    },
    /// The other one of two machines is off: an operator's word, after which this one goes on alone. Answer: [`Response::Done`] when it is taken.
    Vouch {
        /// The other.
        node: String,
        /// Give up what it may have written alone.
        #[serde(default)]
        forget: bool,
    },
    /// An operator powers a node off, and no member may power it on automatically. Answer: [`Response::Done`].
    KeepOff {
        /// The node.
        node: String,
    },
    /// The writes that a node's replica of a group's storage lacks are given up, because whoever had them is lost for good. Answer:
    /// [`Response::Done`] when the order was accepted.
    AcceptLoss {
        /// The group.
        group: String,
        /// The node.
        node: String,
    },
    /// For a helper of the storage's driver, on the group's owner: may it write what the node's replica does not get? Answer:
    /// [`Response::Done`] once the log says that the node cannot have the group any more; after anything else nothing may be
    /// written. It takes up to 5 s, and may be asked again.
    Outdate {
        /// The group.
        group: String,
        /// The node whose replica it is.
        node: String,
    },
    /// The same, by DRBD's own names: `baton-drbd-helper` does not read the configuration.
    OutdateReplica {
        /// The resource of DRBD.
        resource: String,
        /// The address of the peer whose replica it is, on the backplane. DRBD names none once the connection has been ended; of two nodes
        /// the other one is meant then.
        #[serde(default)]
        peer: Option<IpAddr>,
    },
    /// The cluster as OCF agents see it. Answer: [`Response::Peers`].
    Peers {},
    /// Remember an attribute for an OCF agent. Answer: [`Response::Done`] once the log has it.
    Remember {
        /// Of which node; `None`: of the cluster.
        #[serde(default)]
        node: Option<String>,
        /// Its name.
        name: String,
        /// Its value; `None`: forget it.
        #[serde(default)]
        value: Option<String>,
        /// Only until the node boots again.
        #[serde(default)]
        reboot: bool,
    },
    /// Restart this agent without a gap. Answer: [`Response::Done`] when it begins.
    Restart {
        /// For how long its heartbeats go on without it, ns.
        within_ns: Nanos,
        /// End the process instead of replacing it.
        #[serde(default)]
        exit: bool,
    },
}

impl Request {
    /// Whether it changes nothing, and shows nothing that only root may see.
    pub fn only_looks(&self) -> bool {
        matches!(
            self,
            Self::Status { .. }
                | Self::Explain { .. }
                | Self::Metrics {}
                | Self::Events { .. }
                | Self::ClusterEvents {}
        )
    }
}

/// What the agent answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "response", rename_all = "snake_case")]
pub enum Response {
    /// The status.
    Status {
        /// The report.
        status: Box<StatusReport>,
    },
    /// Why a group is where it is, or nowhere.
    Explanation {
        /// The reasons.
        explanation: Box<Explanation>,
    },
    /// The cluster as OCF agents see it.
    Peers {
        /// Nodes, instances and attributes.
        peers: Peers,
    },
    /// The metrics.
    Metrics {
        /// As Prometheus reads them.
        text: String,
    },
    /// One event.
    Event {
        /// The event.
        event: Event,
    },
    /// The client was too slow: this many events were left out of the stream.
    Skipped {
        /// How many.
        records: u64,
    },
    /// The events of these members are missing or incomplete.
    Missing {
        /// The members.
        members: Vec<MissingMember>,
    },
    /// No more events.
    End {},
    /// The order was accepted.
    Done {
        /// What happens now.
        message: String,
    },
    /// The request was not carried out.
    Error {
        /// Which kind of no.
        kind: ErrorKind,
        /// What, why, and what to do.
        message: String,
    },
}

/// A member whose events could not be collected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMember {
    /// The member's name.
    pub name: String,
    /// The reason, for example "unreachable".
    pub reason: String,
}

/// The kinds of no; the command line turns them into exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The request was not understood.
    BadRequest,
    /// It was understood, and the cluster says no.
    Refused,
    /// There is no quorum to decide.
    NoQuorum,
    /// No answer came in time; the order may still be carried out.
    Timeout,
    /// The agent serves too many clients already.
    Busy,
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("control", |bytes| {
    drop(serde_json::from_slice::<Request>(bytes));
    drop(serde_json::from_slice::<Response>(bytes));
});
