//! The state that the operations of a DRBD resource share with its supervisor task.

use std::{
    fmt, fs,
    io::ErrorKind,
    sync::{Arc, Mutex},
};

use baton_host::lock;
use tokio::time::Instant;
use tracing::warn;

use super::{eligibility::SplitBrain, local_replica::LocalReplica};
use crate::{
    Operation, ResourceError, ResourceInfo,
    blocking_calls::{BlockingCalls, HungCall},
    command_runner::CommandRunner,
};
use baton_netlink::drbd::{Drbd as Kernel, DrbdError, state};

/// The suffix of the marker file that keeps the peer disconnected, so that an agent restart does
/// not undo a fence.
pub(super) const FENCED_MARKER: &str = "severed";
/// The suffix of the marker file for an unmanaged resource, so that an agent restart does not undo
/// an operator's changes.
pub(super) const UNMANAGED_MARKER: &str = "alone";

/// The netlink connection and the cached state of one DRBD resource.
#[derive(Debug)]
pub(super) struct DrbdHandle {
    pub(super) common: ResourceInfo,
    pub(super) label: String,
    pub(super) side: Arc<LocalReplica>,
    /// Serializes kernel calls. A role change is a single call, so nothing can interleave with it.
    pub(super) calls: BlockingCalls,
    /// The netlink socket, while no call is using it.
    pub(super) kernel: Arc<Mutex<Option<Kernel>>>,
    pub(super) drbdadm: CommandRunner,
    /// Held while `drbdadm adjust` runs, because a second run would kill the first.
    pub(super) adjust_lock: tokio::sync::Mutex<()>,
    pub(super) cached: Mutex<CachedState>,
}

/// The last known state of the resource, and the agent's intent for it.
#[derive(Debug, Default)]
pub(super) struct CachedState {
    /// The result of the last successful query. `None` means that the resource is not up.
    pub(super) resource: Option<state::Resource>,
    /// The time since which queries have been failing.
    pub(super) unresponsive_since: Option<Instant>,
    pub(super) split: Option<SplitBrain>,
    /// The peer was disconnected because it lost the group. It stays disconnected until this side
    /// is primary or the group has moved away.
    pub(super) fenced: bool,
    /// An operator manages the resource, so the agent does not bring it up or reconnect it.
    pub(super) unmanaged: bool,
    /// The agent promoted the resource and expects it to stay primary.
    pub(super) expect_primary: bool,
    /// The group is stopping, so suspended I/O must be aborted.
    pub(super) stopping: bool,
    pub(super) frozen_since: Option<Instant>,
    /// The last reported reason why the replica may not be promoted.
    pub(super) reported_blocker: Option<String>,
    pub(super) adjust_error: Option<String>,
}

/// The reason why a kernel call failed.
#[derive(Debug)]
pub(super) enum CallError<E> {
    Hung(HungCall),
    Refused(E),
}

impl CallError<DrbdError> {
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused(DrbdError::Missing))
    }
}

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hung(hung) => hung.fmt(f),
            Self::Refused(error) => error.fmt(f),
        }
    }
}

impl DrbdHandle {
    /// Builds the error for a failed state query.
    pub(super) fn query_error(&self, operation: Operation, error: &CallError<DrbdError>) -> ResourceError {
        let remedy = "check dmesg, and whether another DRBD resource is waiting for its `fence-peer` handler";
        self.common.failed(operation, &self.side.name, format!("cannot read the DRBD state ({error})"), remedy)
    }

    /// Sets whether the peer must stay disconnected.
    pub(super) fn set_fenced(&self, on: bool) {
        lock(&self.cached).fenced = on;
        self.set_marker(FENCED_MARKER, on);
    }

    /// Creates or removes a marker file that the next agent reads.
    pub(super) fn set_marker(&self, suffix: &str, on: bool) {
        let file = self.common.file(suffix);
        let done = if on { fs::write(&file, "") } else { fs::remove_file(&file) };
        if let Err(error) = done.or_else(|e| if !on && e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) }) {
            warn!(
                resource = self.label,
                file = %file.display(),
                %error,
                "cannot save the intended DRBD connection state for the next agent start"
            );
        }
    }

    /// Runs a kernel call on a blocking thread.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        description: &'static str,
        until: Instant,
        call: impl FnOnce(&mut Kernel) -> Result<T, DrbdError> + Send + 'static,
    ) -> Result<T, CallError<DrbdError>> {
        let socket = Arc::clone(&self.kernel);
        let work = move || {
            let before = lock(&socket).take();
            let mut kernel = before.map_or_else(Kernel::open, Ok)?;
            let done = call(&mut kernel);
            if !matches!(done, Err(DrbdError::Netlink(_))) {
                *lock(&socket) = Some(kernel);
            }
            done
        };
        self.calls.run(description, until, work).await.map_err(CallError::Hung)?.map_err(CallError::Refused)
    }
}
