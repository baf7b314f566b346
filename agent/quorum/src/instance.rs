//! Starts openraft, and publishes its leader, term and last index.

use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;

use super::{
    error::QuorumError,
    log::Log,
    pulse::Pulse,
    rpc::client::Network,
    state_machine::StateMachine,
    types::{Raft, node_id, voter_id},
};
use baton_protocol::raft::RaftView;
use baton_types::ids::VoterId;

/// Starts Raft. The future is boxed, because openraft would otherwise be compiled again in each
/// crate that awaits it.
pub(super) fn start_raft(
    me: VoterId,
    settings: Arc<openraft::Config>,
    network: Network,
    log: Log,
    machine: StateMachine,
) -> BoxFuture<'static, Result<Raft, QuorumError>> {
    Box::pin(async move {
        let started = Raft::new(node_id(me), settings, network, log, machine).await;
        started.map_err(|error| QuorumError::Raft(error.to_string()))
    })
}

pub(super) fn raft_view(raft: &Raft) -> RaftView {
    let metrics = raft.metrics();
    let metrics = metrics.borrow();
    RaftView {
        leader: metrics.current_leader.and_then(voter_id),
        term: metrics.current_term,
        log_index: metrics.last_log_index.unwrap_or(0),
    }
}

/// Publishes changes of the [`RaftView`], and resumes Raft heartbeats once another voter leads.
pub(super) async fn watch_raft(raft: Raft, me: VoterId, pulse: Arc<Pulse>, changed: watch::Sender<RaftView>) {
    let mut metrics = raft.metrics();
    while metrics.changed().await.is_ok() {
        let view = raft_view(&raft);
        changed.send_if_modified(|last| {
            if view.leader.is_some_and(|leader| leader != me) {
                pulse.set_paused(&raft, false);
            }
            if *last != view {
                pulse.burst();
            }
            std::mem::replace(last, view) != view
        });
    }
}
