//! Stopping: unmounts until nothing of it is left, and ends those who stand in the way if the configuration says so.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use rustix::{
    mount::{UnmountFlags, unmount},
    process::Signal,
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::{
    Filesystem,
    holders::{Holder, named, uses_of},
    mounting::Failure,
    unmount::{Attempt, Report, attempt},
};
use crate::{Operation, ResourceError, blocking_calls::limit};
use baton_config::kinds::Busy;
use baton_host::process::Process;

/// Between two attempts.
const AGAIN: Duration = Duration::from_millis(100);
/// A filesystem is often busy for a moment: who has just ended, or looks at it in passing (udev), is waited for.
const PASSING: Duration = Duration::from_secs(2);
/// Between two times that requests to a server are given up.
const FORCE_EVERY: Duration = Duration::from_millis(500);

impl Filesystem {
    pub(super) async fn unmount(&mut self) -> Result<(), ResourceError> {
        let stop = Operation::Stop;
        let timeout = self.common.timeouts.stop;
        let (begin, until) = (Instant::now(), limit(timeout));
        let passing = PASSING.min(timeout / 4);
        let mut told = BTreeSet::new();
        let mut in_the_way = None;
        // A start may have been given up while a check or a helper ran: it was killed, and must have ended.
        let cleared = timeout_at(until, self.tools.clear()).await.unwrap_or(Err(std::io::ErrorKind::TimedOut.into()));
        cleared.map_err(|e| {
            let failure =
                Failure::kernel(&self.spec.device, "an earlier fsck or mount helper did not exit", &e, "check dmesg");
            self.failed(stop, failure)
        })?;
        // Its helper may have mounted it before it was killed.
        self.learn_name(stop, until).await?;
        loop {
            let waited = begin.elapsed();
            let (spec, known, mine) = (self.spec.clone(), self.known(), self.mine);
            // A dead server keeps umount(2) waiting, and earlier looks at the folder; whom it serves has had half of the time to end.
            let half = begin + timeout / 2;
            let force = spec.is_network() && Instant::now() >= half;
            let patience = if spec.is_network() && !force { half.min(until) } else { until };
            let trial = self.calls.run("umount(2)", patience, move || attempt(&spec, known.as_ref(), mine, force));
            let tried = tokio::select! {
                tried = trial => tried,
                never = self.give_up_requests(), if force => match never {},
            };
            let tried = match tried {
                Ok(tried) => tried,
                Err(_) if patience < until => continue,
                // The last attempt had little time left: what the one before it found says more.
                Err(hung) => return Err(in_the_way.unwrap_or_else(|| self.hung(stop, &hung))),
            };
            let report = match tried {
                Ok(Attempt::Gone) => {
                    // The forced one may have unmounted it, and still be writing what was left.
                    self.beside.run("umount(2)", until, || ()).await.map_err(|hung| self.hung(stop, &hung))?;
                    if self.mine {
                        info!(resource = self.label, mount = %self.spec.mount.display(), "filesystem unmounted");
                    }
                    self.forget();
                    return Ok(());
                }
                Ok(Attempt::InUse(report)) => report,
                Ok(Attempt::Foreign(cause)) => {
                    let remedy = "Baton did not mount it, so unmount it manually";
                    return Err(self.failed(stop, Failure::new(&self.spec.device, cause, remedy)));
                }
                Ok(Attempt::Other(cause)) => {
                    let remedy =
                        "this may be the group's mount from before `device` was changed, so unmount it manually";
                    return Err(self.failed(stop, Failure::new(&self.spec.device, cause, remedy)));
                }
                Ok(Attempt::Refused { what, errno }) => {
                    let failure = Failure::new(&self.spec.device, what, "check dmesg");
                    return Err(self.failed(stop, Failure { errno: Some(errno), ..failure }));
                }
                Err(e) => {
                    let failure = Failure::kernel(&self.spec.device, "cannot unmount", &e, "check dmesg");
                    return Err(self.failed(stop, failure));
                }
            };
            let refusal = self.failed(stop, in_use(&self.spec.mount.display().to_string(), &report));
            let out_of_time = Instant::now() + AGAIN >= until;
            if out_of_time || (self.spec.busy == Busy::Fail && waited >= passing) {
                return Err(refusal);
            }
            in_the_way = Some(refusal);
            if self.spec.busy == Busy::Kill && waited >= PASSING.min(timeout / 20) {
                let signal = if waited >= timeout / 2 { Signal::KILL } else { Signal::TERM };
                self.end(report, signal, &mut told).await?;
            }
            sleep(AGAIN).await;
        }
    }

    /// Has the kernel end, again and again, what waits for the server (MNT_FORCE): processes and calls of our own get errors.
    async fn give_up_requests(&self) -> Infallible {
        loop {
            let folder = self.spec.mount.clone();
            let force = move || unmount(&folder, UnmountFlags::FORCE | UnmountFlags::NOFOLLOW);
            // Whether it is unmounted by that, the next attempt finds out.
            drop(self.beside.run("the forced unmount", Instant::now() + FORCE_EVERY, force).await);
            sleep(FORCE_EVERY).await;
        }
    }

    /// Sends a signal to those who hold it, once each.
    async fn end(&self, report: Report, signal: Signal, told: &mut BTreeSet<(u32, i32)>) -> Result<(), ResourceError> {
        let number = signal.as_raw();
        let fresh: Vec<Holder> =
            report.holders.into_iter().filter(|h| may_end(h.pid) && !told.contains(&(h.pid, number))).collect();
        if fresh.is_empty() {
            return Ok(());
        }
        told.extend(fresh.iter().map(|h| (h.pid, number)));
        warn!(
            resource = self.label,
            mount = %self.spec.mount.display(),
            processes = named(&fresh, &[]),
            signal = if signal == Signal::KILL { "SIGKILL" } else { "SIGTERM" },
            "filesystem busy; terminating the processes that use it"
        );
        let wanted = report.wanted;
        let send = move || {
            for holder in fresh {
                // Asked again once the process is held, so that a number that was used anew is not taken for it. One that has
                // ended meanwhile needs no signal.
                if let Ok(process) = Process::open(holder.pid)
                    && !uses_of(holder.pid, &wanted).is_empty()
                {
                    drop(process.signal(signal));
                }
            }
        };
        let until = limit(self.common.timeouts.stop);
        self.call(Operation::Stop, "the search for processes using the filesystem", until, send).await
    }
}

/// Neither the first process nor the agent itself.
fn may_end(pid: u32) -> bool {
    pid > 1 && pid != std::process::id()
}

fn in_use(mount: &str, report: &Report) -> Failure {
    let who = named(&report.holders, &report.others);
    let (cause, remedy) = if who.is_empty() {
        (
            "in use by an unknown holder".to_owned(),
            "look for a mount namespace without a process or a kernel service that uses it, and reboot the machine \
             if necessary",
        )
    } else {
        (format!("in use by {who}"), "stop them, or make sure that whatever starts them stops before this resource")
    };
    Failure { errno: Some(libc::EBUSY), ..Failure::new(mount, cause, remedy) }
}
