//! The inputs of the event loop.

use std::fmt;

use baton_cluster::{
    command::ReceiveFailure,
    core::{Core, GroupSettings, RequestRefused},
    entry::{DrainSummary, Entry, Writer},
    health::Condition,
    ids::{CommandId, Epoch, GroupId, Index, Nanos, VoterId},
    message::{AdminRequest, Message},
    pair::{ClientProbe, ConfirmationRefused, NetworkEvent},
    reachability::Reachability,
    state::State,
    storage_requests::{StorageRequest, StorageRequestRefused},
};

/// The callback that receives the response to an input. It runs in the event loop and must not
/// block.
pub struct Reply<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Reply<T> {
    pub fn new(callback: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(callback))
    }

    pub fn send(self, response: T) {
        (self.0)(response);
    }
}

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most inputs are reports, and a box would allocate for each")]
pub enum Input {
    /// A log entry was committed. `None` is an entry of Raft's own.
    Applied(Index, Option<Entry>),
    /// A Raft snapshot replaced the cluster state.
    Restored(Box<State>),
    /// A proposal failed, or its outcome is unknown.
    ProposalFailed(Entry),
    /// Another member's release is about to enter the log. The core may name the next owner in it.
    AddSuccessor(Entry, Reply<Entry>),
    /// Raft has stopped with this error.
    LogFailed(String),
    /// A message from another member's core.
    Message(VoterId, Message),
    Group(GroupId, GroupEvent),
    Pair(PairEvent),
    /// Whether clients can reach this node.
    Reachability(Reachability),
    /// Replaces the conditions of the named source.
    Conditions(String, Vec<Condition>),
    /// An operator's command. The reply follows when it is in the log, or is refused.
    Request(CommandId, AdminRequest, Reply<Result<(), RequestRefused>>),
    /// A storage resource needs a decision from the log (rule 11).
    StorageRequest(GroupId, StorageRequest, Reply<Result<(), StorageRequestRefused>>),
    /// Replaces the group settings, and advertises the digest of the new configuration.
    Reconfigure(Vec<GroupSettings>, u32, Reply<()>),
    /// The agent is about to stop and must not be given any more groups.
    StopAcceptingGroups,
    /// Releases all groups and exits, within this time.
    Stop(Nanos),
    /// Hands over the leadership and exits with the gates unchanged (rule 10).
    Restart,
    /// The previous agent's restart helper has exited.
    RestartHelperExited,
    /// Something in the view may have changed.
    Wake,
}

/// Something that happened to a group on this node. [`Core`] documents each event at the method
/// that receives it.
#[derive(Debug)]
pub enum GroupEvent {
    Started(Epoch),
    Stopped(Epoch),
    /// The group could not start, or failed beyond what a restart can fix.
    Failed(Epoch),
    /// The group is released because another machine claims its VIPs.
    Yielded(Epoch),
    /// The group can receive connections for the planned move with this index.
    Received(Index),
    ReceiveFailed(Index, ReceiveFailure),
    Drained(Epoch, DrainSummary),
    Fenced(Writer, Result<String, String>),
    /// The replica on a node, outdated since this index, is in sync again.
    CaughtUp(VoterId, Index),
    /// Earlier failures no longer make this node ineligible.
    Cleanup,
}

impl GroupEvent {
    pub(crate) fn apply(self, core: &mut Core, now: Nanos, group: &GroupId) {
        match self {
            Self::Started(epoch) => core.on_started(now, group, epoch),
            Self::Stopped(epoch) => core.on_stopped(now, group, epoch),
            Self::Failed(epoch) => core.on_start_failed(now, group, epoch),
            Self::Yielded(epoch) => core.on_yielded(now, group, epoch),
            Self::Received(movement) => core.on_received(now, group, movement),
            Self::ReceiveFailed(movement, failure) => core.on_receive_failed(now, group, movement, failure),
            Self::Drained(epoch, summary) => core.on_drained(now, group, epoch, summary),
            Self::Fenced(writer, outcome) => core.on_fenced(now, group, writer, outcome),
            Self::CaughtUp(node, since) => core.on_caught_up(now, group, node, since),
            Self::Cleanup => drop(core.cleanup(now, group)),
        }
    }
}

/// The result of a [`PairCommand`](baton_cluster::pair::PairCommand), with that command's number,
/// or an operator's confirmation (rule 12).
#[derive(Debug)]
pub enum PairEvent {
    PowerOff(u64, Result<(), String>),
    /// Whether the fence devices report that the other node is off.
    PowerState(u64, bool),
    ClientProbe(u64, ClientProbe),
    Network(NetworkEvent),
    TieBreakerRefused(u64, String),
    /// An operator confirms that the other node is off. `force` discards what it may have written.
    ConfirmPowerOff {
        force: bool,
        reply: Reply<Result<(), ConfirmationRefused>>,
    },
}

impl PairEvent {
    pub(crate) fn apply(self, core: &mut Core, now: Nanos) {
        match self {
            Self::PowerOff(number, outcome) => core.on_power_off(now, number, outcome),
            Self::PowerState(number, off) => core.on_power_state(now, number, off),
            Self::ClientProbe(number, probe) => core.on_client_probe(now, number, probe),
            Self::Network(event) => core.on_network_event(now, event),
            Self::TieBreakerRefused(number, reason) => core.on_tie_breaker_refused(now, number, reason),
            Self::ConfirmPowerOff { force, reply } => reply.send(core.on_power_off_confirmed(now, force)),
        }
    }
}
