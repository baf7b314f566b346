//! Compares the outcomes that operators are given with the log.

use std::collections::{BTreeMap, BTreeSet};

use baton_cluster::{
    core::RequestRefused,
    entry::{Entry, FenceProof, MoveReason, StorageEntry},
    ids::{CommandId, Index},
    state::State,
};

/// One of this many commands is sent to a second member too.
const RESENT_EVERY: u64 = 4;
/// A copy that arrives after this many other commands counts as a new command.
const REMEMBERED: u64 = 128;

#[derive(Default)]
pub struct CommandLedger {
    issued: u64,
    resent: BTreeSet<CommandId>,
    /// The number of commands in the log, and what it was when each one took effect.
    committed: u64,
    applied: BTreeMap<CommandId, u64>,
    refused: BTreeSet<CommandId>,
    /// Whether the log has a command without an ID. A member proposes those until it knows the
    /// versions of all others, and their success cannot be traced.
    has_anonymous: bool,
}

impl CommandLedger {
    /// Returns the ID of a new command, and whether to send it twice.
    pub fn issue(&mut self) -> (CommandId, bool) {
        self.issued += 1;
        let (id, is_resent) = (CommandId(self.issued.to_string().into()), self.issued.is_multiple_of(RESENT_EVERY));
        if is_resent {
            self.resent.insert(id.clone());
        }
        (id, is_resent)
    }

    /// Checks a newly committed entry, given the state before it.
    pub fn check_entry(&mut self, before: &State, index: Index, entry: &Entry) -> Result<(), String> {
        self.committed += u64::from(matches!(entry, Entry::Command { .. }));
        match entry {
            Entry::Command { id, .. } if before.clone().apply(index, entry).is_ok() => {
                let earlier = self.applied.insert(id.clone(), self.committed);
                let is_first = earlier.is_none_or(|then| self.committed > then + REMEMBERED);
                if !is_first || self.refused.contains(id) {
                    return Err(format!(
                        "commands: {id:?} takes effect at {index}, although it already had an outcome"
                    ));
                }
            }
            Entry::Prepare { reason: MoveReason::Requested, .. }
            | Entry::Standby { .. }
            | Entry::AdminFlag { .. }
            | Entry::Directive(_)
            | Entry::Storage {
                what: StorageEntry::Fenced { by: FenceProof::Operator(_), .. } | StorageEntry::Accept { .. },
                ..
            }
            | Entry::Voters { .. } => self.has_anonymous = true,
            _ => {}
        }
        Ok(())
    }

    pub fn check_outcome(&mut self, id: CommandId, result: &Result<(), RequestRefused>) -> Result<(), String> {
        let is_right = match result {
            Ok(()) => self.applied.contains_key(&id) || self.has_anonymous,
            Err(RequestRefused::TimedOut) => true,
            // A refusal says nothing about the copy that another member has received.
            Err(_) if self.resent.contains(&id) => true,
            Err(_) => {
                self.refused.insert(id.clone());
                !self.applied.contains_key(&id)
            }
        };
        if is_right { Ok(()) } else { Err(format!("commands: the log contradicts the outcome {result:?} of {id:?}")) }
    }
}
