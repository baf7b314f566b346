//! The RPC methods between voters and their bodies, which are JSON as in the log.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    members::Members,
    startup::catch_up::CatchUp,
    types::{Applied, LogId, SnapshotMeta, TypeConfig, Vote},
};
use baton_types::ids::{Incarnation, VoterId};

/// The method numbers on the channel.
pub(crate) mod method {
    pub const APPEND: u8 = 1;
    pub const VOTE: u8 = 2;
    pub const SNAPSHOT: u8 = 3;
    pub const PROPOSE: u8 = 4;
    pub const PRE_VOTE: u8 = 5;
    pub const IDENTITY: u8 = 6;
}

/// The leader's entries and commit index.
pub(crate) type Append = AppendEntriesRequest<TypeConfig>;
/// A candidate's request.
pub(crate) type RequestVote = VoteRequest<u64>;

/// The header that precedes the data of a snapshot transfer.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub vote: Vote,
    pub meta: SnapshotMeta,
}

/// The response to a forwarded entry.
#[derive(Serialize, Deserialize)]
pub(crate) enum ProposeResponse {
    Applied(Applied),
    /// The receiver is not the leader and appended nothing. Contains the leader that it knows.
    NotLeader(Option<u64>),
    /// The entry may or may not have been appended.
    Unknown,
}

/// Asks whether a vote would be granted, before the candidate increases its term.
#[derive(Serialize, Deserialize)]
pub(crate) struct PreVoteRequest {
    pub last: Option<LogId>,
}

/// Asks a peer what it knows about the caller, for example on a first start.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityQuery {
    /// The voters in the caller's configuration.
    pub voters: Vec<VoterId>,
    #[serde(default)]
    pub has_log: bool,
}

/// The responder's knowledge of the caller and of the cluster.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityResponse {
    /// The voters in the responder's configuration.
    pub voters: Vec<VoterId>,
    /// The caller's newest recorded incarnation.
    pub incarnation: Incarnation,
    /// Raft's membership as the responder knows it; `None` if its log is empty, and from earlier
    /// versions.
    #[serde(default)]
    pub members: Option<Members>,
    /// Whether the responder is a node of a pair that runs alone.
    #[serde(default)]
    pub alone: bool,
    /// Set if the caller's ID is vacant according to the responder's applied state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vacant: Option<CatchUp>,
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, serde_json::Error> {
    serde_json::to_vec(value).map(Bytes::from)
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    serde_json::from_slice(body)
}

/// Encodes a snapshot as `header length (u32, little-endian) | header | data`.
pub(crate) fn encode_snapshot(head: &SnapshotHeader, data: &[u8]) -> Result<Bytes, serde_json::Error> {
    let head = serde_json::to_vec(head)?;
    let mut body = BytesMut::with_capacity(4 + head.len() + data.len());
    body.put_u32_le(u32::try_from(head.len()).map_err(serde::ser::Error::custom)?);
    body.put_slice(&head);
    body.put_slice(data);
    Ok(body.freeze())
}

pub(crate) fn decode_snapshot(body: &[u8]) -> Option<(SnapshotHeader, &[u8])> {
    let (length, rest) = body.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (head, data) = rest.split_at_checked(length)?;
    Some((decode(head).ok()?, data))
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("quorum", |bytes| {
    drop(decode::<Append>(bytes));
    drop(decode::<RequestVote>(bytes));
    drop(decode::<ProposeResponse>(bytes));
    drop(decode::<PreVoteRequest>(bytes));
    drop(decode::<IdentityQuery>(bytes));
    drop(decode::<IdentityResponse>(bytes));
    decode_snapshot(bytes);
});
