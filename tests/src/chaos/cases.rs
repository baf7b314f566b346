//! The table of faults for a cluster of two nodes and an arbiter, with their expected outcomes.

use self::{Expected::*, FaultKind::*, Victim::*};

/// A fault that can be injected on a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The voter is cut off from all networks, but its links stay up.
    CutOff,
    /// The agent is killed.
    Kill,
    /// The agent is paused with SIGSTOP until the repair.
    Stop,
    /// The whole machine is paused until the repair.
    Pause,
    /// The whole machine is paused for so short a time that it may resume during the failover.
    BriefPause,
    /// The agent hangs, except for its heartbeat thread.
    Hang,
    /// The agent is killed and its kernel state is removed, as after a reboot.
    Reboot,
    /// The voter is cut off from all backplane links.
    Backplane,
    /// The voter is cut off from the first of the two backplane links.
    OneLink,
    /// The first backplane link loses its carrier.
    LinkDown,
    /// The two nodes cannot reach each other on the backplane, but both reach the arbiter.
    Partition,
    /// All backplane packets to the voter are dropped.
    DropInbound,
    /// All backplane packets from the voter are dropped.
    DropOutbound,
    /// The client-facing link loses its carrier.
    ClientLinkDown,
    /// Eight busy loops compete for the CPUs.
    Load,
    /// The VIPs are deleted from the client-facing interface.
    DeleteVips,
    /// The agent's ports receive malformed data.
    Garbage,
    /// The peer's heartbeats are replayed, both unchanged and with single bits flipped.
    Forged,
    /// The disk of the Raft log is full.
    DiskFull,
    /// Writes to the disk of the Raft log block.
    DiskHang,
    /// An operator moves the group to the other node.
    Move,
    /// An operator moves the group back and forth, more often than a route has ranks.
    Rehearsal,
    /// The agent performs a planned restart.
    Restart,
    /// The agent receives SIGHUP 200 times within a few seconds.
    Reloads,
    /// The first backplane link loses 10% of its frames.
    Lossy,
    /// Other traffic saturates all backplane links.
    Saturated,
    /// The filesystem of the Raft log detects an error and becomes read-only.
    DiskReadOnly,
    /// The agent is killed in the middle of a write to the Raft log.
    TornWrite,
    /// Another host on the client network announces the VIPs.
    AddressConflict,
    /// The agent restarts with a configuration that differs from that of the others.
    ConfigMismatch,
    /// The lease duration changes, followed by a rolling restart.
    LeaseChange,
    /// The cluster key is rotated in three steps, each followed by a rolling restart.
    KeyRotation,
    /// A spare machine replaces the arbiter as a voter, and is then replaced by it again.
    ReplaceVoter,
    /// `baton config apply` is killed and repeated.
    Apply,
    /// `baton key rotate` is killed and repeated.
    Rotate,
    /// The arbiter loses its data, and `baton member replace` gives it its ID back.
    Reinstall,
    /// An operator puts the node in standby mode.
    SetStandby,
    /// An operator bans the group from the node.
    Ban,
    /// An operator stops the whole cluster.
    ClusterStop,
}

/// The target of a fault, identified by its role immediately before the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Victim {
    Owner,
    Standby,
    Arbiter,
    /// All three voters, in quick succession.
    All,
}

/// The expected outcome while a fault lasts. After the repair, the group must always be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expected {
    /// Another node serves.
    Moves,
    /// The owner keeps serving, and no failover happens.
    Stays,
    /// Either node serves.
    Serves,
    /// No node serves, because there is no majority or no eligible node.
    Stops,
}

/// One fault or two overlapping faults, and the expected outcome.
#[derive(Debug, PartialEq, Eq)]
pub struct Case {
    /// The faults, in the order of injection.
    pub faults: &'static [(FaultKind, Victim)],
    pub expected: Expected,
}

const fn case(faults: &'static [(FaultKind, Victim)], expected: Expected) -> Case {
    Case { faults, expected }
}

/// All cases.
///
/// A failover needs both voters other than the owner. An owner needs acknowledgments from only one
/// other machine, whose kernel sends them even if its agent is dead.
pub const CASES: &[Case] = &[
    case(&[(CutOff, Owner)], Moves),
    case(&[(CutOff, Standby)], Stays),
    case(&[(CutOff, Arbiter)], Stays),
    case(&[(Kill, Owner)], Moves),
    case(&[(Kill, Standby)], Stays),
    case(&[(Kill, Arbiter)], Stays),
    case(&[(Kill, All)], Stops),
    case(&[(Stop, Owner)], Moves),
    case(&[(Stop, Standby)], Stays),
    case(&[(Stop, Arbiter)], Stays),
    case(&[(Pause, Owner)], Moves),
    case(&[(Pause, Standby)], Stays),
    case(&[(Pause, Arbiter)], Stays),
    case(&[(BriefPause, Owner)], Serves),
    case(&[(Hang, Owner)], Moves),
    case(&[(Hang, Standby)], Stays),
    case(&[(Reboot, Owner)], Moves),
    case(&[(Reboot, All)], Stops),
    case(&[(Backplane, Owner)], Moves),
    case(&[(Backplane, Standby)], Stays),
    case(&[(Backplane, All)], Stops),
    case(&[(OneLink, Owner)], Stays),
    case(&[(OneLink, All)], Stays),
    case(&[(LinkDown, Owner)], Stays),
    case(&[(LinkDown, Standby)], Stays),
    case(&[(Partition, Owner)], Serves),
    case(&[(DropInbound, Owner)], Moves),
    case(&[(DropInbound, Standby)], Stays),
    case(&[(DropInbound, Arbiter)], Stays),
    case(&[(DropOutbound, Owner)], Moves),
    case(&[(DropOutbound, Standby)], Stays),
    case(&[(DropOutbound, Arbiter)], Stays),
    case(&[(ClientLinkDown, Owner)], Moves),
    case(&[(ClientLinkDown, Standby)], Stays),
    case(&[(Load, All)], Stays),
    case(&[(DeleteVips, Owner)], Stays),
    case(&[(Garbage, Owner)], Stays),
    case(&[(Garbage, Standby)], Stays),
    case(&[(Forged, Owner)], Stays),
    case(&[(Forged, Standby)], Stays),
    case(&[(DiskFull, Owner)], Stays),
    case(&[(DiskFull, Standby)], Stays),
    case(&[(DiskFull, Arbiter)], Stays),
    case(&[(DiskHang, Owner)], Stays),
    case(&[(DiskHang, Standby)], Stays),
    case(&[(DiskHang, Arbiter)], Stays),
    case(&[(Move, Owner)], Moves),
    case(&[(Rehearsal, Owner), (CutOff, Owner)], Moves),
    case(&[(Restart, All)], Stays),
    case(&[(Reloads, Owner)], Stays),
    case(&[(Reloads, Standby)], Stays),
    case(&[(Reloads, Arbiter)], Stays),
    case(&[(Lossy, Owner)], Stays),
    case(&[(Lossy, All)], Stays),
    case(&[(Saturated, All)], Stays),
    case(&[(DiskReadOnly, Owner)], Moves),
    case(&[(DiskReadOnly, Standby)], Stays),
    case(&[(TornWrite, Owner)], Moves),
    case(&[(TornWrite, Standby)], Stays),
    case(&[(TornWrite, Arbiter)], Stays),
    case(&[(AddressConflict, Owner)], Stays),
    case(&[(ConfigMismatch, Owner)], Stays),
    case(&[(ConfigMismatch, Standby)], Stays),
    case(&[(LeaseChange, All)], Stays),
    case(&[(KeyRotation, All)], Stays),
    case(&[(ReplaceVoter, All)], Stays),
    case(&[(Apply, All)], Stays),
    case(&[(Rotate, All)], Stays),
    case(&[(Reinstall, All)], Stays),
    case(&[(SetStandby, Owner)], Moves),
    case(&[(Ban, Owner)], Moves),
    case(&[(ClusterStop, All)], Stops),
    // Two faults that leave a majority.
    case(&[(OneLink, All), (Kill, Owner)], Moves),
    case(&[(Load, All), (CutOff, Owner)], Moves),
    case(&[(Kill, Arbiter), (ClientLinkDown, Owner)], Moves),
    case(&[(DiskFull, All), (CutOff, Owner)], Moves),
    case(&[(DiskHang, Owner), (CutOff, Owner)], Moves),
    case(&[(OneLink, Owner), (Stop, Arbiter)], Stays),
    case(&[(Kill, Arbiter), (Kill, Standby)], Stays),
    // Two faults that leave no majority.
    case(&[(Kill, Arbiter), (CutOff, Owner)], Stops),
    case(&[(CutOff, Arbiter), (CutOff, Standby)], Stops),
    case(&[(Stop, Standby), (Kill, Owner)], Stops),
    case(&[(DiskHang, Standby), (Kill, Owner)], Stops),
    case(&[(CutOff, Standby), (Backplane, Owner)], Stops),
];

impl FaultKind {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            CutOff => "cut-off",
            Kill => "sigkill",
            Stop => "sigstop",
            Pause => "pause",
            BriefPause => "brief-pause",
            Hang => "wedge",
            Reboot => "reboot",
            Backplane => "backplane",
            OneLink => "one-link",
            LinkDown => "link-down",
            Partition => "between",
            DropInbound => "deaf",
            DropOutbound => "mute",
            ClientLinkDown => "front-down",
            Load => "load",
            DeleteVips => "address",
            Garbage => "garbage",
            Forged => "forged",
            DiskFull => "disk-full",
            DiskHang => "disk-hang",
            Move => "move",
            Rehearsal => "rehearsal",
            Restart => "restart",
            Reloads => "reloads",
            Lossy => "lossy",
            Saturated => "saturated",
            DiskReadOnly => "disk-ro",
            TornWrite => "torn-write",
            AddressConflict => "stranger",
            ConfigMismatch => "differs",
            LeaseChange => "lease",
            KeyRotation => "key",
            ReplaceVoter => "voters",
            Apply => "apply",
            Rotate => "rotate",
            Reinstall => "reinstall",
            SetStandby => "standby",
            Ban => "ban",
            ClusterStop => "halt",
        }
    }
}

impl Victim {
    /// Returns the victims' indexes among the voters. The two nodes come first, then the arbiter.
    pub fn voters(self, owner: usize) -> Vec<usize> {
        match self {
            Owner => vec![owner],
            Standby => vec![1 - owner],
            Arbiter => vec![2],
            All => vec![0, 1, 2],
        }
    }

    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Owner => "owner",
            Standby => "standby",
            Arbiter => "arbiter",
            All => "all",
        }
    }
}

impl Expected {
    /// Returns the name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Moves => "moves",
            Stays => "stays",
            Serves => "serves",
            Stops => "stops",
        }
    }

    /// Describes the outcome for a failure message.
    pub fn description(self) -> &'static str {
        match self {
            Moves => "another node serves while the fault lasts",
            Stays => "the owner keeps serving, with no failover",
            Serves => "one of the nodes serves",
            Stops => "no node serves until the repair",
        }
    }
}

impl Case {
    /// Returns the category in the summary: the name of the fault, or `two-faults`.
    pub fn kind(&self) -> &'static str {
        match self.faults {
            [(fault, _)] | [(fault @ Rehearsal, _), _] => fault.name(),
            _ => "two-faults",
        }
    }

    /// Lists the faults and their victims.
    pub fn text(&self) -> String {
        let parts: Vec<_> =
            self.faults.iter().map(|(fault, victim)| format!("{} {}", fault.name(), victim.name())).collect();
        parts.join(" + ")
    }
}

/// Returns the categories, in the order of [`CASES`].
pub fn kinds() -> Vec<&'static str> {
    let mut kinds: Vec<&str> = Vec::new();
    for case in CASES {
        if !kinds.contains(&case.kind()) {
            kinds.push(case.kind());
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a fault stops a voter from communicating with both others.
    fn makes_unreachable(fault: FaultKind) -> bool {
        matches!(
            fault,
            CutOff | Backplane | DropInbound | DropOutbound | Kill | Stop | Pause | Reboot | Hang | TornWrite
        )
    }

    /// Returns the victims of the faults that match `by`. The owner is voter 0.
    fn affected_voters(case: &Case, by: impl Fn(FaultKind) -> bool) -> Vec<usize> {
        let faults = case.faults.iter().filter(|(fault, _)| by(*fault));
        let mut affected_voters: Vec<_> = faults.flat_map(|(_, victim)| victim.voters(0)).collect();
        affected_voters.sort_unstable();
        affected_voters.dedup();
        affected_voters
    }

    #[test]
    fn cases_are_unique_and_have_one_or_two_faults() {
        let mut texts: Vec<_> = CASES.iter().map(Case::text).collect();
        assert!(CASES.iter().all(|case| matches!(case.faults.len(), 1 | 2)));
        texts.sort_unstable();
        texts.dedup();
        assert_eq!(texts.len(), CASES.len());
    }

    #[test]
    fn unreachable_owner_fails_over_only_if_both_other_voters_are_available() {
        for case in CASES {
            let unreachable = affected_voters(case, makes_unreachable);
            // A voter whose disk hangs is reachable, but cannot commit anything.
            let unavailable = affected_voters(case, |fault| makes_unreachable(fault) || fault == DiskHang);
            match case.expected {
                Stops if case.faults == [(ClusterStop, All)] => {}
                Stops => assert!(unavailable.len() >= 2, "{}: a majority remains", case.text()),
                Moves if unreachable.contains(&0) => {
                    assert_eq!(unavailable, [0], "{}: no node could take over", case.text())
                }
                Stays | Serves => assert!(!unreachable.contains(&0), "{}: the owner is unreachable", case.text()),
                Moves => {}
            }
        }
    }

    #[test]
    fn cases_cover_every_outcome() {
        for expected in [Moves, Stays, Serves, Stops] {
            assert!(CASES.iter().any(|case| case.expected == expected), "{}", expected.name());
        }
        let of_two = |expected| CASES.iter().any(|c| c.faults.len() == 2 && c.expected == expected);
        assert!(of_two(Moves) && of_two(Stays) && of_two(Stops));
    }
}
