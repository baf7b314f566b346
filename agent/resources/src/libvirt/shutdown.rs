//! The end of a guest: it is asked to shut down, and destroyed where it does not.

use std::{io, sync::Arc, time::Duration};

use rustix::process::Signal;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use super::{
    ANSWER_LIMIT, LAST_WORDS_LIMIT, LOOK_AGAIN, Libvirt, NOTICE_LIMIT, ask,
    domain::{Found, Running},
    virsh::{self, MIGRATED, State},
};
use crate::{
    Operation, ResourceError,
    process::{KILL_PART, OWN_PART, blocking, named, part},
};
use baton_config::kinds::Guest;
use baton_host::process::Process;

/// Between two requests to shut down: a guest that boots does not hear the first.
const ASK_AGAIN: Duration = Duration::from_secs(10);
/// How long it may take to end a QEMU: it waits 15 s itself, so that writes under way end.
const DESTROY_LIMIT: Duration = Duration::from_secs(20);

impl Libvirt {
    /// Asks it to shut down, destroys what does not, and waits for libvirt to clear up after it.
    pub(super) async fn end(&mut self, operation: Operation) -> Result<(), ResourceError> {
        let (domain, limits) = (Arc::clone(&self.domain), self.domain.common.timeouts);
        if std::mem::take(&mut self.gone) {
            return Ok(());
        }
        let has_ended = domain.known().is_some_and(|running| running.qemu.ended());
        if has_ended && let Some(watch) = &mut self.watch {
            // It has just ended, and may run elsewhere: that must be known before it is started again.
            drop(timeout(LAST_WORDS_LIMIT + NOTICE_LIMIT, watch).await);
        }
        self.unwatch();
        self.held = false;
        let began = Instant::now();
        self.call_off(operation).await?;
        let deadline = began + part(limits.stop, OWN_PART);
        let patience = part(limits.stop, KILL_PART);
        let patience = domain.spec.kill_after_ns.map_or(patience, |ns| patience.min(Duration::from_nanos(ns)));
        let mut listens = true;
        loop {
            let left = match self.find(operation).await? {
                Found::Nothing => match self.unfinished(deadline, has_ended).await {
                    Ok(None) => break,
                    Ok(Some(state)) => {
                        self.destroy(&domain.spec.guest, None).await;
                        format!("the guest (libvirt state {state})")
                    }
                    // Nothing of it runs, and no start is under way.
                    Err(error) => {
                        if virsh::installed() {
                            warn!(
                                resource = self.label,
                                %error,
                                "guest stopped, but cannot confirm that libvirt has cleaned up"
                            );
                        }
                        break;
                    }
                },
                Found::Running(running) | Found::Former(running) if listens => {
                    listens = self.ask_to_shut_down(&running).await;
                    // Nothing is said of it: it has not run here.
                    if !listens && running.stray {
                        continue;
                    }
                    let now = Instant::now();
                    if listens
                        && timeout_at((began + patience).min(now + ASK_AGAIN), running.qemu.gone()).await.is_err()
                    {
                        listens = Instant::now() < began + patience;
                    }
                    if !listens {
                        warn!(
                            resource = self.label,
                            timeout = ?patience,
                            "guest did not shut down in time; destroying it"
                        );
                    }
                    continue;
                }
                Found::Running(running) | Found::Former(running) => {
                    self.destroy(&running.guest, Some(&running.qemu)).await;
                    named(&[running.qemu.pid()])
                }
                Found::Starting(start) => {
                    self.destroy(&domain.spec.guest, None).await;
                    drop(timeout(NOTICE_LIMIT, start.gone()).await);
                    format!("a start request that libvirt has not answered (virsh process {})", start.pid())
                }
            };
            if Instant::now() > deadline {
                let remedy =
                    "check `dmesg` and the libvirtd log; the usual cause is an unresponsive disk or network filesystem";
                return Err(domain.failed(operation, format!("{left} did not terminate"), remedy));
            }
            sleep(LOOK_AGAIN).await;
        }
        domain.forget().map_err(|e| {
            domain.refused(operation, "cannot remove the guest's state file", &e, "check the run directory")
        })
    }

    /// What libvirt calls a guest without a process, until it has cleared up after it: it runs hooks, and gives back locks and devices.
    pub(super) async fn unfinished(&self, deadline: Instant, ended_by_itself: bool) -> io::Result<Option<String>> {
        let limit = ANSWER_LIMIT.min(deadline.saturating_duration_since(Instant::now()));
        Ok(match ask(&self.domain.spec.guest, limit).await? {
            // Whoever watched it got no answer.
            State::Off(reason) if ended_by_itself && reason == MIGRATED => self.domain.left().map(|()| None)?,
            State::Off(_) | State::Unknown => None,
            State::Running => Some("running".to_owned()),
            State::Paused(state) | State::Failed(state) | State::Other(state) => Some(state),
        })
    }

    /// Whether it can be expected to shut down.
    async fn ask_to_shut_down(&self, running: &Running) -> bool {
        let guest = &running.guest;
        match ask(guest, ANSWER_LIMIT).await {
            // It came from another node, which may go on with it, and must not do anything here.
            Ok(State::Paused(_)) if running.stray => return false,
            Ok(State::Failed(state)) => {
                warn!(resource = self.label, state, "guest cannot shut down gracefully");
                return false;
            }
            Ok(State::Paused(_)) => self.order(guest, "resume", ANSWER_LIMIT).await,
            // An answer that does not come may come the next time.
            Ok(State::Running | State::Off(_) | State::Unknown | State::Other(_)) | Err(_) => {}
        }
        self.order(guest, "shutdown", ANSWER_LIMIT).await;
        true
    }

    /// By libvirt; where that does not do it, by the kernel.
    async fn destroy(&self, guest: &Guest, qemu: Option<&Process>) {
        self.order(guest, "destroy", DESTROY_LIMIT).await;
        if let Some(qemu) = qemu
            && timeout(LOOK_AGAIN, qemu.gone()).await.is_err()
        {
            // It may have ended just now.
            drop(qemu.signal(Signal::KILL));
            drop(timeout(LOOK_AGAIN, qemu.gone()).await);
        }
    }

    /// Whether it worked is seen by the guest's process.
    pub(super) async fn order(&self, guest: &Guest, command: &'static str, limit: Duration) {
        let guest = guest.clone();
        let done = blocking(move || virsh::call(&guest.uri, &[command, "--domain", &guest.domain], limit)).await;
        if let Err(error) = done.and_then(|done| done)
            // It has ended meanwhile, or has not begun.
            && !["domain is not running", virsh::NO_DOMAIN].iter().any(|words| error.to_string().contains(words))
        {
            warn!(resource = self.label, command, %error, "virsh command failed");
        }
    }
}
