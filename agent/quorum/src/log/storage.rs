//! Implements openraft's storage traits for the log.

use std::{fmt::Debug, io, ops::RangeBounds};

use openraft::{
    LogState, OptionalSend, RaftLogReader, StorageIOError,
    storage::{LogFlushed, RaftLogStorage},
};

use super::{Completion, Log, Record, UNSYNCED_JOBS_MAX};
use crate::types::{LogEntry, LogId, StorageError, TypeConfig, Vote};

/// The maximum number of entries that are read for one append request.
const READ_MAX: usize = 256;

fn storage_error(error: io::Error) -> StorageError {
    StorageIOError::write_logs(&error).into()
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let memory = self.memory();
        Ok(memory.entries.range(range).map(|(_, (entry, _))| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, StorageError> {
        let memory = self.memory();
        Ok(memory.entries.range(start..end).take(READ_MAX).map(|(_, (entry, _))| entry.clone()).collect())
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let last_log_id = self.last();
        Ok(LogState { last_purged_log_id: self.memory().purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let record = vec![Record::Vote(*vote)];
        let before = self.memory().vote.replace(*vote);
        if before.is_some_and(|before| before.leader_id() == vote.leader_id()) {
            // The same candidate has been elected. Only the earlier vote must be durable, which it
            // already is on the other voters. Wait for it here, because this voter may now act as
            // the leader.
            let ticket = self.memory().self_vote_ticket;
            self.wait_for_ticket(ticket).await.map_err(storage_error)?;
            self.memory().submit(record, false, Completion::None).map_err(storage_error)?;
            return Ok(());
        }
        if vote.leader_id().voted_for() == Some(self.shared.me) && !vote.committed {
            // See rule 5 in the documentation of the `log` module.
            let mut memory = self.memory();
            memory.self_vote_ticket = memory.submit(record, true, Completion::None).map_err(storage_error)?;
            return Ok(());
        }
        self.write(record).await.map_err(storage_error)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.memory().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let Some(id) = committed else { return Ok(()) };
        self.wait_durable(id.index).await.map_err(storage_error)?;
        let mut memory = self.memory();
        memory.committed = committed;
        // This write is not awaited. If it is lost, the restarted agent only waits for its barrier,
        // which follows all older entries.
        memory.submit(vec![Record::Committed(id)], false, Completion::None).map_err(storage_error)?;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.memory().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        let mut early = None;
        let ticket = {
            let mut memory = self.memory();
            // See rule 3 in the documentation of the `log` module.
            let leads = memory.vote.is_some_and(|vote| {
                vote.committed
                    && vote.leader_id().voted_for() == Some(self.shared.me)
                    && entries.iter().all(|entry| entry.log_id.leader_id == *vote.leader_id())
            });
            let records = entries.iter().cloned().map(Record::Entry).collect();
            let done = if leads {
                early = Some(callback);
                Completion::None
            } else {
                Completion::Raft(callback)
            };
            let ticket = memory.submit(records, true, done).map_err(storage_error)?;
            memory.entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, (entry, ticket))));
            ticket
        };
        if let Some(callback) = early {
            self.wait_for_ticket(ticket.saturating_sub(UNSYNCED_JOBS_MAX)).await.map_err(storage_error)?;
            callback.log_io_completed(Ok(()));
        }
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.memory().entries.split_off(&log_id.index);
        self.write(vec![Record::Truncate(log_id.index)]).await.map_err(storage_error)
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.purge_upto(log_id).await.map_err(storage_error)
    }
}
