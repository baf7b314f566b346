//! What the shell tells the core about the storage of groups, and asks of it (docs/internals/safety.md, rule 11).

use super::Core;
use crate::{
    entry::{Entry, Writer},
    ids::{GroupId, Index, Nanos, VoterId},
    refusal::Refusal,
    state::Effect,
    storage_questions::Ask,
    storage_right::StorageRight,
    transition::Awaited,
};

impl Core {
    /// What this node may do with the storage of some groups, as far as it depends on the log.
    pub fn storage_right<'g>(&self, groups: impl IntoIterator<Item = &'g GroupId>) -> StorageRight {
        self.transitions.storage_right(&self.situation(self.now), groups)
    }

    /// The fences of a group have verified that `writer` can write no more, and which they are; or why not.
    pub fn on_fenced(&mut self, now: Nanos, group: &GroupId, writer: Writer, outcome: Result<String, String>) {
        self.wake = Some(now);
        self.transitions.fenced(now, group, writer, outcome);
    }

    /// A storage resource here, or a helper of its driver, asks something of the log. The answer is a
    /// [`Command::Answer`](crate::command::Command::Answer) with the number that is returned.
    pub fn on_ask(&mut self, now: Nanos, group: GroupId, ask: Ask) -> u64 {
        self.wake = Some(now);
        self.asking.take(now, group, ask)
    }

    /// The replica of a group's storage on `replica` has all writes again. `since` is the index by which the state calls it outdated;
    /// the replica was looked at after that was known here.
    pub fn on_caught_up(&mut self, now: Nanos, group: &GroupId, replica: VoterId, since: Index) {
        self.wake = Some(now);
        self.transitions.caught_up(group, replica, since);
    }

    /// Whom this node has fenced before it starts a group that it owns.
    pub fn awaited(&self, group: &GroupId) -> Option<Awaited> {
        self.transitions.awaited(group)
    }

    /// An entry may answer what was asked here.
    pub(super) fn note_answer(&mut self, now: Nanos, entry: &Entry, outcome: &Result<Vec<Effect>, Refusal>) {
        if let Entry::Storage { what, .. } = entry {
            let me = (self.settings.me, self.settings.incarnation);
            self.asking.applied(me, what, outcome.as_ref().map(drop));
            self.wake = Some(now);
        }
    }
}
