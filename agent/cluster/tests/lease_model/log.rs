//! The replicated log, and the effect of each entry on the state (rule 4).
//!
//! Raft is assumed to be correct. There is one order of committed entries, and each machine applies
//! a prefix of it.

use super::rules::Rule;

/// A machine: 0 and 1 are nodes, 2 is the arbiter.
pub type Id = usize;

pub const VOTERS: usize = 3;
/// The number of voters that may own the group.
pub const NODES: usize = 2;
pub const MAJORITY: usize = VOTERS / 2 + 1;

/// The state after a prefix of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct LogState {
    /// Increases by one at each change of owner.
    pub epoch: u8,
    /// The ID of the group's owner plus one, or 0 for none.
    pub owner: u8,
    /// The index of the last conclusion about each node.
    pub concluded: [u8; NODES],
    /// Each voter's incarnation on record.
    pub incarnation: [u8; VOTERS],
    /// The move in progress, if any.
    pub movement: Option<Movement>,
    /// Whether the node that does not own the group has a grace period (rule 13).
    pub grace: bool,
}

/// A planned move that was prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Movement {
    /// The index of the move's `Prepare`.
    pub id: u8,
    /// The target.
    pub to: u8,
    /// The target's incarnation.
    pub to_incarnation: u8,
    /// The owner's incarnation.
    pub from_incarnation: u8,
    /// Whether the target has reported that it is ready.
    pub ready: bool,
}

/// A log entry. Its fields are the preconditions of the compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// `voter` runs in this incarnation.
    Barrier { voter: Id, incarnation: u8 },
    /// `node` has lost its lease, and its group goes to `successor` or to no node.
    Lost { node: Id, last: u8, promised: [Option<(Id, u8)>; MAJORITY], epoch: u8, successor: Option<Id>, grace: bool },
    /// The round about `node` ends without a change of this group, either because the node is alive or
    /// because only its other groups move (rule 17).
    Alive { node: Id, last: u8 },
    /// The owner releases the group.
    Release { node: Id, epoch: u8, incarnation: u8 },
    /// A group without an owner gets one.
    Assign { to: Id, epoch: u8 },
    /// A move begins.
    Prepare { to: Id, epoch: u8, to_incarnation: u8 },
    /// The target is ready.
    Ready { id: u8, epoch: u8, to: Id, incarnation: u8 },
    /// The owner has closed its gate. This is the change of owner.
    Diverted { id: u8, epoch: u8, to: Id, incarnation: u8 },
    /// The move is aborted.
    Abandon { id: u8, epoch: u8 },
    /// The grace period ends.
    Drained { epoch: u8 },
}

impl LogState {
    /// Node 0 owns the group in epoch 1, and there has been no conclusion.
    pub fn initial() -> Self {
        Self { epoch: 1, owner: 1, ..Self::default() }
    }

    /// Whether the group belongs to `node`, or is about to.
    pub fn involves(&self, node: Id) -> bool {
        self.owned_by(node) || self.movement.is_some()
    }

    /// Whether the group belongs to `node`.
    pub fn owned_by(&self, node: Id) -> bool {
        usize::from(self.owner) == node + 1
    }

    /// Returns the state after `entry` at `index`, or `None` if the entry's preconditions no longer
    /// hold.
    pub fn apply(&self, index: u8, entry: &Entry, off: Option<Rule>) -> Option<Self> {
        let on = |rule| off != Some(rule);
        let mut next = *self;
        match *entry {
            Entry::Barrier { voter, incarnation } => {
                if incarnation <= self.incarnation[voter] {
                    return None;
                }
                next.incarnation[voter] = incarnation;
            }
            Entry::Lost { node, last, promised, epoch, successor, grace } => {
                if on(Rule::PromiseIndex) && last != self.concluded[node] {
                    return None;
                }
                if epoch != self.epoch || !self.involves(node) || successor == Some(node) {
                    return None;
                }
                if !self.is_majority(node, &promised, off) {
                    return None;
                }
                next.movement = None;
                next.concluded[node] = index;
                if self.owned_by(node) {
                    next.owner = successor.map_or(0, |successor| successor as u8 + 1);
                    next.grace = grace && successor.is_some();
                    next.epoch += 1;
                } else if successor.is_some() {
                    return None;
                }
            }
            Entry::Alive { node, last } => {
                if last != self.concluded[node] {
                    return None;
                }
                next.concluded[node] = index;
            }
            Entry::Release { node, epoch, incarnation } => {
                if !self.owned_by(node)
                    || on(Rule::RolesByEpoch) && epoch != self.epoch
                    || on(Rule::ReleaseIncarnation) && incarnation != self.incarnation[node]
                {
                    return None;
                }
                next.owner = 0;
                next.grace = false;
                next.movement = None;
            }
            Entry::Assign { to, epoch } => {
                if self.owner != 0 || epoch != self.epoch {
                    return None;
                }
                next.owner = to as u8 + 1;
                next.epoch += 1;
            }
            Entry::Prepare { to, epoch, to_incarnation } => {
                let from = usize::from(self.owner).checked_sub(1)?;
                if from == to
                    || epoch != self.epoch
                    || self.movement.is_some()
                    || to_incarnation != self.incarnation[to]
                {
                    return None;
                }
                next.movement = Some(Movement {
                    id: index,
                    to: to as u8,
                    to_incarnation,
                    from_incarnation: self.incarnation[from],
                    ready: false,
                });
            }
            Entry::Ready { id, epoch, to, incarnation } => {
                let movement = self.movement.filter(|m| m.id == id && usize::from(m.to) == to)?;
                if epoch != self.epoch
                    || movement.ready
                    || incarnation != movement.to_incarnation
                    || incarnation != self.incarnation[to]
                {
                    return None;
                }
                next.movement = Some(Movement { ready: true, ..movement });
            }
            Entry::Diverted { id, epoch, to, incarnation } => {
                let from = usize::from(self.owner).checked_sub(1)?;
                if from == to {
                    return None;
                }
                if on(Rule::MoveCompareAndSet)
                    && !self.movement.is_some_and(|m| m.id == id && m.ready && epoch == self.epoch)
                {
                    return None;
                }
                if on(Rule::DivertedIncarnation) && incarnation != self.incarnation[from] {
                    return None;
                }
                next.owner = to as u8 + 1;
                next.epoch += 1;
                next.movement = None;
                next.grace = false;
            }
            Entry::Drained { epoch } => {
                if epoch != self.epoch || !self.grace {
                    return None;
                }
                next.grace = false;
            }
            Entry::Abandon { id, epoch } => {
                if epoch != self.epoch || self.movement.is_none_or(|m| m.id != id) {
                    return None;
                }
                next.movement = None;
            }
        }
        Some(next)
    }

    fn is_majority(&self, node: Id, promised: &[Option<(Id, u8)>; MAJORITY], off: Option<Rule>) -> bool {
        let needed = if off == Some(Rule::Promise) { 1 } else { MAJORITY };
        let mut mask = 0u8;
        for &(voter, incarnation) in promised.iter().flatten() {
            let known = off == Some(Rule::PromiseIncarnation) || incarnation == self.incarnation[voter];
            if voter == node || !known {
                return false;
            }
            mask |= 1 << voter;
        }
        mask.count_ones() as usize >= needed
    }
}
