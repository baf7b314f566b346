//! Detects the death of HAProxy as soon as a process begins to exit ([`Exits`]), and distinguishes
//! it from a worker that a reload has replaced.

use std::{io, sync::Arc};

use tracing::warn;

use super::{Setup, launch::Running, reload::is_reloading};
use baton_host::process::{ExitReason, Process};
use baton_kernel::{ExitMonitor, ExitWatch};

/// From this release on, the master tells a worker to finish only once the next worker is serving.
const FIRST_RELEASE_WITH_OVERLAPPING_WORKERS: (u32, u32) = (3, 1);

/// The end of an HAProxy instance.
#[derive(Debug)]
pub(super) struct Death {
    pub status: String,
    pub cause: Cause,
}

/// If the master and the worker differ, the greater cause applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// The process was gone before its status could be read.
    Unknown,
    /// Someone has asked HAProxy to stop.
    Request,
    Crash,
}

impl Cause {
    fn of(exit: ExitReason) -> Self {
        match exit {
            ExitReason::Unknown => Self::Unknown,
            // The master passes on its worker's signal, plus 128.
            ExitReason::Signal(libc::SIGINT | libc::SIGTERM) | ExitReason::Code(0 | 130 | 143) => Self::Request,
            _ => Self::Crash,
        }
    }
}

/// Early exit notifications for the master and the worker.
#[derive(Default)]
pub(super) struct ExitWatches {
    /// The instance whose processes are watched.
    watched: Option<Arc<Running>>,
    pub(super) watches: Vec<ExitWatch>,
}

impl ExitWatches {
    /// Watches the processes of `running`, if early notification is available.
    pub(super) fn track(&mut self, setup: &Setup, exits: Option<&ExitMonitor>, running: &Arc<Running>) {
        if self.watched.as_ref().is_some_and(|of| Arc::ptr_eq(of, running)) {
            return;
        }
        self.watched = Some(Arc::clone(running));
        let processes = [&running.master, &running.worker];
        let watched: io::Result<_> =
            exits.into_iter().flat_map(|exits| processes.map(|process| exits.watch(process))).collect();
        self.watches = watched.unwrap_or_else(|error| {
            warn!(resource = setup.name, %error, "HAProxy process exits will be detected with a delay");
            Vec::new()
        });
    }

    /// Describes the death of HAProxy after a wakeup, if it is dying.
    ///
    /// The runtime API is not queried, because the sockets of an exiting process stay open for a
    /// moment. A worker that may have been replaced is handled later, when its pidfd becomes
    /// readable.
    pub(super) fn death(&self, running: &Running) -> Option<Death> {
        self.watches.iter().for_each(ExitWatch::clear);
        death(&running.master, &running.worker, |how| may_be_replaced(running, how))
    }
}

/// Describes the death of HAProxy if one of its processes is exiting.
///
/// If both are exiting, both are named: the master follows its worker within a millisecond, with
/// the worker's signal as its exit code, and would otherwise be blamed. A worker that exits alone
/// is not a death if `replaced` returns true for its exit status.
pub(super) fn death(master: &Process, worker: &Process, replaced: impl FnOnce(ExitReason) -> bool) -> Option<Death> {
    let name = |who, process: &Process, how| format!("{who} (process {}) {how}", process.pid());
    let (status, cause) = match (master.pending_exit(), worker.pending_exit()) {
        (Some(first), Some(second)) => {
            let status = format!("{}, {}", name("worker", worker, second), name("master", master, first));
            (status, Cause::of(first).max(Cause::of(second)))
        }
        (Some(how), None) => (name("master", master, how), Cause::of(how)),
        (None, Some(how)) if !replaced(how) => (name("worker", worker, how), Cause::of(how)),
        (None, _) => return None,
    };
    Some(Death { status: format!("HAProxy {status}"), cause })
}

/// Returns whether an exiting worker may have been told to finish by a reload that Baton has not
/// seen. An idle worker exits before its master has started the next one.
fn may_be_replaced(running: &Running, how: ExitReason) -> bool {
    // A clean exit means that the worker was told to finish. Some releases crash while finishing,
    // so for any other status, inspect the master.
    matches!(how, ExitReason::Code(0) | ExitReason::Unknown) || is_replaced(running)
}

/// Returns whether the master has replaced the worker, or is about to.
pub(super) fn is_replaced(running: &Running) -> bool {
    let Running { master, worker, release, .. } = running;
    // Later releases start the next worker first, and keep the previous one on their command line
    // indefinitely.
    (*release < FIRST_RELEASE_WITH_OVERLAPPING_WORKERS && is_reloading(master, worker.pid()))
        || has_successor(master, worker)
}

/// Returns whether the master has another worker that is not older than this one. Older workers are
/// only finishing their connections, and processes from a `program` section are not workers.
fn has_successor(master: &Process, worker: &Process) -> bool {
    let (Ok(children), Ok(haproxy)) = (master.children(), master.name()) else { return true };
    let others = children.into_iter().filter(|pid| *pid != worker.pid());
    // A process that cannot be opened has exited.
    let mut others = others.filter_map(|pid| Process::open(pid).ok());
    others.any(|other| {
        let is_worker = other.name().is_ok_and(|name| name == haproxy);
        is_worker && other.started() >= worker.started() && other.pending_exit().is_none()
    })
}

#[cfg(test)]
mod tests {
    use std::{
        os::fd::AsFd as _,
        process::{Command, Stdio},
        time::{Duration, Instant},
    };

    use super::*;
    use baton_host::process::wait;

    #[test]
    fn both_processes_are_named_when_the_master_exits_after_its_worker() {
        let ended = |script| {
            let mut child = Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap();
            let process = Process::open(child.id()).unwrap();
            drop(child.stdin.take());
            assert!(wait(&[process.as_fd()], Some(Duration::from_secs(20))).unwrap()[0]);
            (child, process)
        };
        let ((_master, master), (_worker, worker)) = (ended("read x; exit 137"), ended("read x; kill -9 $$"));
        let (first, second) = (worker.pid(), master.pid());
        let expected =
            format!("HAProxy worker (process {first}) killed by signal 9, master (process {second}) exited with 137");
        let found = death(&master, &worker, |_| true).unwrap();
        assert_eq!((found.status, found.cause), (expected, Cause::Crash));
    }

    /// Simulates a master that started another program, such as the Data Plane API, together with
    /// its worker.
    #[test]
    fn another_program_of_the_master_is_no_successor() {
        let of = |script: &str, second: &str| {
            let mut shell = Command::new("bash").args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap();
            let master = Process::open(shell.id()).unwrap();
            let end = Instant::now() + Duration::from_secs(20);
            // The second child has its parent's name until it has called exec.
            let is_there = |pid: &u32| Process::open(*pid).is_ok_and(|p| p.name().is_ok_and(|name| name == second));
            while !master.children().unwrap().get(1).is_some_and(is_there) {
                assert!(Instant::now() < end, "`{second}` did not start");
                std::thread::sleep(Duration::from_millis(5));
            }
            let worker = Process::open(master.children().unwrap()[0]).unwrap();
            let found = has_successor(&master, &worker);
            drop(shell.stdin.take());
            shell.wait().unwrap();
            found
        };
        assert!(!of("exec 3<&0; (read -u 3 x) & sleep 60 & read x; kill $!; wait", "sleep"));
        assert!(of("exec 3<&0; (read -u 3 x) & (read -u 3 x) & read x; wait", "bash"));
    }
}
