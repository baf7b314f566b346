//! Implements openraft's network traits on the RPC channel.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use openraft::{
    RaftNetwork, RaftNetworkFactory,
    error::{
        Fatal, NetworkError, PayloadTooLarge, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable,
    },
    network::{Backoff, RPCOption},
    raft::{AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, SnapshotResponse, VoteResponse},
};
use serde::de::DeserializeOwned;

use super::wire::{self, Append, RequestVote, SnapshotHeader, method};
use crate::{
    log::Log,
    tie_breaker::{TIE_BREAKER, TieBreaker, is_tie_breaker_entry},
    types::{Snapshot, TypeConfig, Vote, voter_id},
    votes::AwaitedVotes,
};
use baton_backplane::channel::{Channel, MESSAGE_BYTES_MAX, RpcError};
use baton_types::ids::VoterId;

/// The timeout for a request, which is only a backstop. A request that is repeated while a slow peer still
/// works on it costs another write. A failed link adds no delay, because the request is also sent on the other
/// links or on the next connection, and a restart of the peer ends it.
const RPC_DEADLINE: Duration = Duration::from_secs(10);
/// The maximum size of an append request. Larger requests are split.
const APPEND_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4;
/// The delay before an unreachable peer is retried.
const BACKOFF: Duration = Duration::from_millis(20);

/// Creates the client for each peer.
pub(crate) struct Network {
    pub channel: Arc<Channel>,
    pub log: Log,
    pub tie_breaker: Arc<TieBreaker>,
    pub votes: Arc<AwaitedVotes>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &()) -> Peer {
        // The channel rejects an ID that belongs to no voter.
        let peer = voter_id(target).unwrap_or(VoterId(0));
        let tie_breaker = Arc::clone(&self.tie_breaker);
        Peer {
            peer,
            channel: Arc::clone(&self.channel),
            log: self.log.clone(),
            tie_breaker,
            votes: Arc::clone(&self.votes),
        }
    }
}

/// The Raft client for one peer.
pub(crate) struct Peer {
    peer: VoterId,
    channel: Arc<Channel>,
    log: Log,
    /// If this is the peer, the node may respond for it locally.
    tie_breaker: Arc<TieBreaker>,
    votes: Arc<AwaitedVotes>,
}

/// This node does not hold the tie-breaker vote.
#[derive(Debug, thiserror::Error)]
#[error("the other node holds its own vote")]
struct TieBreakerUnavailable;

/// The reason why a request got no response.
enum CallFailure {
    /// Retry after the backoff.
    Unreachable(Unreachable),
    /// Retry immediately, because the timeout has already caused a delay.
    TimedOut(NetworkError),
}

impl Peer {
    async fn call<T: DeserializeOwned>(
        &self,
        method: u8,
        body: Result<Bytes, serde_json::Error>,
    ) -> Result<T, CallFailure> {
        if self.tie_breaker.rejects(self.peer) {
            let error = std::io::Error::other("the other node may have the log of a former cluster");
            return Err(CallFailure::Unreachable(Unreachable::new(&error)));
        }
        if self.tie_breaker.withholds_from(self.peer) {
            return Err(CallFailure::Unreachable(Unreachable::new(&std::io::Error::other("this node runs alone"))));
        }
        let body = body.map_err(|error| CallFailure::Unreachable(Unreachable::new(&error)))?;
        match self.channel.call(self.peer, method, body, RPC_DEADLINE).await {
            Ok(reply) => wire::decode(&reply).map_err(|error| CallFailure::Unreachable(Unreachable::new(&error))),
            Err(error @ (RpcError::Timeout(_) | RpcError::Restarted(_))) => {
                Err(CallFailure::TimedOut(NetworkError::new(&error)))
            }
            Err(error) => Err(CallFailure::Unreachable(Unreachable::new(&error))),
        }
    }
}

type CallError<E> = RPCError<u64, (), RaftError<u64, E>>;

impl<E: std::error::Error> From<CallFailure> for CallError<E> {
    fn from(failure: CallFailure) -> Self {
        match failure {
            CallFailure::Unreachable(error) => Self::Unreachable(error),
            CallFailure::TimedOut(error) => Self::Network(error),
        }
    }
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        rpc: Append,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError<openraft::error::Infallible>> {
        if self.peer == TIE_BREAKER {
            let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
            let responds = self.tie_breaker.accepts_entries(last.map(|id| id.index)).await;
            return if responds {
                Ok(AppendEntriesResponse::Success)
            } else {
                Err(Unreachable::new(&TieBreakerUnavailable).into())
            };
        }
        // A tie-breaker entry must be on this node's disk first. If only the other node had it,
        // neither could lead.
        if let Some(entry) = rpc.entries.iter().rfind(|entry| is_tie_breaker_entry(&entry.payload)) {
            let durable = self.log.wait_durable(entry.log_id.index).await;
            durable.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        }
        // A leader appends before the entry is on its own disk, and must not reveal a commit until
        // it is (see `log`).
        if let Some(committed) = rpc.leader_commit {
            self.log
                .wait_durable(committed.index)
                .await
                .map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        }
        let body = wire::encode(&rpc);
        if body.as_ref().is_ok_and(|body| body.len() > APPEND_BYTES_MAX) && rpc.entries.len() > 1 {
            let fewer = rpc.entries.len() as u64 / 2;
            return Err(RPCError::PayloadTooLarge(PayloadTooLarge::new_entries_hint(fewer)));
        }
        Ok(self.call(method::APPEND, body).await?)
    }

    async fn vote(
        &mut self,
        rpc: RequestVote,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError<openraft::error::Infallible>> {
        if self.peer == TIE_BREAKER {
            let responds = self.tie_breaker.responds(rpc.last_log_id.map(|id| id.index)).await;
            let granted = || VoteResponse::new(rpc.vote, rpc.last_log_id, true);
            return if responds { Ok(granted()) } else { Err(Unreachable::new(&TieBreakerUnavailable).into()) };
        }
        let _awaited = self.votes.begin(self.peer);
        Ok(self.call(method::VOTE, wire::encode(&rpc)).await?)
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<openraft::error::InstallSnapshotError>> {
        // openraft calls this only from its default `full_snapshot`, which is overridden below.
        let error = std::io::Error::other("snapshots are sent as a whole, not in chunks");
        Err(RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        if self.peer == TIE_BREAKER {
            // The entries that the snapshot covers are already on the local disk.
            let responds = self.tie_breaker.responds(None).await;
            return if responds {
                Ok(SnapshotResponse::new(vote))
            } else {
                Err(Unreachable::new(&TieBreakerUnavailable).into())
            };
        }
        let head = SnapshotHeader { vote, meta: snapshot.meta };
        let body = wire::encode_snapshot(&head, snapshot.snapshot.get_ref());
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            reply = self.call(method::SNAPSHOT, body) => match reply {
                Ok(reply) => Ok(reply),
                Err(CallFailure::Unreachable(error)) => Err(StreamingError::Unreachable(error)),
                Err(CallFailure::TimedOut(error)) => Err(StreamingError::Network(error)),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}
