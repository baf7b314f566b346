//! How a HAProxy dies: noticed as it begins ([`Exits`]), and told from a worker that ends because a reload has replaced it.

use std::{io, sync::Arc};

use tracing::warn;

use super::{Setup, launch::Running, reload::reloads};
use baton_host::process::{Ended, Process};
use baton_kernel::{Exits, Watch};

/// From this release on a master tells a worker to finish once the next one serves.
const STARTS_NEXT_FIRST: (u32, u32) = (3, 1);

/// Early notice of the ends of a HAProxy's master and worker.
#[derive(Default)]
pub(super) struct Early {
    /// Whom the watches are about.
    of: Option<Arc<Running>>,
    pub(super) watches: Vec<Watch>,
}

impl Early {
    /// Watches these processes, if there is somebody who can.
    pub(super) fn follow(&mut self, setup: &Setup, exits: Option<&Exits>, running: &Arc<Running>) {
        if self.of.as_ref().is_some_and(|of| Arc::ptr_eq(of, running)) {
            return;
        }
        self.of = Some(Arc::clone(running));
        let processes = [&running.master, &running.worker];
        let watched: io::Result<_> =
            exits.into_iter().flat_map(|exits| processes.map(|process| exits.watch(process))).collect();
        self.watches = watched.unwrap_or_else(|error| {
            warn!(resource = setup.name, %error, "HAProxy process exits will be detected with a delay");
            Vec::new()
        });
    }

    /// After a wake: how HAProxy dies, if it does. The sockets of a process that ends are open for a moment still, so nobody is
    /// asked; of a worker that may have been told to finish, its descriptor tells later, and then somebody is.
    pub(super) fn death(&self, running: &Running) -> Option<String> {
        self.watches.iter().for_each(Watch::clear);
        death(&running.master, &running.worker, |how| may_be_replaced(running, how))
    }
}

/// How a HAProxy dies, if one of its processes does. Both are named where both die: a master follows its worker within a
/// millisecond, with that one's signal for its exit code, and would be blamed for it. A worker that ends alone is no death where it was
/// replaced, which is told by how it ends, among other things.
pub(super) fn death(master: &Process, worker: &Process, replaced: impl FnOnce(Ended) -> bool) -> Option<String> {
    let name = |who, process: &Process, how| format!("{who} (process {}) {how}", process.pid());
    match (master.ending(), worker.ending()) {
        (Some(first), Some(second)) => {
            Some(format!("HAProxy {}, {}", name("worker", worker, second), name("master", master, first)))
        }
        (Some(how), None) => Some(format!("HAProxy {}", name("master", master, how))),
        (None, Some(how)) => (!replaced(how)).then(|| format!("HAProxy {}", name("worker", worker, how))),
        (None, None) => None,
    }
}

/// Whether a worker that ends may have been told to finish, by a reload that nobody here has seen. One that has nothing to finish is gone
/// before its master has started the next one.
fn may_be_replaced(running: &Running, how: Ended) -> bool {
    // Nobody ends in order who was not told to. Some releases crash as they end. One that has ended by now needs no guess.
    matches!(how, Ended::Code(0) | Ended::Unknown) || is_replaced(running)
}

/// Whether a master has replaced a worker, or is about to.
pub(super) fn is_replaced(running: &Running) -> bool {
    let Running { master, worker, release, .. } = running;
    // Later releases start the next worker first, and name the one before it for ever.
    (*release < STARTS_NEXT_FIRST && reloads(master, worker.pid())) || has_successor(master, worker)
}

/// Whether a master has another worker that is not older than this one: those that are older finish what they have. Other programs that
/// it starts (a section `program` of its configuration) are no workers.
fn has_successor(master: &Process, worker: &Process) -> bool {
    let (Ok(children), Ok(haproxy)) = (master.children(), master.name()) else { return true };
    let others = children.into_iter().filter(|pid| *pid != worker.pid());
    // One that cannot be opened has ended.
    let mut others = others.filter_map(|pid| Process::open(pid).ok());
    others.any(|other| {
        let is_worker = other.name().is_ok_and(|name| name == haproxy);
        is_worker && other.started() >= worker.started() && other.ending().is_none()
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
    fn a_master_that_followed_its_worker_is_not_blamed_alone() {
        let ended = |script| {
            let mut child = Command::new("sh").args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap();
            let process = Process::open(child.id()).unwrap();
            drop(child.stdin.take());
            assert!(wait(&[process.as_fd()], Some(Duration::from_secs(20))).unwrap()[0]);
            (child, process)
        };
        let ((_master, master), (_worker, worker)) = (ended("read x; exit 137"), ended("read x; kill -9 $$"));
        let (first, second) = (worker.pid(), master.pid());
        let said =
            format!("HAProxy worker (process {first}) killed by signal 9, master (process {second}) exited with 137");
        assert_eq!(death(&master, &worker, |_| true), Some(said));
    }

    /// A master that has the Data Plane API beside its worker, say, started in the same moment.
    #[test]
    fn another_program_of_the_master_is_no_successor() {
        let of = |script: &str, second: &str| {
            let mut shell = Command::new("bash").args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap();
            let master = Process::open(shell.id()).unwrap();
            let end = Instant::now() + Duration::from_secs(20);
            // The second is a copy of its master until its program has taken the place.
            let is_there = |pid: &u32| Process::open(*pid).is_ok_and(|p| p.name().is_ok_and(|name| name == second));
            while !master.children().unwrap().get(1).is_some_and(is_there) {
                assert!(Instant::now() < end, "there is no `{second}`");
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
