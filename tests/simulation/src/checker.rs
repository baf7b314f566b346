//! Checks the invariants of docs/internals/safety.md at every step. The checks use true time, which
//! no machine knows.
//!
//! A machine can begin to serve only when a gate opens or a lease is extended, and both are events.
//! Checking at exactly these events, against the exact expiry of every other lease, therefore finds
//! every overlap of two owners, however short.

use std::collections::{BTreeMap, VecDeque};

use baton_cluster::{
    command::GateRole,
    entry::{Entry, TieBreakerEntry, Verdict},
    ids::{GroupId, Index, VoterId},
    state::State,
};

use super::{clock::Instant, machine::Machine};
use crate::{commands::CommandLedger, raft::Branch};

/// The number of states kept for comparison. For a machine that is further behind, only entries are
/// compared.
const STATES_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub at: Instant,
    pub description: String,
    /// True for a safety violation, and false for a liveness violation.
    pub safety: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    pub events: u64,
    pub faults: u64,
    /// Committed log entries.
    pub entries: u64,
    /// Changes of a group's owner from one node to another.
    pub takeovers: u64,
    /// Completed planned moves.
    pub moves: u64,
    pub conclusions: u64,
    /// Outages whose length the new owner knew, and those whose length it did not.
    pub measured_downtimes: u64,
    pub unknown_downtimes: u64,
    /// Terms that had a leader.
    pub terms: u64,
    /// Changes of the admin flags.
    pub admin_flags: u64,
    /// Directives that were added or removed.
    pub directives: u64,
    /// Stopped groups that their owners released.
    pub released_stopped: u64,
    /// Nodes that were fenced from storage, or confirmed that they had stopped writing.
    pub fenced: u64,
    /// Replicas that were marked as outdated.
    pub outdated: u64,
    /// Changes of the voters or of the lease duration.
    pub membership_changes: u64,
    /// How often three voters became a pair.
    pub shrunk_to_pair: u64,
    /// Machines that were replaced under their ID.
    pub replacements: u64,
    /// Leases that the cluster has lengthened by itself.
    pub adaptations: u64,
    /// Conclusions that left a group with its owner.
    pub partial_conclusions: u64,
    pub failed_starts: u64,
    /// Groups that the client reached again on another node after their owner's link fell silent.
    pub silent_owners_left: u64,
    /// Logs that a node of a network pair gave up for its partner's.
    pub logs_set_aside: u64,
    /// Runs in which a named risk led to two owners.
    pub named_risks: u64,
    /// Failovers within their bound, while disks or links were slow.
    pub slow_failovers: u64,
    /// The ticks after which a heartbeat thread has rested.
    pub rests: u64,
    /// Reloads that changed the groups of a running agent.
    pub reloads: u64,
    /// The time from the end of the faults until every group was stably served and every machine
    /// had caught up.
    pub recovery_ns: u64,
    /// The time from the end of the faults until the leadership had also settled.
    pub settled_ns: u64,
}

#[derive(Default)]
pub struct Checker {
    /// The entries and the states, by index and [`Branch::term`].
    entries: BTreeMap<(Index, u64), Option<Entry>>,
    states: VecDeque<((Index, u64), State)>,
    /// The term of each entry that a machine has applied.
    applied: BTreeMap<VoterId, BTreeMap<Index, u64>>,
    /// Whether both nodes of a network pair have held the tie-breaker vote, or have served, at the same time.
    pub has_split: bool,
    leaders: BTreeMap<u64, VoterId>,
    pub commands: CommandLedger,
    /// The first violation.
    pub violation: Option<Violation>,
    pub statistics: Statistics,
}

impl Checker {
    /// Records a safety violation, unless there is an earlier violation.
    pub fn record_violation(&mut self, at: Instant, description: String) {
        self.violation.get_or_insert(Violation { at, description, safety: true });
    }

    /// Records a liveness violation: the cluster did not recover, or a core does not converge.
    pub fn record_stall(&mut self, at: Instant, description: String) {
        self.violation.get_or_insert(Violation { at, description, safety: false });
    }

    /// The newest committed state that any machine has applied.
    pub fn newest(&self) -> Option<&State> {
        self.states.back().map(|(_, state)| state)
    }

    /// The index of the newest entry that any machine has applied.
    pub fn newest_index(&self) -> Index {
        self.states.back().map_or(0, |((index, _), _)| *index)
    }

    /// Checks that at most one machine accepts new flows for each group.
    pub fn check_single_owner(&mut self, machines: &[Machine], groups: &[GroupId], now: Instant, is_excused: bool) {
        for (slot, group) in groups.iter().enumerate() {
            let mut first: Option<VoterId> = None;
            for machine in machines.iter().filter(|machine| accepts(machines, machine, slot, now)) {
                match first {
                    Some(_) if is_excused => (self.statistics.named_risks, self.has_split) = (1, true),
                    Some(other) => {
                        let (a, b) = (epoch_of(machines, other, slot), epoch_of(machines, machine.id, slot));
                        let description = format!(
                            "two owners: {other} (epoch {a}) and {} (epoch {b}) both serve {group}",
                            machine.id
                        );
                        self.record_violation(now, description);
                    }
                    None => first = Some(machine.id),
                }
            }
        }
    }

    /// Records the leader of a term, and checks that it is the only one.
    pub fn check_single_leader(&mut self, now: Instant, term: u64, leader: VoterId) {
        let known = *self.leaders.entry(term).or_insert(leader);
        self.statistics.terms = self.leaders.len() as u64;
        if known != leader {
            self.record_violation(now, format!("two leaders: {known} and {leader} both lead term {term}"));
        }
    }

    /// A follower applies entries before they are on its disk, and may take over without them after a crash.
    /// The disk may still have the entries that they were to replace.
    pub fn forget_lost_entries(&mut self, who: VoterId, durable: &crate::log::Log) {
        let is_kept = |index: Index, term| index <= durable.last().0 && durable.term(index).is_none_or(|it| it == term);
        self.applied.entry(who).or_default().retain(|index, term| is_kept(*index, *term));
    }

    /// Forgets a machine's log, which it has set aside for that of its partner. That log ends at `last`.
    pub fn forget_log(&mut self, who: VoterId, partner: VoterId, last: Index) {
        self.statistics.logs_set_aside += 1;
        self.has_split = true;
        self.applied.remove(&who);
        let kept = self.applied.get(&partner);
        // The machine has lost its term too, so it may fill the places of its discarded entries again.
        let is_discarded =
            |index: &Index, term: &u64| kept.and_then(|terms| terms.get(index)).is_some_and(|kept| kept != term);
        self.entries.retain(|(index, term), _| *index <= last && !is_discarded(index, term));
        self.states.retain(|((index, term), _)| kept.and_then(|terms| terms.get(index)) == Some(term));
    }

    /// Compares an applied entry, and the resulting state, with those of the other machines.
    pub fn check_applied(&mut self, now: Instant, who: VoterId, branch: Branch, entry: Option<&Entry>, state: &State) {
        let (index, place) = (branch.index, (branch.index, branch.term));
        let own = self.applied.entry(who).or_default();
        let has_changed = own.insert(index, branch.term).is_some_and(|term| term != branch.term);
        if has_changed || own.get(&(index - 1)).is_some_and(|term| *term != branch.previous_term) {
            self.record_violation(now, format!("logs differ: {who} has replaced a committed entry before {index}"));
        }
        let is_new = !self.entries.contains_key(&place);
        let overrules = matches!(entry, Some(Entry::TieBreaker(TieBreakerEntry::Alone { forced: true, .. })));
        self.has_split |= is_new && (index <= self.newest_index() || (overrules && branch.term > 0));
        let known = self.entries.entry(place).or_insert_with(|| entry.cloned());
        if known.as_ref() != entry {
            let description = format!("logs differ: {who} applied {entry:?} at {index}, others {known:?}");
            self.record_violation(now, description);
        }
        if is_new {
            self.first_applied(now, branch, entry, state);
        } else if let Some((_, known)) = self.states.iter().rev().find(|(at, _)| *at == place)
            && ((&known.groups, &known.voters) != (&state.groups, &state.voters)
                || (&known.admin_flags, &known.waiting, &known.storage, &known.directives)
                    != (&state.admin_flags, &state.waiting, &state.storage, &state.directives)
                || known.alone != state.alone
                || (known.lease_ns, known.change, &known.former) != (state.lease_ns, state.change, &state.former))
        {
            self.record_violation(now, format!("states differ at {index}: {who} has {state:?}, others {known:?}"));
        }
    }

    fn first_applied(&mut self, now: Instant, branch: Branch, entry: Option<&Entry>, state: &State) {
        let index = branch.index;
        let previous = self.states.iter().rposition(|(at, _)| *at == (index - 1, branch.previous_term));
        self.statistics.entries += 1;
        match entry {
            Some(Entry::Voters { reason: Some(_), .. }) => self.statistics.adaptations += 1,
            Some(Entry::Conclude { verdict: Verdict::Lost { kept, .. }, .. }) if !kept.is_empty() => {
                self.statistics.partial_conclusions += 1;
            }
            _ => {}
        }
        // A command that was sent to both nodes may be in both logs.
        if let Some(((_, before), entry)) = previous.map(|at| &self.states[at]).zip(entry)
            && let Err(description) = self.commands.check_entry(before, index, entry)
            && !self.has_split
        {
            self.record_violation(now, description);
        }
        if let Some(((_, before), entry)) = previous.map(|at| &self.states[at]).zip(entry)
            && !is_independent_of_grace(before, index, entry)
        {
            self.record_violation(
                now,
                format!("grace: an earlier version would apply {entry:?} differently at {index}"),
            );
        }
        if let Some((_, before)) = previous.map(|at| &self.states[at]) {
            self.statistics.membership_changes += u64::from(before.change.index != state.change.index);
            let were_three = !before.voters.is_empty() && before.pair().is_none();
            self.statistics.shrunk_to_pair += u64::from(were_three && state.pair().is_some());
            self.statistics.admin_flags += u64::from(before.admin_flags != state.admin_flags);
            self.statistics.directives += u64::from(before.directives != state.directives);
            let of = |s: &State| s.storage.values().next().map(|s| (s.unfenced.is_some(), s.outdated.len()));
            if let (Some(old), Some(new)) = (of(before), of(state)) {
                self.statistics.fenced += u64::from(old.0 && !new.0);
                self.statistics.outdated += u64::from(new.1 > old.1);
            }
            let mut wrong = None;
            for (id, group) in &state.groups {
                let Some(old) = before.groups.get(id) else {
                    continue;
                };
                let changed = old.owner != group.owner && group.owner.is_some();
                if group.owner.is_none() && old.owner.is_some() && before.stopped(id) {
                    self.statistics.released_stopped += 1;
                }
                // A planned move that is in progress may complete in maintenance, but not for a
                // stopped group.
                let begun = old.movement.is_some_and(|m| Some(m.to) == group.owner) && !before.must_stop(id);
                if changed
                    && !begun
                    && let Some(why) = before.stay_reason(id)
                {
                    let (from, to) = (old.owner, group.owner);
                    wrong = Some(format!("admin flags: {id} went from {from:?} to {to:?} at {index} although {why}"));
                }
                if group.grace.is_some() && (group.grace == group.owner || group.drain.is_some()) {
                    wrong = Some(format!("grace: {id} has an invalid draining node at {index}: {group:?}"));
                }
                let grown = group.epoch == old.epoch + 1;
                if !grown && (changed || group.epoch != old.epoch) {
                    wrong = Some(format!(
                        "epochs: {id} went from {:?} in epoch {} to {:?} in epoch {} at {index}",
                        old.owner, old.epoch, group.owner, group.epoch
                    ));
                }
                if grown {
                    self.statistics.takeovers += u64::from(changed && old.owner.is_some());
                    self.statistics.moves += u64::from(matches!(entry, Some(Entry::Diverted { .. })));
                }
            }
            for (id, voter) in &state.voters {
                let Some(old) = before.voters.get(id) else {
                    continue;
                };
                self.statistics.conclusions += u64::from(old.concluded != voter.concluded);
                if voter.incarnation < old.incarnation || voter.concluded < old.concluded {
                    wrong = Some(format!("voter {id}: incarnation or conclusion decreased at {index}"));
                }
            }
            if let Some(description) = wrong {
                self.record_violation(now, description);
            }
        }
        if self.states.len() == STATES_MAX {
            self.states.pop_front();
        }
        self.states.push_back(((index, branch.term), state.clone()));
    }
}

/// Whether an entry has the same effect on a member whose version ignores grace periods (rule 13).
fn is_independent_of_grace(before: &State, index: Index, entry: &Entry) -> bool {
    if before.groups.values().all(|group| group.grace.or(group.last_owner).is_none()) {
        return true;
    }
    let forget =
        |state: &mut State| state.groups.values_mut().for_each(|group| (group.grace, group.last_owner) = (None, None));
    let [current, earlier] = [false, true].map(|is_earlier| {
        let mut state = before.clone();
        if is_earlier {
            forget(&mut state);
        }
        // A rejected entry leaves the state unchanged, which the comparison covers.
        drop(state.apply(index, entry));
        forget(&mut state);
        state
    });
    current == earlier
}

/// Whether a machine accepts new flows: as the owner, or as the target of a planned move to which
/// the owner forwards them.
fn accepts(machines: &[Machine], machine: &Machine, slot: usize, now: Instant) -> bool {
    match machine.role(slot, now) {
        GateRole::Owner { .. } => true,
        GateRole::Receive { from } => {
            let diverts = GateRole::Drain { to: machine.id };
            machines.iter().any(|other| other.id == from && other.role(slot, now) == diverts)
        }
        GateRole::Drain { .. } | GateRole::Closed => false,
    }
}

fn epoch_of(machines: &[Machine], id: VoterId, slot: usize) -> u64 {
    machines
        .iter()
        .find(|machine| machine.id == id)
        .and_then(|machine| machine.kernel.as_ref())
        .and_then(|kernel| kernel.gates.get(slot))
        .map_or(0, |gate| gate.0)
}
