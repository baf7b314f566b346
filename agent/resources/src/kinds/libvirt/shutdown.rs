//! Stops a guest: requests a shutdown, and destroys the guest if it does not comply.

use std::{io, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use super::config::Guest;
use super::{
    EXIT_DETECTION_TIMEOUT, EXIT_REASON_TIMEOUT, Libvirt, POLL_INTERVAL, QUERY_TIMEOUT,
    domain::{GuestPresence, RunningGuest},
    query_state,
    virsh::{self, MIGRATED, State},
};
use crate::{
    Operation, ResourceError,
    process::{INNER_TIMEOUT_PERCENT, KILL_AFTER_PERCENT, blocking, describe_processes, percent_of},
};
use baton_host::process::Process;

/// Shutdown requests are repeated, because a guest that is still booting misses them.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of `virsh destroy`. libvirt itself waits 15 s for writes in flight.
const DESTROY_TIMEOUT: Duration = Duration::from_secs(20);

/// Requests a shutdown, destroys the guest after the grace period, and waits for libvirt to
/// clean up.
pub(super) async fn stop_guest(libvirt: &mut Libvirt, operation: Operation) -> Result<(), ResourceError> {
    let domain = Arc::clone(&libvirt.domain);
    let limits = libvirt.domain.common.timeouts;
    if std::mem::take(&mut libvirt.migrated) {
        return Ok(());
    }
    let has_ended = domain.known().is_some_and(|running| running.qemu.has_exited());
    if has_ended && let Some(watch) = &mut libvirt.watch {
        // The guest has just exited and may have migrated away. Let the watch record that
        // before any restart.
        drop(timeout(EXIT_REASON_TIMEOUT + EXIT_DETECTION_TIMEOUT, watch).await);
    }
    libvirt.unwatch();
    libvirt.may_be_paused = false;
    let began = Instant::now();
    super::migration::abort_migration_job(libvirt, operation).await?;
    let deadline = began + percent_of(limits.stop, INNER_TIMEOUT_PERCENT);
    let grace_period = percent_of(limits.stop, KILL_AFTER_PERCENT);
    let grace_period = domain.spec.kill_after_ns.map_or(grace_period, |ns| grace_period.min(Duration::from_nanos(ns)));
    let mut graceful = true;
    loop {
        let remaining = match libvirt.find(operation).await? {
            GuestPresence::Absent => match lingering_state(libvirt, deadline, has_ended).await {
                Ok(None) => break,
                Ok(Some(state)) => {
                    destroy(libvirt, &domain.spec.guest, None).await;
                    format!("the guest (libvirt state {state})")
                }
                // No process is running, and no start is in progress.
                Err(error) => {
                    if virsh::installed() {
                        warn!(
                            resource = libvirt.label,
                            %error,
                            "guest stopped, but cannot confirm that libvirt has cleaned up"
                        );
                    }
                    break;
                }
            },
            GuestPresence::RunningGuest(running) | GuestPresence::Previous(running) if graceful => {
                graceful = request_shutdown(libvirt, &running).await;
                // Skip the warning, because an incoming guest never ran on this node.
                if !graceful && running.untracked {
                    continue;
                }
                let now = Instant::now();
                if graceful
                    && timeout_at((began + grace_period).min(now + SHUTDOWN_RETRY_INTERVAL), running.qemu.exited())
                        .await
                        .is_err()
                {
                    graceful = Instant::now() < began + grace_period;
                }
                if !graceful {
                    warn!(
                        resource = libvirt.label,
                        timeout = ?grace_period,
                        "guest did not shut down in time; destroying it"
                    );
                }
                continue;
            }
            GuestPresence::RunningGuest(running) | GuestPresence::Previous(running) => {
                destroy(libvirt, &running.guest, Some(&running.qemu)).await;
                describe_processes(&[running.qemu.pid()])
            }
            GuestPresence::Starting(start) => {
                destroy(libvirt, &domain.spec.guest, None).await;
                drop(timeout(EXIT_DETECTION_TIMEOUT, start.exited()).await);
                format!("a start request that libvirt has not answered (virsh process {})", start.pid())
            }
        };
        if Instant::now() > deadline {
            let remedy =
                "check `dmesg` and the libvirtd log; the usual cause is an unresponsive disk or network filesystem";
            return Err(domain.failed(operation, format!("{remaining} did not terminate"), remedy));
        }
        sleep(POLL_INTERVAL).await;
    }
    domain
        .forget()
        .map_err(|e| domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory"))
}

/// Returns libvirt's state for a guest without a process, or `None` once libvirt has run its
/// hooks and released its locks and devices.
pub(super) async fn lingering_state(
    libvirt: &Libvirt,
    deadline: Instant,
    exited_unexpectedly: bool,
) -> io::Result<Option<String>> {
    let limit = QUERY_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
    Ok(match query_state(&libvirt.domain.spec.guest, limit).await? {
        // The watch did not get the exit reason from libvirt, so record it here.
        State::Off(reason) if exited_unexpectedly && reason == MIGRATED => {
            libvirt.domain.record_migrated_away().map(|()| None)?
        }
        State::Off(_) | State::Unknown => None,
        State::Running => Some("running".to_owned()),
        State::Paused(state) | State::Failed(state) | State::Other(state) => Some(state),
    })
}

/// Requests a shutdown, and returns whether the guest can be expected to comply.
async fn request_shutdown(libvirt: &Libvirt, running: &RunningGuest) -> bool {
    let guest = &running.guest;
    match query_state(guest, QUERY_TIMEOUT).await {
        // An incoming guest may resume on its source node, so it must not run here.
        Ok(State::Paused(_)) if running.untracked => return false,
        Ok(State::Failed(state)) => {
            warn!(resource = libvirt.label, state, "guest cannot shut down gracefully");
            return false;
        }
        Ok(State::Paused(_)) => run_virsh(libvirt, guest, "resume", QUERY_TIMEOUT).await,
        // If libvirt did not respond, it may respond to the next request.
        Ok(State::Running | State::Off(_) | State::Unknown | State::Other(_)) | Err(_) => {}
    }
    run_virsh(libvirt, guest, "shutdown", QUERY_TIMEOUT).await;
    true
}

/// Destroys the guest through libvirt, and falls back to SIGKILL.
async fn destroy(libvirt: &Libvirt, guest: &Guest, qemu: Option<&Process>) {
    run_virsh(libvirt, guest, "destroy", DESTROY_TIMEOUT).await;
    if let Some(qemu) = qemu
        && timeout(POLL_INTERVAL, qemu.exited()).await.is_err()
    {
        // QEMU may have exited just now.
        drop(qemu.signal(Signal::KILL));
        drop(timeout(POLL_INTERVAL, qemu.exited()).await);
    }
}

/// Runs a `virsh` command for a guest, and only logs a failure. Callers check the effect on the
/// guest's process.
pub(super) async fn run_virsh(libvirt: &Libvirt, guest: &Guest, command: &'static str, limit: Duration) {
    let guest = guest.clone();
    let done = blocking(move || virsh::call(&guest.uri, &[command, "--domain", &guest.domain], limit)).await;
    if let Err(error) = done.and_then(|done| done)
        // These errors mean that the guest has already exited or has not started.
        && !["domain is not running", virsh::NO_DOMAIN].iter().any(|message| error.to_string().contains(message))
    {
        warn!(resource = libvirt.label, command, %error, "virsh command failed");
    }
}
