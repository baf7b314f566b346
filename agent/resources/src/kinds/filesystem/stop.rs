//! Stops a filesystem: retries the unmount until no mount is left, and terminates its holders if
//! the configuration allows.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use rustix::{
    mount::{UnmountFlags, unmount},
    process::Signal,
};
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};

use super::{
    Filesystem,
    holders::{Holder, describe_holders, uses_of},
    mounting::Failure,
    unmount::{BusyReport, UnmountOutcome, try_unmount},
};
use super::{config::Busy, holders::is_interactive};
use crate::{Operation, ResourceError, blocking_calls::deadline};
use baton_host::process::Process;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long to tolerate a busy filesystem. A process that is exiting, or udev, often holds it
/// briefly.
const BUSY_GRACE: Duration = Duration::from_secs(2);
/// When the remaining holders are killed. The group's own services have already stopped, and
/// clients are waiting.
const KILL_AFTER: Duration = Duration::from_secs(5);
/// The interval between forced unmounts of a network filesystem.
const FORCE_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(filesystem: &mut Filesystem) -> Result<(), ResourceError> {
    let stop = Operation::Stop;
    let timeout = filesystem.common.timeouts.stop;
    let begin = Instant::now();
    let until = deadline(timeout);
    let busy_grace = BUSY_GRACE.min(timeout / 4);
    let mut signaled = BTreeSet::new();
    let mut busy_error = None;
    // A cancelled start may have left a killed fsck or mount helper, which must exit first.
    let cleared =
        timeout_at(until, filesystem.tools.kill_leftover()).await.unwrap_or(Err(std::io::ErrorKind::TimedOut.into()));
    cleared.map_err(|e| {
        let failure =
            Failure::kernel(&filesystem.spec.device, "an earlier fsck or mount helper did not exit", &e, "check dmesg");
        filesystem.failed(stop, failure)
    })?;
    // The helper may have mounted the filesystem before it was killed.
    filesystem.record_source(stop, until).await?;
    loop {
        let waited = begin.elapsed();
        let spec = filesystem.spec.clone();
        let known = filesystem.known_target();
        let was_mounted = filesystem.was_mounted;
        // A dead server blocks umount(2) and earlier accesses to the mount point. Force the
        // unmount after half of the timeout, which gives processes time to exit.
        let half = begin + timeout / 2;
        let force = spec.is_network() && Instant::now() >= half;
        let attempt_deadline = if spec.is_network() && !force { half.min(until) } else { until };
        let trial = filesystem
            .calls
            .run("umount(2)", attempt_deadline, move || try_unmount(&spec, known.as_ref(), was_mounted, force));
        let tried = tokio::select! {
            tried = trial => tried,
            never = force_unmount_repeatedly(filesystem), if force => match never {},
        };
        let tried = match tried {
            Ok(tried) => tried,
            Err(_) if attempt_deadline < until => continue,
            // The last attempt had little time left, so the previous error is more informative
            // than its timeout.
            Err(hung) => return Err(busy_error.unwrap_or_else(|| filesystem.hung_error(stop, &hung))),
        };
        let report = match tried {
            Ok(UnmountOutcome::Unmounted) => {
                // A forced unmount may have removed the mount and still be flushing data.
                filesystem
                    .forced_calls
                    .run("umount(2)", until, || ())
                    .await
                    .map_err(|hung| filesystem.hung_error(stop, &hung))?;
                if filesystem.was_mounted {
                    info!(resource = filesystem.label, mount = %filesystem.spec.mount.display(), "filesystem unmounted");
                }
                filesystem.forget();
                return Ok(());
            }
            Ok(UnmountOutcome::InUse(report)) => report,
            Ok(UnmountOutcome::Foreign(cause)) => {
                let remedy = "Baton did not mount it, so unmount it manually";
                return Err(filesystem.failed(stop, Failure::new(&filesystem.spec.device, cause, remedy)));
            }
            Ok(UnmountOutcome::OtherDevice(cause)) => {
                let remedy = "this may be the group's mount from before `device` was changed, so unmount it manually";
                return Err(filesystem.failed(stop, Failure::new(&filesystem.spec.device, cause, remedy)));
            }
            Ok(UnmountOutcome::Refused { what, errno }) => {
                let failure = Failure::new(&filesystem.spec.device, what, "check dmesg");
                return Err(filesystem.failed(stop, Failure { errno: Some(errno), ..failure }));
            }
            Err(e) => {
                let failure = Failure::kernel(&filesystem.spec.device, "cannot unmount", &e, "check dmesg");
                return Err(filesystem.failed(stop, failure));
            }
        };
        let refusal = filesystem.failed(stop, in_use(&filesystem.spec.mount.display().to_string(), &report));
        let out_of_time = Instant::now() + RETRY_INTERVAL >= until;
        if out_of_time || (filesystem.spec.busy == Busy::Fail && waited >= busy_grace) {
            return Err(refusal);
        }
        busy_error = Some(refusal);
        if filesystem.spec.busy == Busy::Kill && waited >= BUSY_GRACE.min(timeout / 20) {
            let signal = if waited >= KILL_AFTER.min(timeout / 2) { Signal::KILL } else { Signal::TERM };
            signal_holders(filesystem, report, signal, &mut signaled).await?;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Repeatedly aborts the requests that are waiting for the server (`MNT_FORCE`), so that
/// blocked processes and the agent's own calls fail.
async fn force_unmount_repeatedly(filesystem: &Filesystem) -> Infallible {
    loop {
        let dir = filesystem.spec.mount.clone();
        let force = move || unmount(&dir, UnmountFlags::FORCE | UnmountFlags::NOFOLLOW);
        // The next attempt detects whether this unmounted the filesystem.
        drop(filesystem.forced_calls.run("the forced unmount", Instant::now() + FORCE_INTERVAL, force).await);
        sleep(FORCE_INTERVAL).await;
    }
}

/// Sends a signal to each holder that has not received it yet.
async fn signal_holders(
    filesystem: &Filesystem,
    report: BusyReport,
    signal: Signal,
    signaled: &mut BTreeSet<(u32, i32)>,
) -> Result<(), ResourceError> {
    let number = signal.as_raw();
    let fresh: Vec<Holder> =
        report.holders.into_iter().filter(|h| may_signal(h.pid) && !signaled.contains(&(h.pid, number))).collect();
    if fresh.is_empty() {
        return Ok(());
    }
    signaled.extend(fresh.iter().map(|h| (h.pid, number)));
    warn!(
        resource = filesystem.label,
        mount = %filesystem.spec.mount.display(),
        processes = describe_holders(&fresh, &[]),
        signal = if signal == Signal::KILL { "SIGKILL" } else { "SIGTERM" },
        "filesystem busy; terminating the processes that use it"
    );
    let scope = report.scope;
    let send = move || {
        for holder in fresh {
            // Check again after opening the pidfd, in case the PID was reused. A process that
            // has exited needs no signal.
            if let Ok(process) = Process::open(holder.pid)
                && !uses_of(holder.pid, &scope).is_empty()
            {
                // A shell ignores SIGTERM.
                let hangs_up = signal == Signal::TERM && is_interactive(holder.pid);
                drop(process.signal(if hangs_up { Signal::HUP } else { signal }));
            }
        }
    };
    let until = deadline(filesystem.common.timeouts.stop);
    filesystem.call(Operation::Stop, "the search for processes using the filesystem", until, send).await
}

/// Excludes process 1 and the agent itself.
fn may_signal(pid: u32) -> bool {
    pid > 1 && pid != std::process::id()
}

fn in_use(mount: &str, report: &BusyReport) -> Failure {
    let who = describe_holders(&report.holders, &report.others);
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
