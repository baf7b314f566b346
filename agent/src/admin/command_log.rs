//! Records in the Raft log that a restart or a reload has begun, and that it has succeeded.
//!
//! These commands must also work without a quorum and during an upgrade. They then proceed without a
//! record, and only the [executing node](super::executions) recognizes a repetition.

use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;

use baton_api::{RequestError, resource_request::CommandIdentity};
use baton_cluster::{
    entry::{CommandProgress, Entry},
    ids::{CommandId, Index},
    protocol::Protocol,
};
use baton_serving::node::{NodeHandle, Snapshot, in_time};

/// How long a command waits for its record. This outlasts a change of the leader.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn record_begun(node: &NodeHandle, id: CommandId) -> Result<CommandIdentity, RequestError> {
    let this_attempt = record(node, &id, CommandProgress::Begun).await;
    let snapshot = in_time(node.snapshot()).await?;
    let first_attempt = snapshot.core.state().commands.get(&id).and_then(|record| record.begun);
    let earlier_attempt = if first_attempt == this_attempt { None } else { first_attempt };
    Ok(CommandIdentity { id, earlier_attempt })
}

pub(super) async fn record_succeeded(node: &NodeHandle, id: CommandId) {
    record(node, &id, CommandProgress::Succeeded).await;
}

/// Returns the index of the entry once this member has applied it, or `None` if that is not possible.
async fn record(node: &NodeHandle, id: &CommandId, progress: CommandProgress) -> Option<Index> {
    let entry = Entry::ResourceCommand { id: id.clone(), progress };
    let reason = match timeout(RECORD_TIMEOUT, append(node, entry)).await {
        Ok(Ok(index)) => return Some(index),
        Ok(Err(reason)) => reason,
        Err(_) => "timed out".to_owned(),
    };
    debug!(id = &*id.0, ?progress, reason, "the command continues without a record in the Raft log");
    None
}

async fn append(node: &NodeHandle, entry: Entry) -> Result<Index, String> {
    // A client repeats its command as soon as a restarted agent listens, which is before the reports.
    let snapshot = node.wait_for(have_reachable_members_reported).await;
    if !can_all_members_read_entry(&snapshot) {
        return Err("a member has not been seen yet, or runs an older version".to_owned());
    }
    let index = node.propose_repeatable(entry).await?;
    node.wait_for(|snapshot| snapshot.core.state().applied >= index).await;
    Ok(index)
}

fn have_reachable_members_reported(snapshot: &Snapshot) -> bool {
    snapshot.peers().all(|peer| !snapshot.receives_heartbeats(peer) || snapshot.core.report_of(peer).is_some())
}

fn can_all_members_read_entry(snapshot: &Snapshot) -> bool {
    let voters = &snapshot.core.state().voters;
    snapshot.peers().chain(voters.keys().copied()).all(|member| match snapshot.core.report_of(member) {
        Some(report) => report.protocol >= Protocol::RESOURCE_COMMANDS,
        None => !voters.contains_key(&member),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{C, Fixture, cluster};

    #[test]
    fn nothing_is_recorded_while_a_member_runs_an_older_version() {
        let mut node = Fixture::new(&cluster());
        assert!(can_all_members_read_entry(&node.snapshot()));
        node.reports.get_mut(&C).unwrap().protocol = Protocol::OPERATIONS;
        assert!(!can_all_members_read_entry(&node.snapshot()));
    }
}
