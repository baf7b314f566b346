//! The entries of the model, and the state that they lead to.

use super::{A, B, Id, LEAVING, NODES, Rule};

/// The phase of a machine that is joining or leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum MembershipPhase {
    /// The machine acknowledges, but does not count.
    Joins,
    Comes,
    Leaves,
}

/// The state after a prefix of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LogState {
    pub owner: Id,
    /// The index of the last conclusion about each node.
    pub concluded: [u8; NODES],
    /// The gate index from which each node is acknowledged.
    pub floor: [u8; NODES],
    /// The voters as a bit mask.
    pub voters: u8,
    pub changing_voter: Option<(Id, MembershipPhase)>,
    pub lease: u8,
    /// The lease duration before the open change, or 0 if no change is open.
    pub before: u8,
    /// The index of the last step of a change.
    pub change: u8,
    /// Whether A and B are a pair, in which each renews its own lease.
    pub pair: bool,
    /// Whether the arbiter's machine was replaced. The new one starts when the change is settled.
    pub replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Both,
    Remove(Id),
    Vacate,
    Replace,
    Lease(u8),
    Settled,
    /// A has lost its lease, and B owns the group.
    Lost,
}

impl LogState {
    pub fn has(&self, machine: Id) -> bool {
        self.voters & 1 << machine != 0
    }

    /// Whether a change has completed, and none is open.
    pub fn is_changed(&self) -> bool {
        self.change != 0 && self.before == 0
    }

    /// Returns the voters that count. Of the lists with and without the changing voter, the one
    /// with an even length stands for both.
    pub fn electorate(&self) -> u8 {
        let Some((machine, phase)) = self.changing_voter else { return self.voters };
        let without = self.voters & !(1 << machine);
        if phase == MembershipPhase::Joins || without.count_ones().is_multiple_of(2) { without } else { self.voters }
    }

    pub fn majority(&self) -> usize {
        self.electorate().count_ones() as usize / 2 + 1
    }

    pub fn longest_lease(&self) -> u8 {
        self.lease.max(self.before)
    }

    /// Returns the state after an entry, or `None` if it is rejected. `promised` holds the voters
    /// that have promised since the last conclusion about A.
    pub fn apply(&self, index: u8, entry: Entry, promised: u8, off: Option<Rule>) -> Option<Self> {
        let mut next = Self { change: index, before: self.lease, ..*self };
        let open = self.before != 0;
        match entry {
            Entry::Both => {
                let (machine, _) = self.changing_voter.filter(|(_, phase)| *phase == MembershipPhase::Joins)?;
                next.changing_voter = Some((machine, MembershipPhase::Comes));
            }
            Entry::Remove(machine) => {
                if open || !self.has(machine) || self.voters.count_ones() <= 3 {
                    return None;
                }
                next.changing_voter = Some((machine, MembershipPhase::Leaves));
            }
            Entry::Replace if self.replaced => return None,
            Entry::Replace => next.replaced = true,
            Entry::Vacate if self.pair => return None,
            Entry::Vacate if off == Some(Rule::VacateEndsRounds) => next.pair = true,
            Entry::Vacate => {
                next = Self {
                    pair: true,
                    changing_voter: Some((LEAVING, MembershipPhase::Leaves)),
                    concluded: [index; NODES],
                    floor: [index; NODES],
                    ..next
                };
            }
            Entry::Lease(lease) => {
                if open || lease == self.lease {
                    return None;
                }
                next.lease = lease;
                if off == Some(Rule::LeaseKeepsFloors) {
                    next.floor = [0; NODES];
                }
                if off != Some(Rule::LeaseConcludes) {
                    next.concluded = [index; NODES];
                }
            }
            Entry::Settled => {
                if !open || matches!(self.changing_voter, Some((_, MembershipPhase::Joins))) {
                    return None;
                }
                if let Some((machine, MembershipPhase::Leaves)) = self.changing_voter {
                    next.voters &= !(1 << machine);
                }
                next = Self { changing_voter: None, before: 0, change: self.change, ..next };
            }
            Entry::Lost => {
                if self.owner != A || (promised & self.electorate()).count_ones() < self.majority() as u32 {
                    return None;
                }
                next = Self { owner: B, ..*self };
                next.concluded[A] = index;
                next.floor[A] = index;
            }
        }
        Some(next)
    }
}
