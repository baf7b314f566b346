//! The type parameters for openraft.

use std::{future::Future, io::Cursor, time::Duration};

use openraft::{AsyncRuntime, TokioRuntime};
use serde::{Deserialize, Serialize};

use baton_protocol::entry::Entry;
use baton_types::ids::{Index, VoterId};

openraft::declare_raft_types!(
    /// Baton's Raft types. A request is a cluster entry, and a response is its outcome.
    pub TypeConfig:
        D = Entry,
        R = Applied,
        NodeId = u64,
        Node = (),
        Entry = openraft::Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = Runtime,
);

/// The position of an entry in the log.
pub type LogId = openraft::LogId<u64>;
/// A term and its leader or candidate.
pub type Vote = openraft::Vote<u64>;
/// A log entry: a cluster entry, a membership, or the blank entry of a new leader.
pub type LogEntry = openraft::Entry<TypeConfig>;
/// Raft's own membership as of an entry.
pub type StoredMembership = openraft::StoredMembership<u64, ()>;
pub type SnapshotMeta = openraft::SnapshotMeta<u64, ()>;
pub type Snapshot = openraft::Snapshot<TypeConfig>;
/// An error that stops Raft.
pub type StorageError = openraft::StorageError<u64>;
pub type Raft = openraft::Raft<TypeConfig>;

/// The outcome of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    pub index: Index,
    /// The result of the entry's compare-and-set. A rejection is a normal outcome, and its text
    /// names what no longer matched.
    pub outcome: Result<(), String>,
}

/// Returns the Raft node ID of a voter.
pub fn node_id(voter: VoterId) -> u64 {
    u64::from(voter.0)
}

/// Returns the voter with a Raft node ID, or `None` if the ID is out of range, as in a corrupt log.
pub fn voter_id(node: u64) -> Option<VoterId> {
    u8::try_from(node).ok().map(VoterId)
}

/// The tokio runtime, except that openraft's timeouts are raised so that they act only as a
/// backstop.
///
/// openraft 0.9 limits an append to the heartbeat interval, and a vote request to
/// `election_timeout_min`, which must be below the leader lease. That lease can be a few
/// milliseconds, which is less than a slow disk needs to store a vote. The effective timeouts are
/// in [`super::rpc::client`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Runtime;

/// This is longer than every timeout in [`super::rpc::client`].
const TIMEOUT_MIN: Duration = Duration::from_secs(15);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = std::pin::Pin<Box<dyn Future<Output = ()> + Send + Sync>>;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type OneshotSender<T: Send> = <TokioRuntime as AsyncRuntime>::OneshotSender<T>;
    type OneshotReceiverError = <TokioRuntime as AsyncRuntime>::OneshotReceiverError;
    type OneshotReceiver<T: Send> = <TokioRuntime as AsyncRuntime>::OneshotReceiver<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Box::pin(baton_host::timer::sleep(duration))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Self::sleep(deadline.saturating_duration_since(Self::Instant::now()))
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration.max(TIMEOUT_MIN), future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn oneshot<T>() -> (Self::OneshotSender<T>, Self::OneshotReceiver<T>)
    where
        T: Send,
    {
        TokioRuntime::oneshot()
    }
}
