//! The protocol of the control socket. Each message is one line of JSON, and each request has one
//! or more responses.

use std::{
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};

use super::{explain::Explanation, status::StatusReport};
use baton_protocol::entry::RevisionEntry;
use baton_resources::{ReplicaOperation, ocf::peers::Peers};
use baton_rollout::protocol::{MemberReply, MemberRequest, Record};
use baton_telemetry::event::Event;
use baton_types::ids::{CommandId, Nanos, VoterId};

/// The maximum size of a request, including its newline.
pub const REQUEST_BYTES_MAX: usize = 4096;
/// The maximum size of a response. It is large enough for 4,096 VIPs.
pub const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A request from a client. Unless noted otherwise, the response is [`Response::Done`] once the
/// request is accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "request", rename_all = "snake_case", deny_unknown_fields)]
pub enum Request {
    /// Queries the state of the cluster as this agent sees it. The response is
    /// [`Response::Status`].
    Status {
        /// A group whose resource states are also queried from its other nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        group: Option<String>,
    },
    /// Explains the placement of a group. The response is [`Response::Explanation`].
    Explain { group: String },
    /// Queries the contents of `/metrics` in the classic format. The response is
    /// [`Response::Metrics`].
    Metrics {},
    /// Queries this member's events. The response is one [`Response::Event`] per event, then
    /// [`Response::End`].
    Events {
        /// Keep streaming new events instead of sending [`Response::End`].
        #[serde(default)]
        follow: bool,
        /// Return only events with a larger `seq`.
        #[serde(default)]
        since: u64,
    },
    /// Queries the events of all members, unmerged and in no particular order. The response is one
    /// [`Response::Event`] per event, [`Response::Missing`] if a member could not be queried, then
    /// [`Response::End`].
    ClusterEvents {},
    /// Queries whether a recent command has taken effect. The response is [`Response::Outcome`].
    Outcome { command: CommandId },
    /// Waits until the status may have changed. The response is [`Response::End`].
    Wait {},
    /// Moves a group to a node.
    Move {
        group: String,
        node: String,
        /// Move even if open connections break, or a probe of the target fails.
        #[serde(default)]
        force: bool,
        /// Only describe what would happen.
        #[serde(default)]
        dry_run: bool,
    },
    /// Bans a group from a node.
    Ban {
        group: String,
        node: String,
        /// The duration of the ban; `None` means until it is cleared.
        #[serde(default)]
        for_ns: Option<Nanos>,
        /// Ban even if open connections break, or a probe of the target fails.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Makes a group that is about to be moved return to its current owner after `for_ns`.
    #[serde(rename = "lend")]
    ScheduleReturn { group: String, for_ns: Nanos },
    /// Removes all bans of a group and cancels its scheduled return.
    Clear { group: String },
    /// Stops all groups in reverse start order, or allows them to start again.
    Cluster { stopped: bool },
    /// Puts a node in standby mode, which moves all groups off it, or ends standby mode.
    Standby {
        node: String,
        on: bool,
        /// Proceed even if open connections break, or a probe of the target fails.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Adds a configured machine to the voting members, or removes it.
    Voter { voter: String, on: bool },
    /// Retires the machine of a member that is down or was removed, so that another can take its ID.
    ReplaceMember { member: String },
    /// Queries the revisions of the configuration. The response is [`Response::Revisions`].
    Revisions {},
    /// Commits, confirms or reverts a revision. The response is sent once that is in the Raft log.
    Revise { entry: RevisionEntry },
    /// Passes a request to a member, which may be this one. The response is [`Response::Member`].
    Member { member: VoterId, ask: MemberRequest },
    /// Starts or ends maintenance of a node, of a group, or of the cluster if neither is given.
    Maintenance {
        #[serde(default)]
        node: Option<String>,
        #[serde(default)]
        group: Option<String>,
        on: bool,
    },
    /// Stops a group wherever it runs, or allows it to start again.
    Stopped { group: String, on: bool },
    /// Makes a resource unmanaged, or managed again.
    Unmanaged { group: String, resource: String, on: bool },
    /// Restarts a resource and the resources that require it. The response is sent once they are
    /// running.
    RestartResource { group: String, resource: String },
    /// Reloads a resource on every node where it runs. The response is sent once all nodes have
    /// reloaded.
    ReloadResource { group: String, resource: String },
    /// Restarts the replica on a node, or begins to rebuild it.
    Replica { group: String, resource: String, node: String, operation: ReplicaOperation },
    /// Clears the failures of a group on all of its nodes.
    Cleanup {
        group: String,
        /// Clear only the failures of this resource.
        #[serde(default)]
        resource: Option<String>,
    },
    /// Confirms that a group's previous owner is off and no longer writes to its storage, so that
    /// the group can start.
    #[serde(rename = "off")]
    ConfirmOwnerOff { group: String, node: String },
    /// Confirms that the other node of a two-node cluster is off, so that this node continues
    /// alone.
    #[serde(rename = "vouch")]
    ConfirmPeerOff {
        node: String,
        /// Discard anything that the other node may have written while it ran alone.
        #[serde(default)]
        forget: bool,
    },
    /// Records that an operator is powering a node off, so that no member powers it on
    /// automatically.
    KeepOff { node: String },
    /// Accepts the loss of the writes that are missing from a node's replica, because the node that
    /// had them is permanently lost.
    AcceptLoss { group: String, node: String },
    /// Marks a node's replica as outdated. A storage driver's helper sends this on the group's
    /// owner before it writes data that the replica will not receive.
    ///
    /// The response is [`Response::Done`] once the Raft log records that the node may no longer own
    /// the group. After any other response, the driver must not write. The request takes up to 5 s
    /// and may be repeated.
    Outdate {
        group: String,
        /// The node that has the replica.
        node: String,
    },
    /// Like [`Self::Outdate`], but with DRBD's names, because `baton-drbd-helper` does not read the
    /// configuration.
    OutdateReplica {
        /// The name of the DRBD resource.
        resource: String,
        /// The backplane address of the peer that has the replica. DRBD omits it once the
        /// connection is closed. With two nodes, `None` means the other one.
        #[serde(default)]
        peer: Option<IpAddr>,
    },
    /// Queries the cluster as OCF agents see it. The response is [`Response::Peers`].
    Peers {},
    /// Stores an attribute for an OCF agent. The response is sent once the attribute is in the Raft
    /// log.
    #[serde(rename = "remember")]
    SetAttribute {
        /// The node that the attribute belongs to; `None` for a cluster attribute.
        #[serde(default)]
        node: Option<String>,
        name: String,
        /// The new value; `None` deletes the attribute.
        #[serde(default)]
        value: Option<String>,
        /// Keep the attribute only until the node reboots.
        #[serde(default)]
        reboot: bool,
    },
    /// Applies the configuration file in the running process. After an error, the client should
    /// send [`Self::Restart`].
    Reconfigure {},
    /// Restarts this agent without interrupting service. The response is sent when the restart
    /// begins.
    Restart {
        /// How long the restart helper keeps sending heartbeats without an agent.
        within_ns: Nanos,
        /// Exit instead of calling `execve`.
        #[serde(default)]
        exit: bool,
    },
}

impl Request {
    /// Returns whether the request changes nothing and reveals nothing that only root may see.
    pub fn is_read_only(&self) -> bool {
        matches!(
            self,
            Self::Status { .. }
                | Self::Explain { .. }
                | Self::Metrics {}
                | Self::Outcome { .. }
                | Self::Wait {}
                | Self::Events { .. }
                | Self::ClusterEvents {}
        )
    }
}

/// The maximum length of a command's ID.
const ID_BYTES_MAX: usize = 64;

/// Returns an ID that no other command has.
pub fn new_command_id() -> CommandId {
    // The hasher has a random key.
    CommandId(format!("{:016x}", RandomState::new().hash_one(())).into())
}

/// Parses a request and its optional `id`.
pub fn parse_request(line: &[u8]) -> serde_json::Result<(Request, Option<CommandId>)> {
    #[derive(Deserialize)]
    struct Envelope {
        id: Option<CommandId>,
        #[serde(flatten)]
        request: Request,
    }

    let Envelope { id, request } = serde_json::from_slice(line)?;
    if id.as_ref().is_some_and(|id| !(1..=ID_BYTES_MAX).contains(&id.0.len())) {
        return Err(serde::de::Error::custom(format_args!("`id` must have 1 to {ID_BYTES_MAX} bytes")));
    }
    Ok((request, id))
}

/// A response from the agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "response", rename_all = "snake_case")]
pub enum Response {
    Status {
        status: Box<StatusReport>,
    },
    Explanation {
        explanation: Box<Explanation>,
    },
    /// The cluster as OCF agents see it.
    Peers {
        peers: Peers,
    },
    Revisions {
        record: Box<Record>,
    },
    Member {
        reply: MemberReply,
    },
    /// The metrics in the Prometheus text format.
    Metrics {
        text: String,
    },
    Event {
        event: Event,
    },
    /// The client read too slowly, and this many events were dropped from the stream.
    Skipped {
        records: u64,
    },
    /// The events of these members are missing or incomplete.
    Missing {
        members: Vec<MissingMember>,
    },
    Outcome {
        applied: bool,
    },
    /// The end of the event stream.
    End {},
    /// The request was accepted.
    Done {
        /// A description of what happens next.
        message: String,
        /// The prediction of a dry run.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        breaks_connections: Option<bool>,
    },
    /// The request failed.
    Error {
        kind: ErrorKind,
        /// The stable code, which earlier versions do not send.
        #[serde(default)]
        code: Option<String>,
        /// The cause and the remedy, for the operator.
        message: String,
    },
}

/// A member whose events could not be collected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingMember {
    pub name: String,
    /// The reason, for example "unreachable".
    pub reason: String,
}

/// The category of an error. The CLI maps it to an exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// The request is malformed.
    BadRequest,
    /// The request is valid, but the cluster refused it.
    Refused,
    /// The cluster has no quorum.
    NoQuorum,
    /// The agent did not respond in time. The request may still take effect.
    Timeout,
    /// The agent has too many clients.
    Busy,
}

impl ErrorKind {
    pub const fn code(self) -> &'static str {
        match self {
            Self::BadRequest => "bad_request",
            Self::Refused => "refused",
            Self::NoQuorum => "no_quorum",
            Self::Timeout => "timeout",
            Self::Busy => "busy",
        }
    }
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("control", |bytes| {
    drop(parse_request(bytes));
    drop(serde_json::from_slice::<Response>(bytes));
});
