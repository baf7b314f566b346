//! Runs openraft's storage test suite against the log and the state machine.

use baton_quorum::{
    log::{Log, LogConfig, SEGMENT_BYTES},
    state_machine::StateMachine,
    types::{StorageError, TypeConfig},
};
use baton_types::ids::VoterId;
use openraft::{
    StorageIOError,
    testing::{StoreBuilder, Suite},
};
use tempfile::TempDir;

struct TempStoreBuilder;

impl StoreBuilder<TypeConfig, Log, StateMachine, TempDir> for TempStoreBuilder {
    async fn build(&self) -> Result<(TempDir, Log, StateMachine), StorageError> {
        let failed = |error: &dyn std::error::Error| StorageIOError::write(&std::io::Error::other(error.to_string()));
        let dir = tempfile::tempdir().map_err(|error| failed(&error))?;
        let log = Log::open(LogConfig {
            dir: dir.path().to_owned(),
            me: VoterId(1),
            segment_bytes: SEGMENT_BYTES / 64,
            on_thread: None,
        })
        .map_err(|error| failed(&error))?;
        let (machine, _events) = StateMachine::open(dir.path(), log.disk()).map_err(|error| failed(&error))?;
        Ok((dir, log, machine))
    }
}

#[test]
fn the_storage_passes_the_suite() {
    Suite::test_all(TempStoreBuilder).expect("passes");
}
