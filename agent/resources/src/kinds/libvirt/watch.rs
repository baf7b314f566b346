//! Watches a running guest. Its pidfd signals an exit, and libvirt events signal all other changes.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};
use tracing::{error, warn};

use super::config::Guest;
use super::{
    EXIT_DETECTION_TIMEOUT, EXIT_REASON_TIMEOUT, POLL_INTERVAL, QUERY_TIMEOUT, describe_state,
    domain::Domain,
    events, query_state,
    virsh::{MIGRATED, State},
};
use crate::{HealthEvent, Notifier};
use baton_types::backoff::Backoff;

/// The delay between queries while libvirt does not respond. It grows because many guests may be
/// querying the same libvirt.
const BACKOFF: Backoff<Duration> = Backoff { first: EXIT_DETECTION_TIMEOUT, longest: Duration::from_secs(10) };

/// Reports pauses and resumes of the guest, until it fails or exits unexpectedly.
pub(super) async fn watch(watched: Arc<Domain>, notifier: Notifier) {
    let Some(running) = watched.known() else { return };
    let died = |status: String| {
        notifier.report(watched.common.event(HealthEvent::Died { status: status.clone(), release: false }));
        error!(resource = watched.common.name(), status, "guest failed");
    };
    let notify = events::subscribe(&running.guest);
    let mut suspended = false;
    let mut pause = None;
    loop {
        let query = async {
            wait_for_event(&notify, pause).await;
            query_state(&running.guest, QUERY_TIMEOUT).await
        };
        tokio::select! {
            ended = running.qemu.exited() => match ended {
                Ok(()) => break,
                // The periodic monitor still detects an exit.
                Err(error) => return error!(resource = watched.common.name(), %error, "cannot watch the guest"),
            },
            state = query => {
                pause = state.is_err().then(|| BACKOFF.after(pause.unwrap_or_default()));
                match state {
                    Ok(State::Failed(state)) => return died(describe_state(&state)),
                    Ok(State::Paused(state)) if !suspended => {
                        suspended = true;
                        let cause = format!("{}; run `virsh resume {}`", describe_state(&state), running.guest.domain);
                        notifier.report(watched.common.event(HealthEvent::Degraded(cause)));
                    }
                    Ok(State::Running) if std::mem::take(&mut suspended) => {
                        notifier.report(watched.common.event(HealthEvent::Recovered));
                    }
                    _ => {}
                }
            }
        }
    }
    let status = match reason(&running.guest).await.as_deref() {
        Some(MIGRATED) => {
            if let Err(error) = watched.record_migrated_away() {
                warn!(
                    resource = watched.common.name(),
                    %error,
                    "cannot record that the guest migrated away; it may be started here after an agent restart"
                );
            }
            "the guest was migrated outside Baton to another machine".to_owned()
        }
        Some("shutdown") => "the guest shut itself down".to_owned(),
        Some(reason) => format!("the QEMU process exited (libvirt reason: {reason})"),
        None => "the QEMU process exited".to_owned(),
    };
    died(status);
}

/// Waits for an event. After a failed query, waits no longer than the backoff.
async fn wait_for_event(notify: &Notify, pause: Option<Duration>) {
    match pause {
        None => notify.notified().await,
        Some(pause) => drop(timeout(pause, notify.notified()).await),
    }
}

/// Returns libvirt's reason for the guest's exit, if it reports one soon. Failed queries are
/// retried, because the guest may have migrated away.
async fn reason(guest: &Guest) -> Option<String> {
    let deadline = Instant::now() + EXIT_REASON_TIMEOUT;
    while Instant::now() < deadline {
        match query_state(guest, deadline.saturating_duration_since(Instant::now())).await {
            Ok(State::Off(reason)) => return Some(reason),
            Ok(State::Unknown) => return None,
            // libvirt has not detected the exit yet.
            Ok(State::Running | State::Paused(_) | State::Failed(_) | State::Other(_)) | Err(_) => {
                sleep(POLL_INTERVAL).await;
            }
        }
    }
    None
}
