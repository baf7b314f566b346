//! What a resource's operations and its upkeep share: the way to the kernel, and what is known of the resource.

use std::{
    fmt, fs,
    io::ErrorKind,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use tokio::time::Instant;
use tracing::warn;

use super::{fitness::SplitBrain, side::Side};
use crate::{
    Common, Operation, ResourceError,
    blocking_calls::{Calls, Hung},
    program_call::Caller,
};
use baton_netlink::drbd::{Drbd as Kernel, DrbdError, state};

/// The file that says that its connection stays ended: a restart of the agent must not undo a fence.
pub(super) const SEVERED: &str = "severed";
/// The file that says that operators have it in hand: a restart of the agent must not undo what they do.
pub(super) const ALONE: &str = "alone";

/// What operations and upkeep share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) common: Common,
    pub(super) label: String,
    pub(super) side: Arc<Side>,
    /// One call to the kernel at a time: a change of role is made in one, so nothing comes in between.
    pub(super) calls: Calls,
    /// The way to the kernel, while no call has it.
    pub(super) kernel: Arc<Mutex<Option<Kernel>>>,
    pub(super) drbdadm: Caller,
    /// Held while `drbdadm adjust` runs: a second call would kill the first.
    pub(super) adjusts: tokio::sync::Mutex<()>,
    pub(super) seen: Mutex<Seen>,
}

/// What is known of it.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// As it was last seen; none: it is not in the kernel.
    pub(super) resource: Option<state::Resource>,
    /// Since when the kernel gives no answer: what was seen is older.
    pub(super) silent_since: Option<Instant>,
    pub(super) split: Option<SplitBrain>,
    /// Its connection was ended because the peer lost the group: it stays so until this side is primary, or the group has gone.
    pub(super) severed: bool,
    /// Operators have it in hand: what they end stays so.
    pub(super) left_alone: bool,
    /// It was made primary, and shall be.
    pub(super) wanted: bool,
    /// It is being stopped: frozen writes are in the way.
    pub(super) leaving: bool,
    pub(super) frozen_since: Option<Instant>,
    /// What was said last: why it is not fit, and why it cannot be brought up.
    pub(super) ill: Option<String>,
    pub(super) adjusting: Option<String>,
}

/// Why a call came to nothing.
#[derive(Debug)]
pub(super) enum Trouble<E> {
    Hung(Hung),
    Refused(E),
}

impl Trouble<DrbdError> {
    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Refused(DrbdError::Missing))
    }
}

impl<E: fmt::Display> fmt::Display for Trouble<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hung(hung) => hung.fmt(f),
            Self::Refused(error) => error.fmt(f),
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// The kernel gave no answer.
    pub(super) fn silent(&self, operation: Operation, trouble: &Trouble<DrbdError>) -> ResourceError {
        let remedy = "check dmesg, and whether another DRBD resource is waiting for its `fence-peer` handler";
        self.common.failed(operation, &self.side.name, format!("cannot read the DRBD state ({trouble})"), remedy)
    }

    /// Its connection stays ended, or may be made again.
    pub(super) fn sever(&self, on: bool) {
        lock(&self.seen).severed = on;
        self.remember(SEVERED, on);
    }

    /// Leaves word for an agent after this one, or takes it back.
    pub(super) fn remember(&self, word: &str, on: bool) {
        let file = self.common.file(word);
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

    /// Makes a call to the kernel, on a thread that may wait.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        what: &'static str,
        until: Instant,
        call: impl FnOnce(&mut Kernel) -> Result<T, DrbdError> + Send + 'static,
    ) -> Result<T, Trouble<DrbdError>> {
        let kept = Arc::clone(&self.kernel);
        let work = move || {
            let before = lock(&kept).take();
            let mut kernel = before.map_or_else(Kernel::open, Ok)?;
            let done = call(&mut kernel);
            if !matches!(done, Err(DrbdError::Netlink(_))) {
                *lock(&kept) = Some(kernel);
            }
            done
        };
        self.calls.run(what, until, work).await.map_err(Trouble::Hung)?.map_err(Trouble::Refused)
    }
}
