//! What is known of one container: its first process and LXC's monitor of it, remembered for the next agent in
//! `RUN_DIR/GROUP@NAME.json`.

use std::{
    fs, io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use serde::{Deserialize, Serialize};

use super::tools::{self, ContainerState};
use crate::{
    Common, Operation, ResourceError,
    common::save_state,
    isolation::{Isolate, of_living},
    process::cgroup::Mounts,
};
use baton_config::kinds::{self, Place};
use baton_host::process::{Identity, Process};
use baton_netlink::ends::Ends;

/// A container, shared with what watches it and with steps on other threads.
#[derive(Debug)]
pub struct Container {
    /// What the resource knows of itself.
    pub common: Common,
    /// What the configuration says.
    pub spec: kinds::Lxc,
    /// Where control groups are.
    pub mounts: Mounts,
    known: Mutex<Option<Arc<Running>>>,
}

/// A container that runs, or has run.
#[derive(Debug)]
pub struct Running {
    /// Which one.
    pub place: Place,
    /// Its first process. The kernel tells of its end once all others of the container have ended (pid_namespaces(7)).
    pub init: Process,
    /// LXC's process that clears up after it; none when that had ended before the agent knew of it.
    pub monitor: Option<Process>,
}

impl Running {
    /// Whether LXC's monitor of it lives.
    pub fn is_monitored(&self) -> bool {
        self.monitor.as_ref().is_some_and(|monitor| !monitor.ended())
    }
}

/// What was found.
#[derive(Debug)]
pub enum Found {
    /// It runs.
    Running(Arc<Running>),
    /// Another one runs, which the configuration named before.
    Former(Arc<Running>),
    /// It starts or ends; LXC's word for it.
    Between(String),
    /// Nothing.
    Nothing,
}

/// What the next agent needs to find it: LXC does not know a container any more whose monitor was killed.
#[derive(Serialize, Deserialize)]
struct Record {
    place: Place,
    init: Identity,
    monitor: Identity,
}

impl Container {
    /// Nothing is looked at yet.
    pub fn new(common: Common, spec: kinds::Lxc) -> Self {
        // Without it there are no control groups, which LXC will say.
        let mounts = Mounts::find().unwrap_or_default();
        Self { common, spec, mounts, known: Mutex::new(None) }
    }

    /// What ran last.
    pub fn known(&self) -> Option<Arc<Running>> {
        self.lock().clone()
    }

    /// Looks for it: by its processes, which costs nothing while it runs; else LXC is asked.
    ///
    /// # Errors
    /// The kernel's, or words of LXC that nobody understands.
    pub fn find(&self) -> io::Result<Found> {
        let before = {
            let mut known = self.lock();
            if known.is_none() {
                *known = self.remembered().map(Arc::new);
            }
            known.clone()
        };
        if let Some(running) = before.as_ref().filter(|running| !running.init.ended()) {
            let found = if running.place == self.spec.place { Found::Running } else { Found::Former };
            return Ok(found(Arc::clone(running)));
        }
        let stopping = || Ok(Found::Between("STOPPING".to_owned()));
        match tools::ask(&self.spec.place)? {
            ContainerState::Running(pid) => match self.meet(pid) {
                Ok(running) => {
                    let running = Arc::new(running);
                    *self.lock() = Some(Arc::clone(&running));
                    Ok(Found::Running(running))
                }
                // It has ended since.
                Err(e) if e.kind() == io::ErrorKind::NotFound => stopping(),
                Err(e) => Err(e),
            },
            ContainerState::Between(state) => Ok(Found::Between(state)),
            // Its hooks may run still, on what other resources are about to take away.
            ContainerState::Stopped if before.is_some_and(|running| running.is_monitored()) => stopping(),
            ContainerState::Stopped => Ok(Found::Nothing),
        }
    }

    fn meet(&self, pid: u32) -> io::Result<Running> {
        let init = Process::open(pid)?;
        let monitor = Process::open(init.parent()?)?;
        let place = self.spec.place.clone();
        let record = Record { place: place.clone(), init: init.identity()?, monitor: monitor.identity()? };
        save_state(&self.common.file("json"), &record)?;
        Ok(Running { place, init, monitor: Some(monitor) })
    }

    /// The container that an agent before this one knew, if it runs still.
    fn remembered(&self) -> Option<Running> {
        let record: Record = serde_json::from_slice(&fs::read(self.common.file("json")).ok()?).ok()?;
        let init = Process::find(&record.init).ok()?;
        Some(Running { place: record.place, init, monitor: Process::find(&record.monitor).ok() })
    }

    /// It has ended as a whole.
    ///
    /// # Errors
    /// The kernel's.
    pub fn forget(&self) -> io::Result<()> {
        *self.lock() = None;
        match fs::remove_file(self.common.file("json")) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    /// An operation on it failed.
    pub fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.object(), cause, remedy)
    }

    /// An operation on it failed by an answer of the kernel.
    pub fn refused(&self, operation: Operation, what: &str, error: &io::Error, remedy: &str) -> ResourceError {
        self.common.refused(operation, self.object(), what, error, remedy)
    }

    fn object(&self) -> String {
        format!("container {}", self.spec.place.container)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Arc<Running>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Isolate for Container {
    fn object(&self) -> String {
        self.object()
    }

    fn devices(&self, ends: &mut Ends) -> io::Result<Vec<u32>> {
        // LXC is not asked: there may be hundreds.
        let running = self.known().or_else(|| self.remembered().map(Arc::new));
        let Some(running) = running.filter(|running| !running.init.ended()) else { return Ok(Vec::new()) };
        let found = ends.of_container(running.init.pid());
        of_living(found, running.init.ended())
    }
}
