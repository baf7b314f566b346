//! The settings, view and commands that the core of a pair exchanges with its shell.

use crate::ids::{Incarnation, Nanos, VoterId};

/// The configuration of one node of a pair. All times count from the other node's last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PairSettings {
    /// The other machine.
    pub other: VoterId,
    /// The earliest that a node with power is fenced. A shorter stall is tolerated.
    pub early_ns: Nanos,
    /// The first regular turn to fence. A crashed agent has been restarted by then.
    pub patience_ns: Nanos,
    /// The time between two turns, which must exceed the time that a device takes to cut the power.
    pub fence_ns: Nanos,
}

/// Who has raft's third vote, by the newest list of its members in the log here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ThirdVote {
    /// The seat.
    #[default]
    Seat,
    /// It is on its way to a third machine: a majority with the seat and one with that machine are needed.
    Both,
    /// A machine. There is no seat.
    Machine,
}

/// The seat, as the shell sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeatView {
    /// Who has the third vote.
    pub third: ThirdVote,
    /// Whether this machine answers for the seat.
    pub mine: bool,
    /// Who is alone by the end of the log here, committed or not.
    pub alone: Option<VoterId>,
    /// The other's last start by the end of the log here.
    pub other_start: Incarnation,
    /// Whether this machine may fence: it was a part of the pair since its boot.
    pub may_fence: bool,
}

/// What the core of a pair asks the shell to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PairCommand {
    /// Write the permission to fence down where the next boot does not find it, or take it back.
    Permit(bool),
    /// Probe the client network. The result goes to [`crate::core::Core::on_front_probe`].
    ProbeFront(u64),
    /// Query the other node's power state. The result goes to [`crate::core::Core::on_power_state`].
    QueryPower(u64),
    /// Switch the other's power off, and verify it. The report is [`crate::core::Core::on_power_off`].
    Fence(u64),
    /// Answer for the seat from now on, unless the log has a later start of the other. The report is [`crate::core::Core::on_seat_refused`],
    /// or the next view. The last word: an operator gives up what the other may have written alone.
    TakeSeat(u64, Incarnation, bool),
    /// Power the other node on, unless an operator keeps it off. The shell retries after a failure.
    SwitchOn,
}

/// Why an operator's word does not have this machine go on alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VouchRefused {
    /// The other is heard.
    Alive,
    /// Another machine answers for a VIP.
    Serving,
    /// It goes on alone already.
    Alone,
    /// The other may have gone on alone since this machine was a part of the pair, and know more.
    Behind,
}

/// What is being done about the other machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// Nothing.
    #[default]
    None,
    /// It is being fenced.
    Fencing(u64, Incarnation),
    /// It is off, and the seat has to be taken; whether by an operator's word against what the log says.
    Fenced(u64, Incarnation, bool),
    /// The seat is being taken.
    Taking(u64, bool),
}
