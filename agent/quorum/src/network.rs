//! openraft's network, over the channel.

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

use super::{
    log::Log,
    seat::{SEAT, Seat, is_about_seat},
    types::{Snapshot, TypeConfig, Vote, voter_id},
    wire::{self, Append, RequestVote, SnapshotHead, method},
};
use baton_backplane::channel::{Channel, MESSAGE_BYTES_MAX, RpcError};
use baton_cluster::ids::VoterId;

/// How long an append or a vote may take, a slow disk at the other end included. A dead link costs nothing of it: the
/// request is on its way over the others, or goes again over the next connection.
const RPC_DEADLINE: Duration = Duration::from_millis(500);
/// How long a snapshot may take, its fsync at the other end included.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(3);
/// Bytes of an append, at most; a larger one is sent as several.
const APPEND_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 4;
/// Before a peer that could not be reached is tried again.
const BACKOFF: Duration = Duration::from_millis(20);

/// Makes the network to each peer.
pub(super) struct Network {
    pub channel: Arc<Channel>,
    pub log: Log,
    pub seat: Arc<Seat>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _node: &()) -> Peer {
        // A number that is no voter's is answered by the channel: "no peer".
        let peer = voter_id(target).unwrap_or(VoterId(0));
        let seat = (peer == SEAT).then(|| Arc::clone(&self.seat));
        Peer { peer, channel: Arc::clone(&self.channel), log: self.log.clone(), seat }
    }
}

/// The network to one peer.
pub(super) struct Peer {
    peer: VoterId,
    channel: Arc<Channel>,
    log: Log,
    /// Set where the peer is no machine, and this one may answer for it.
    seat: Option<Arc<Seat>>,
}

/// Nobody answers for the third seat here.
#[derive(Debug, thiserror::Error)]
#[error("the other node holds its own vote")]
struct Empty;

/// Why a request brought no answer.
enum Failure {
    /// Try again after the backoff.
    Unreachable(Unreachable),
    /// The deadline took its time already: try again at once.
    Late(NetworkError),
}

impl Peer {
    async fn call<T: DeserializeOwned>(
        &self,
        method: u8,
        body: Result<Bytes, serde_json::Error>,
        deadline: Duration,
    ) -> Result<T, Failure> {
        let body = body.map_err(|error| Failure::Unreachable(Unreachable::new(&error)))?;
        match self.channel.call(self.peer, method, body, deadline).await {
            Ok(reply) => wire::decode(&reply).map_err(|error| Failure::Unreachable(Unreachable::new(&error))),
            Err(error @ (RpcError::Deadline(_) | RpcError::Restarted(_))) => {
                Err(Failure::Late(NetworkError::new(&error)))
            }
            Err(error) => Err(Failure::Unreachable(Unreachable::new(&error))),
        }
    }
}

type CallError<E> = RPCError<u64, (), RaftError<u64, E>>;

impl<E: std::error::Error> From<Failure> for CallError<E> {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unreachable(error) => Self::Unreachable(error),
            Failure::Late(error) => Self::Network(error),
        }
    }
}

impl RaftNetwork<TypeConfig> for Peer {
    async fn append_entries(
        &mut self,
        rpc: Append,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError<openraft::error::Infallible>> {
        if let Some(seat) = &self.seat {
            let last = rpc.entries.last().map(|entry| entry.log_id).or(rpc.prev_log_id);
            let answers = seat.answers(last.map(|id| id.index)).await;
            return if answers { Ok(AppendEntriesResponse::Success) } else { Err(Unreachable::new(&Empty).into()) };
        }
        // Who is alone says so on its own disk first: if only the other had it, neither could lead.
        if let Some(entry) = rpc.entries.iter().rfind(|entry| is_about_seat(&entry.payload)) {
            let durable = self.log.durable(entry.log_id.index).await;
            durable.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        }
        // A leader appends before its own disk has the entry; nobody may hear of a commit before that (see `log`).
        if let Some(committed) = rpc.leader_commit {
            self.log.durable(committed.index).await.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))?;
        }
        let body = wire::encode(&rpc);
        if body.as_ref().is_ok_and(|body| body.len() > APPEND_BYTES_MAX) && rpc.entries.len() > 1 {
            let fewer = rpc.entries.len() as u64 / 2;
            return Err(RPCError::PayloadTooLarge(PayloadTooLarge::new_entries_hint(fewer)));
        }
        Ok(self.call(method::APPEND, body, RPC_DEADLINE).await?)
    }

    async fn vote(
        &mut self,
        rpc: RequestVote,
        _option: RPCOption,
    ) -> Result<VoteResponse<u64>, CallError<openraft::error::Infallible>> {
        if let Some(seat) = &self.seat {
            let answers = seat.answers(rpc.last_log_id.map(|id| id.index)).await;
            let granted = || VoteResponse::new(rpc.vote, rpc.last_log_id, true);
            return if answers { Ok(granted()) } else { Err(Unreachable::new(&Empty).into()) };
        }
        Ok(self.call(method::VOTE, wire::encode(&rpc), RPC_DEADLINE).await?)
    }

    async fn install_snapshot(
        &mut self,
        _rpc: InstallSnapshotRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<openraft::error::InstallSnapshotError>> {
        // openraft calls this from its own full_snapshot alone, which is replaced below.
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
        if let Some(seat) = &self.seat {
            // What it covers is on this machine's disk.
            let answers = seat.answers(None).await;
            return if answers { Ok(SnapshotResponse::new(vote)) } else { Err(Unreachable::new(&Empty).into()) };
        }
        let head = SnapshotHead { vote, meta: snapshot.meta };
        let body = wire::encode_snapshot(&head, snapshot.snapshot.get_ref());
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            reply = self.call(method::SNAPSHOT, body, SNAPSHOT_DEADLINE) => match reply {
                Ok(reply) => Ok(reply),
                Err(Failure::Unreachable(error)) => Err(StreamingError::Unreachable(error)),
                Err(Failure::Late(error)) => Err(StreamingError::Network(error)),
            },
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(BACKOFF))
    }
}
