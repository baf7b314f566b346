//! The outcomes of recent commands, by which a command that is sent twice takes effect once.

use serde::{Deserialize, Serialize};

use super::{Effect, State, apply};
use crate::{
    entry::{CommandProgress, Entry},
    ids::{CommandId, Index},
    mutations::Mutations,
    refusal::Refusal,
};

/// The number of commands that are remembered. Every snapshot of the core copies them.
const RECORDS_MAX: usize = 128;

/// The records, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commands(Vec<CommandRecord>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandRecord {
    pub id: CommandId,
    /// The last attempt in the log. A late copy of a rejected attempt is rejected too, so that a
    /// command which was reported as refused never takes effect.
    pub attempt: u32,
    /// The index at which the command took effect.
    pub applied: Option<Index>,
    /// The index of the command's first [`Entry::ResourceCommand`], if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun: Option<Index>,
}

impl Commands {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, id: &CommandId) -> Option<&CommandRecord> {
        self.0.iter().find(|record| record.id == *id)
    }

    pub(super) fn record_progress(&mut self, index: Index, id: &CommandId, progress: CommandProgress) {
        let mut record = match self.get(id) {
            Some(known) => known.clone(),
            None => CommandRecord { id: id.clone(), attempt: 0, applied: None, begun: None },
        };
        record.begun.get_or_insert(index);
        if progress == CommandProgress::Succeeded {
            record.applied.get_or_insert(index);
        }
        self.put(record);
    }

    /// Makes a record the newest one, and forgets the oldest if there are too many.
    fn put(&mut self, record: CommandRecord) {
        self.0.retain(|known| known.id != record.id);
        self.0.push(record);
        self.0.drain(..self.0.len().saturating_sub(RECORDS_MAX));
    }
}

pub(super) fn apply(
    state: &mut State,
    index: Index,
    (id, attempt): (&CommandId, u32),
    entry: &Entry,
    mutations: Mutations,
) -> Result<Vec<Effect>, Refusal> {
    // Other code looks for the remaining kinds of entries only at the top level.
    let is_command = matches!(
        entry,
        Entry::Prepare { .. }
            | Entry::Standby { .. }
            | Entry::AdminFlag { .. }
            | Entry::Directive(_)
            | Entry::Storage { .. }
            | Entry::Replication { .. }
            | Entry::Voters { .. }
    );
    let is_repeated =
        state.commands.get(id).is_some_and(|record| record.applied.is_some() || record.attempt >= attempt);
    if is_repeated || !is_command {
        return Err(Refusal::RepeatedCommand);
    }
    let outcome = apply::apply(state, index, entry, mutations);
    state.commands.put(CommandRecord {
        id: id.clone(),
        attempt,
        applied: outcome.is_ok().then_some(index),
        begun: None,
    });
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_command_keeps_the_indexes_at_which_it_first_began_and_succeeded() {
        let id = CommandId("restart".into());
        let mut state = State::default();
        let mut apply = |index, progress| {
            state.apply(index, &Entry::ResourceCommand { id: id.clone(), progress }).unwrap();
            let record = state.commands.get(&id).unwrap();
            (record.begun, record.applied)
        };
        assert_eq!(apply(1, CommandProgress::Begun), (Some(1), None));
        assert_eq!(apply(2, CommandProgress::Begun), (Some(1), None));
        assert_eq!(apply(3, CommandProgress::Succeeded), (Some(1), Some(3)));
        assert_eq!(apply(4, CommandProgress::Begun), (Some(1), Some(3)));
    }
}
