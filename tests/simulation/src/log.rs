//! The log and the snapshot of the Raft model, in memory and on disk.

use std::rc::Rc;

use baton_cluster::{
    entry::Entry,
    ids::{Index, VoterId},
    pair::ThirdVote,
    state::State,
};

/// The index and the term of an entry.
pub type Position = (Index, u64);

#[derive(Clone, Debug)]
pub struct LogEntry {
    pub term: u64,
    /// `None` for Raft's own entries, such as the blank one that begins a term.
    pub entry: Option<Entry>,
    /// A membership change: who holds a pair's third vote from this entry on.
    pub third: Option<ThirdVote>,
}

/// A write to the disk.
#[derive(Clone, Debug)]
pub enum Write {
    /// The term and the vote in it.
    Vote(u64, Option<VoterId>),
    /// Replaces the entries from this index on.
    Append(Index, Rc<[LogEntry]>),
    Committed(Index),
    /// Replaces the log up to this index with a snapshot.
    Compact(Index, Rc<State>),
    /// Replaces the whole log with a leader's snapshot, given with its last index and term and the
    /// third vote at that point.
    Replace((Index, u64), ThirdVote, Rc<State>),
}

impl Write {
    /// Whether Raft waits for the disk. The other writes are made durable by a later one.
    pub const fn needs_sync(&self) -> bool {
        !matches!(self, Self::Committed(_) | Self::Compact(..))
    }
}

/// A snapshot and the entries after it.
#[derive(Clone, Debug, Default)]
pub struct Log {
    base: Index,
    base_term: u64,
    base_third: ThirdVote,
    snapshot: Option<Rc<State>>,
    entries: Vec<LogEntry>,
}

/// The result of [`Log::merge`].
pub struct Merged {
    /// The log matches the leader's up to this index.
    pub last: Index,
    /// The index of the first new entry, and the new entries.
    pub appended: Option<(Index, Rc<[LogEntry]>)>,
}

impl Log {
    /// Returns the index and the term of the last entry.
    pub fn last(&self) -> (Index, u64) {
        let index = self.base + self.entries.len() as u64;
        (index, self.entries.last().map_or(self.base_term, |entry| entry.term))
    }

    /// Returns the index and the term of the snapshot's last entry.
    pub const fn base(&self) -> (Index, u64) {
        (self.base, self.base_term)
    }

    /// Returns who holds a pair's third vote, and whether that was decided at or before `upto`.
    pub fn third(&self, upto: Index) -> (ThirdVote, bool) {
        let latest = self.entries.iter().enumerate().rev().find_map(|(at, entry)| Some((at, entry.third?)));
        latest.map_or((self.base_third, true), |(at, third)| (third, self.base + 1 + at as u64 <= upto))
    }

    /// Returns who held the third vote at the snapshot.
    pub const fn base_third(&self) -> ThirdVote {
        self.base_third
    }

    pub fn snapshot(&self) -> Option<Rc<State>> {
        self.snapshot.clone()
    }

    /// Returns the number of entries after the snapshot.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    fn position(&self, index: Index) -> Option<usize> {
        usize::try_from(index.checked_sub(self.base + 1)?).ok()
    }

    pub fn term(&self, index: Index) -> Option<u64> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.entries.get(self.position(index)?).map(|entry| entry.term)
    }

    /// Returns `None` for a missing entry, and for Raft's own entries.
    pub fn entry(&self, index: Index) -> Option<Entry> {
        self.entries.get(self.position(index)?).and_then(|entry| entry.entry.clone())
    }

    /// Replaces the entries from an index on.
    pub fn append(&mut self, from: Index, entries: &[LogEntry]) {
        if let Some(position) = self.position(from) {
            self.entries.truncate(position);
            self.entries.extend_from_slice(entries);
        }
    }

    /// Returns the position before `from`, and the entries from there on. Returns `None` if they
    /// have been compacted.
    pub fn suffix(&self, from: Index) -> Option<(Position, Rc<[LogEntry]>)> {
        let previous = from.checked_sub(1)?;
        let term = self.term(previous)?;
        Some(((previous, term), self.entries.get(self.position(from)?..)?.into()))
    }

    /// Merges a leader's entries. Returns `None` if the previous entry does not match.
    pub fn merge(&mut self, previous: (Index, u64), entries: &Rc<[LogEntry]>) -> Option<Merged> {
        let last = previous.0 + entries.len() as u64;
        // The entries in the snapshot are committed, so they match the leader's.
        let known = usize::try_from(self.base.saturating_sub(previous.0)).unwrap_or(usize::MAX);
        if known == 0 && self.term(previous.0) != Some(previous.1) {
            return None;
        }
        for (offset, entry) in entries.iter().enumerate().skip(known) {
            let index = previous.0 + 1 + offset as u64;
            if self.term(index) != Some(entry.term) {
                let new: Rc<[LogEntry]> = entries[offset..].into();
                self.append(index, &new);
                return Some(Merged { last, appended: Some((index, new)) });
            }
        }
        Some(Merged { last: last.max(self.base), appended: None })
    }

    /// Replaces the entries up to an index with a snapshot. Returns whether there were any.
    pub fn compact(&mut self, index: Index, state: &Rc<State>) -> bool {
        let (Some(term), Some(position)) = (self.term(index), self.position(index)) else {
            return false;
        };
        let latest = self.entries.drain(..=position).filter_map(|entry| entry.third).next_back();
        self.base_third = latest.unwrap_or(self.base_third);
        self.base = index;
        self.base_term = term;
        self.snapshot = Some(Rc::clone(state));
        true
    }

    /// Replaces the whole log with a leader's snapshot.
    pub fn replace(&mut self, last: (Index, u64), third: ThirdVote, state: &Rc<State>) {
        let snapshot = Some(Rc::clone(state));
        *self = Self { base: last.0, base_term: last.1, base_third: third, snapshot, entries: Vec::new() };
    }
}

/// The state that survives a crash of the machine.
#[derive(Clone, Debug, Default)]
pub struct Durable {
    pub term: u64,
    pub voted: Option<VoterId>,
    pub log: Log,
    /// The commit index, which may lag.
    pub committed: Index,
    /// Whether the log was set aside. The machine then knows no members until it has entries.
    pub is_joining: bool,
}

impl Durable {
    pub fn apply(&mut self, write: &Write) {
        match write {
            Write::Vote(term, voted) => (self.term, self.voted) = (*term, *voted),
            Write::Append(from, entries) => self.log.append(*from, entries),
            Write::Committed(index) => self.committed = *index,
            Write::Compact(index, state) => {
                self.log.compact(*index, state);
            }
            Write::Replace(last, third, state) => {
                self.log.replace(*last, *third, state);
                self.committed = last.0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(terms: &[u64]) -> Rc<[LogEntry]> {
        terms.iter().map(|&term| LogEntry { term, entry: None, third: None }).collect()
    }

    #[test]
    fn a_conflict_truncates_and_a_gap_is_refused() {
        let mut log = Log::default();
        assert!(log.merge((0, 0), &entries(&[1, 1, 1])).is_some());
        assert!(log.merge((5, 1), &entries(&[1])).is_none());
        let merged = log.merge((1, 1), &entries(&[2])).map(|merged| merged.last);
        assert_eq!((merged, log.last()), (Some(2), (2, 2)));
        // A delayed, shorter message does not truncate the log.
        assert!(log.merge((0, 0), &entries(&[1])).is_some());
        assert_eq!(log.last(), (2, 2));
    }
}
