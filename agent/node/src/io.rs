//! The interfaces between the event loop and its environment. No method may block, except where
//! its documentation says so.

use baton_cluster::{
    command::{Command, Electorate, GateRole},
    core::Core,
    entry::Entry,
    ids::{Epoch, GroupId, Incarnation, Index, Nanos, VoterId},
    message::Message,
    pair::{PairSettings, TieBreakerView},
    view::{LogProgress, RaftView, View},
};

use crate::Input;

/// Selects the implementations that a [`Node`](crate::Node) runs on: Linux or the simulation.
pub trait Platform {
    type Clock: Clock;
    type Datapath: Datapath;
    type Log: Log;
    type Transport: Transport;
    type Components: Components;
}

/// The environment of a [`Node`](crate::Node).
pub struct Io<P: Platform> {
    pub clock: P::Clock,
    pub datapath: P::Datapath,
    pub log: P::Log,
    pub transport: P::Transport,
    pub components: P::Components,
}

/// A monotonic clock that keeps running while the machine is suspended.
pub trait Clock {
    fn now(&self) -> Nanos;
}

/// The heartbeats, the lease and the gates.
pub trait Datapath {
    /// Updates what the datapath derives from the heartbeats. The node calls this once each time it
    /// wakes up, before it steps the core. An error ends the agent.
    fn refresh(&mut self, core: &Core) -> Result<(), String>;

    /// Reads the clock and then the heartbeat maps. The view must reflect every floor that was set.
    fn view(&mut self, core: &Core) -> View;

    /// Sets what the next heartbeats report.
    fn advertise(&mut self, core: &Core, raft: RaftView);

    /// Increases the progress counter in the heartbeats.
    fn show_progress(&mut self);

    /// Keeps increasing the progress counter until this time, while the node sleeps.
    fn show_progress_until(&mut self, until: Nanos);

    /// Sets the configuration digest that the heartbeats carry.
    fn set_digest(&mut self, digest: u32);

    /// Returns whether the datapath will wake the node before a hold or the lease expires, so that
    /// the node needs no timer for them.
    fn wakes_before_expiry(&self) -> bool;

    fn set_floor(&mut self, peer: VoterId, floor: Index);

    /// Sets a group's gate. An error ends the agent.
    fn set_gate(&mut self, group: &GroupId, epoch: Epoch, role: GateRole) -> Result<(), String>;

    /// Changes the voters whose acknowledgments renew the lease. This may block for a few
    /// milliseconds, until no BPF program uses the previous electorate.
    fn set_electorate(&mut self, electorate: Electorate);

    fn set_gate_index(&mut self, index: Index);

    /// Keeps the adopted gates, starts sending heartbeats and stops the restart helper (rule 10).
    fn complete_adoption(&mut self);

    /// Closes the adopted gates, discards the lease, starts sending heartbeats and stops the
    /// restart helper unless it has exited.
    fn abandon_adoption(&mut self, helper_exited: bool);

    /// Postpones the restart helper's timeout.
    fn extend_adoption(&mut self);
}

/// The local state of the replicated log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogView {
    pub raft: RaftView,
    pub disk_hangs: bool,
    pub progress: LogProgress,
    pub tie_breaker: TieBreakerView,
}

/// The replicated log. Applied entries and failures arrive as [`Input`]s.
pub trait Log {
    fn view(&mut self, core: &Core) -> LogView;

    /// Returns the other node if Raft's membership describes a two-node cluster.
    fn partner(&self) -> Option<VoterId>;

    fn propose(&mut self, entry: Entry);

    fn elect(&mut self, core: &Core);

    /// Stops the leader's Raft heartbeats, so that `successor` can be elected.
    fn step_aside(&mut self, successor: VoterId);

    fn resume_leadership(&mut self);

    /// Takes the tie-breaker vote after the other node was fenced in `incarnation` (rule 12).
    /// A refusal arrives as [`PairEvent::TieBreakerRefused`](crate::PairEvent) with `number`.
    fn take_tie_breaker(&mut self, number: u64, other: VoterId, incarnation: Incarnation, force: bool);

    /// Moves Raft's own membership one step toward the voters in the cluster state.
    fn reconcile_members(&mut self, core: &Core);
}

/// The authenticated channel to the other members. Received messages arrive as [`Input`]s.
pub trait Transport {
    /// Updates the state of the links. An error ends the agent.
    fn refresh(&mut self) -> Result<(), String>;

    /// Sends a message, which may be lost. The core repeats what matters.
    fn send(&mut self, to: VoterId, message: Message);

    /// Rejects connections from earlier incarnations of a member from now on.
    fn record_incarnation(&mut self, member: VoterId, incarnation: Incarnation);
}

/// Everything that produces the node's inputs and acts on its decisions: group reconcilers, drains,
/// fencing and observers.
pub trait Components {
    /// Returns the next queued input.
    fn next_input(&mut self, core: &Core) -> Option<Input>;

    /// Adds what the components know to a view.
    fn complete_view(&self, view: &mut View);

    /// Executes a command that concerns a group or fencing, or records an event. A
    /// [`Command::SetGate`] is passed on after the gate has been set.
    fn execute(&mut self, core: &Core, command: Command);

    /// Sets up fencing for a new partner, or removes it. An error ends the agent.
    fn set_partner(&mut self, partner: Option<VoterId>) -> Result<Option<PairSettings>, String>;

    /// Called after the core has applied a log entry. `None` is an entry of Raft's own.
    fn applied(&mut self, core: &Core, index: Index, entry: Option<&Entry>);

    /// Called after each step, before its commands are executed.
    fn stepped(&mut self, core: &Core);

    /// Called when the core has no more commands.
    fn settled(&mut self, core: &Core);
}
