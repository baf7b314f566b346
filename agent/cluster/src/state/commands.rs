//! The outcomes of recent commands, by which a command that is sent twice takes effect once.

use serde::{Deserialize, Serialize};

use super::{Effect, State, apply};
use crate::{
    entry::Entry,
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
}

impl Commands {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, id: &CommandId) -> Option<&CommandRecord> {
        self.0.iter().find(|record| record.id == *id)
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
    let records = &mut state.commands.0;
    records.retain(|record| record.id != *id);
    records.push(CommandRecord { id: id.clone(), attempt, applied: outcome.is_ok().then_some(index) });
    records.drain(..records.len().saturating_sub(RECORDS_MAX));
    outcome
}
