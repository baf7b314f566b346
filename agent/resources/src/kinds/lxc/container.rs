//! Tracks a container's init process and its LXC monitor process, and saves both in
//! `RUN_DIR/GROUP@NAME.json` for the next agent.

use std::{
    fs, io,
    sync::{Arc, Mutex},
};

use serde::{Deserialize, Serialize};

use super::config::{self, ContainerId};
use super::tools::{self, ContainerState};
use crate::{
    Operation, ResourceError, ResourceInfo,
    common::save_state,
    isolation::{Isolate, unless_exited},
    process::cgroup::Mounts,
};
use baton_host::{
    lock,
    process::{Identity, Process},
};
use baton_netlink::guest_ports::GuestPorts;

/// A container, shared between the resource, its watch task and blocking threads.
#[derive(Debug)]
pub struct Container {
    pub common: ResourceInfo,
    pub spec: config::Lxc,
    /// The mount points of the cgroup hierarchies.
    pub mounts: Mounts,
    known: Mutex<Option<Arc<RunningContainer>>>,
}

/// A container with an init process, which may have exited since.
#[derive(Debug)]
pub struct RunningContainer {
    pub place: ContainerId,
    /// The init process. The kernel reports its exit only after all other processes of the
    /// container have exited (pid_namespaces(7)).
    pub init: Process,
    /// The LXC monitor process, which cleans up after the container. `None` if it exited before the
    /// agent found the container.
    pub monitor: Option<Process>,
}

impl RunningContainer {
    /// Returns whether the LXC monitor process is alive.
    pub fn is_monitored(&self) -> bool {
        self.monitor.as_ref().is_some_and(|monitor| !monitor.has_exited())
    }
}

/// The result of searching for a container.
#[derive(Debug)]
pub enum ContainerPresence {
    RunningContainer(Arc<RunningContainer>),
    /// A different container, from an earlier configuration, is running.
    Previous(Arc<RunningContainer>),
    /// The container is starting or stopping. Contains LXC's name for the state.
    Transitioning(String),
    Absent,
}

/// The state file for the next agent. It is needed because LXC loses track of a container whose
/// monitor was killed.
#[derive(Serialize, Deserialize)]
struct Record {
    place: ContainerId,
    init: Identity,
    monitor: Identity,
}

impl Container {
    pub fn new(common: ResourceInfo, spec: config::Lxc) -> Self {
        // If no cgroup hierarchy is found, LXC reports the problem at start.
        let mounts = Mounts::find().unwrap_or_default();
        Self { common, spec, mounts, known: Mutex::new(None) }
    }

    /// Returns the last known container, which may have exited.
    pub fn known(&self) -> Option<Arc<RunningContainer>> {
        lock(&self.known).clone()
    }

    /// Finds the container by its known processes, which is cheap while it runs, or otherwise by
    /// querying LXC.
    ///
    /// # Errors
    /// `lxc-info` fails or cannot be parsed, or the state file cannot be written.
    pub fn find(&self) -> io::Result<ContainerPresence> {
        let before = {
            let mut known = lock(&self.known);
            if known.is_none() {
                *known = self.recorded().map(Arc::new);
            }
            known.clone()
        };
        if let Some(running) = before.as_ref().filter(|running| !running.init.has_exited()) {
            let found = if running.place == self.spec.place {
                ContainerPresence::RunningContainer
            } else {
                ContainerPresence::Previous
            };
            return Ok(found(Arc::clone(running)));
        }
        let stopping = || Ok(ContainerPresence::Transitioning("STOPPING".to_owned()));
        match tools::query_state(&self.spec.place)? {
            ContainerState::Running(pid) => match self.adopt(pid) {
                Ok(running) => {
                    let running = Arc::new(running);
                    *lock(&self.known) = Some(Arc::clone(&running));
                    Ok(ContainerPresence::RunningContainer(running))
                }
                // The init process has exited since the query.
                Err(e) if e.kind() == io::ErrorKind::NotFound => stopping(),
                Err(e) => Err(e),
            },
            ContainerState::Transitioning(state) => Ok(ContainerPresence::Transitioning(state)),
            // The monitor may still be running hooks that use resources which are about to be
            // stopped.
            ContainerState::Stopped if before.is_some_and(|running| running.is_monitored()) => stopping(),
            ContainerState::Stopped => Ok(ContainerPresence::Absent),
        }
    }

    fn adopt(&self, pid: u32) -> io::Result<RunningContainer> {
        let init = Process::open(pid)?;
        let monitor = Process::open(init.parent()?)?;
        let place = self.spec.place.clone();
        let record = Record { place: place.clone(), init: init.identity()?, monitor: monitor.identity()? };
        save_state(&self.common.file("json"), &record)?;
        Ok(RunningContainer { place, init, monitor: Some(monitor) })
    }

    /// Returns the container that a previous agent recorded, if it is still running.
    fn recorded(&self) -> Option<RunningContainer> {
        let record: Record = serde_json::from_slice(&fs::read(self.common.file("json")).ok()?).ok()?;
        let init = Process::find(&record.init).ok()?;
        Some(RunningContainer { place: record.place, init, monitor: Process::find(&record.monitor).ok() })
    }

    /// Forgets the container after all of its processes have exited.
    ///
    /// # Errors
    /// The state file cannot be removed.
    pub fn forget(&self) -> io::Result<()> {
        *lock(&self.known) = None;
        match fs::remove_file(self.common.file("json")) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }

    /// Builds the error for a failed operation.
    pub fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.object(), cause, remedy)
    }

    /// Builds the error for an operation that failed with an I/O error.
    pub fn refused(&self, operation: Operation, what: &str, error: &io::Error, remedy: &str) -> ResourceError {
        self.common.io_error(operation, self.object(), what, error, remedy)
    }

    fn object(&self) -> String {
        format!("container {}", self.spec.place.container)
    }
}

impl Isolate for Container {
    fn object(&self) -> String {
        self.object()
    }

    fn interfaces(&self, ends: &mut GuestPorts) -> io::Result<Vec<u32>> {
        // Do not query LXC, because there may be hundreds of containers.
        let running = self.known().or_else(|| self.recorded().map(Arc::new));
        let Some(running) = running.filter(|running| !running.init.has_exited()) else { return Ok(Vec::new()) };
        let found = ends.of_container(running.init.pid());
        unless_exited(found, running.init.has_exited())
    }
}
