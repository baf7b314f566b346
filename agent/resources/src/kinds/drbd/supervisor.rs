//! Supervises a DRBD resource on every node of its group: brings it up, reconnects it, and reports
//! changes of state.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};

use super::{
    CallError, DRBDADM, DrbdHandle, FROZEN_AT_STOP_MAX,
    eligibility::{SplitBrain, needs_adjust, promotion_blocker},
    role,
};
use crate::{HealthEvent, Notifier, blocking_calls};
use baton_host::{lock, process::ExitReason};
use baton_netlink::drbd::{
    DrbdError, Watch,
    state::{Resource, Role},
    watch::Event,
};

/// The polling interval in the absence of events. This is also the minimum interval between runs of
/// `drbdadm adjust`, because a peer may reject every attempt.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a resource must need `drbdadm adjust` before it runs, so that it does not interfere
/// with a node that has just disconnected to take over.
const ADJUST_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for further events, because one change causes several.
const EVENT_DEBOUNCE: Duration = Duration::from_millis(10);
/// The interval between checks of whether I/O is still suspended.
const FROZEN_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const ADJUST_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a kernel call that does not wait for a peer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the handler that the kernel invokes for a split brain that no policy resolves.
const SPLIT_BRAIN: &str = "split-brain";

/// Supervises a resource until the task is aborted.
pub(super) async fn run(shared: Arc<DrbdHandle>, notifier: Notifier) {
    let mut watch = None;
    let mut last_adjust = Instant::now();
    let mut adjust_needed_since = None;
    loop {
        // The kernel module may be loaded only when the resource is brought up.
        if watch.is_none() {
            watch = Watch::open().ok();
        }
        let responded = refresh(&shared).await.is_ok();
        if responded {
            report_changes(&shared, &notifier);
        }
        let repairs = pending_repairs(&shared);
        let adjust_needed = repairs.adjust && responded;
        if adjust_needed {
            adjust_needed_since.get_or_insert_with(Instant::now);
        } else {
            adjust_needed_since = None;
        }
        if repairs.abort_io {
            abort_io_if_suspended(&shared).await;
        } else if adjust_needed_since.is_some_and(|since| since.elapsed() >= ADJUST_DELAY)
            && last_adjust.elapsed() >= POLL_INTERVAL
        {
            adjust(&shared).await;
            last_adjust = Instant::now();
        }
        let Some(events) = &mut watch else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let mut limit = if adjust_needed { ADJUST_DELAY } else { POLL_INTERVAL };
        while let Ok(event) = timeout(limit, events.next()).await {
            match event {
                Ok(Event::Handler { resource, handler }) if resource == shared.side.name && handler == SPLIT_BRAIN => {
                    record_split_brain(&shared);
                }
                Ok(Event::Handler { resource, .. } | Event::Changed(resource) | Event::Disk(resource))
                    if resource != shared.side.name =>
                {
                    continue;
                }
                // A detached disk misses writes from now on, so write the marker without delay.
                Ok(Event::Disk(_)) => break,
                Ok(_) => {}
                Err(error) => {
                    warn!(resource = shared.label, %error, "cannot watch DRBD events; retrying");
                    watch = None;
                    break;
                }
            }
            limit = EVENT_DEBOUNCE;
        }
    }
}

/// Queries the kernel and updates the cached state. On failure, the cached state is kept and is
/// marked as stale.
pub(super) async fn refresh(handle: &DrbdHandle) -> Result<Option<Resource>, CallError<DrbdError>> {
    let side = Arc::clone(&handle.side);
    let until = blocking_calls::deadline(CALL_TIMEOUT.min(handle.common.timeouts.monitor));
    let queried = match handle.call("the state query", until, move |drbd| side.query(drbd)).await {
        Err(error) if error.is_missing() => {
            handle.side.update_stale_marker(None);
            Ok(None)
        }
        queried => queried,
    };
    let mut cached = lock(&handle.cached);
    match &queried {
        Ok(resource) => {
            cached.resource.clone_from(resource);
            cached.unresponsive_since = None;
        }
        Err(_) => {
            cached.unresponsive_since.get_or_insert_with(Instant::now);
        }
    }
    if cached.resource.as_ref().is_some_and(Resource::connected) {
        // A connection means that an operator has resolved the split brain.
        cached.split = None;
    }
    let frozen = cached.resource.as_ref().is_some_and(|r| r.role == Role::Primary && r.suspended.any());
    if frozen {
        cached.frozen_since.get_or_insert_with(Instant::now);
    } else {
        cached.frozen_since = None;
    }
    queried
}

pub(super) struct Repairs {
    /// The resource needs `drbdadm adjust`.
    pub adjust: bool,
    /// Suspended I/O is blocking a stop.
    pub abort_io: bool,
}

pub(super) fn pending_repairs(handle: &DrbdHandle) -> Repairs {
    let cached = lock(&handle.cached);
    let may_adjust = !cached.fenced && !cached.unmanaged;
    Repairs {
        adjust: may_adjust && needs_adjust(cached.resource.as_ref(), cached.split, cached.stopping),
        abort_io: cached.stopping && cached.frozen_since.is_some(),
    }
}

/// Runs `drbdadm adjust` and returns whether it succeeded. A failure is logged.
pub(super) async fn adjust(handle: &DrbdHandle) -> bool {
    let _one_at_a_time = handle.adjust_lock.lock().await;
    let argv = [DRBDADM, "adjust", &handle.side.name].map(str::to_owned).to_vec();
    let reason = match timeout(ADJUST_TIMEOUT, handle.drbdadm.call(argv, Vec::new())).await {
        Ok(Ok(outcome)) if outcome.ended == ExitReason::Code(0) => {
            info!(resource = handle.label, drbd_resource = handle.side.name, "drbdadm adjust succeeded");
            lock(&handle.cached).adjust_error = None;
            return true;
        }
        Ok(Ok(outcome)) => outcome.describe(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {ADJUST_TIMEOUT:?}"),
    };
    let last_error = &mut lock(&handle.cached).adjust_error;
    if last_error.as_ref() != Some(&reason) {
        error!(
            resource = handle.label,
            drbd_resource = handle.side.name,
            error = reason,
            "drbdadm adjust failed; retrying"
        );
        *last_error = Some(reason);
    }
    false
}

/// Fails the pending requests if I/O stays suspended for [`FROZEN_AT_STOP_MAX`].
pub(super) async fn abort_io_if_suspended(handle: &DrbdHandle) {
    loop {
        // If the query fails, assume that I/O is still suspended.
        drop(refresh(handle).await);
        match lock(&handle.cached).frozen_since {
            None => return,
            Some(since) if since.elapsed() >= FROZEN_AT_STOP_MAX => break,
            Some(_) => {}
        }
        sleep(FROZEN_POLL_INTERVAL).await;
    }
    let side = Arc::clone(&handle.side);
    let until = std::time::Instant::now() + CALL_TIMEOUT;
    let abort = move |drbd: &mut baton_netlink::drbd::Drbd| role::abort_suspended_io(drbd, &side, until);
    if let Err(error) = handle.call("the disk detach", Instant::now() + CALL_TIMEOUT, abort).await {
        error!(
            resource = handle.label,
            %error,
            "cannot abort suspended DRBD writes; processes waiting for them will hang"
        );
    }
}

fn record_split_brain(handle: &DrbdHandle) {
    let mut cached = lock(&handle.cached);
    let served = cached.resource.as_ref().is_some_and(|r| r.role == Role::Primary);
    cached.split = Some(SplitBrain { was_primary: served });
    error!(
        resource = handle.label,
        primary = served,
        "DRBD split brain detected; the replicas stay disconnected and no data is discarded"
    );
}

/// Reports an unexpected demotion, or a change in eligibility for promotion.
fn report_changes(handle: &DrbdHandle, notifier: &Notifier) {
    let mut cached = lock(&handle.cached);
    let is_primary = cached.resource.as_ref().is_some_and(|resource| resource.role == Role::Primary);
    if cached.expect_primary && !is_primary {
        cached.expect_primary = false;
        let status = "demoted to secondary outside Baton".to_owned();
        notifier.report(handle.common.event(HealthEvent::Died { status, release: false }));
    }
    let cause = promotion_blocker(&handle.side, cached.resource.as_ref(), cached.split).map(|unfit| unfit.cause);
    if cached.reported_blocker != cause {
        notifier.report(handle.common.event(cause.clone().map_or(HealthEvent::Recovered, HealthEvent::Degraded)));
        cached.reported_blocker = cause;
    }
}
