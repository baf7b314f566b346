//! Early detection of process exits. A pidfd becomes readable only after the kernel has closed all
//! files of the process, which takes milliseconds for a thousand sockets. The BPF program
//! `process_exit` reports when the exit begins.
//!
//! ```text
//! do_exit ─► process_exit ─► ring buffer EXITS ─► thread "exits" ─► eventfd of each ExitWatch
//! ```
//!
//! A wake-up is only a hint, because the program runs when any thread exits and identifies
//! processes only by PID. The receiver confirms it with [`Process::pending_exit`]. The program is
//! not pinned, and is detached when the [`ExitMonitor`] is dropped.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex},
    thread::JoinHandle,
};

use aya::{
    Ebpf,
    maps::{HashMap, Map, MapData, RingBuf},
    programs::{RawTracePoint, raw_trace_point::RawTracePointLink},
};
use tracing::error;

use crate::{
    bpf::object::{EXITS, PROCESS_EXIT, WATCHED, program_error},
    error::{KernelError, map_error},
};
use baton_host::{
    lock,
    process::{Process, wait},
    realtime,
    wakeup::Wakeup,
};

const TRACEPOINT: &str = "sched_process_exit";

/// Reports when watched processes begin to exit.
#[derive(Debug)]
pub struct ExitMonitor {
    watched: Arc<Mutex<WatchedProcesses>>,
    shutdown: Arc<Wakeup>,
    thread: Option<JoinHandle<()>>,
    /// Keeps the program attached.
    _link: RawTracePointLink,
}

/// A descriptor that becomes readable when any thread of the process begins to exit.
#[derive(Debug)]
pub struct ExitWatch {
    watched: Arc<Mutex<WatchedProcesses>>,
    pid: u32,
    wake: Arc<Wakeup>,
}

#[derive(Debug)]
struct WatchedProcesses {
    map: HashMap<MapData, u32, u8>,
    wakers: BTreeMap<u32, Vec<Arc<Wakeup>>>,
}

impl ExitMonitor {
    /// Attaches the program of a loaded object.
    ///
    /// # Errors
    /// Fails if the kernel refuses the program, or if the agent runs in another PID namespace.
    pub(crate) fn attach(ebpf: &mut Ebpf, realtime: bool) -> Result<Self, KernelError> {
        // The program sees the PIDs of the initial namespace.
        if !crate::host::is_initial_pid_namespace() {
            return Err(KernelError::Exits(io::Error::other("the agent runs in a separate PID namespace")));
        }
        let take = |ebpf: &mut Ebpf, name| ebpf.take_map(name).ok_or(KernelError::Missing(name));
        let map: Map = take(ebpf, WATCHED)?;
        let map = HashMap::try_from(map).map_err(map_error(WATCHED))?;
        let ring = RingBuf::try_from(take(ebpf, EXITS)?).map_err(map_error(EXITS))?;
        let program = ebpf.program_mut(PROCESS_EXIT).ok_or(KernelError::Missing(PROCESS_EXIT))?;
        let program: &mut RawTracePoint = program.try_into().map_err(program_error(PROCESS_EXIT))?;
        baton_host::transient::retry(|| program.load()).map_err(program_error(PROCESS_EXIT))?;
        let link = program.attach(TRACEPOINT).map_err(program_error(PROCESS_EXIT))?;
        let link = program.take_link(link).map_err(program_error(PROCESS_EXIT))?;
        let watched = Arc::new(Mutex::new(WatchedProcesses { map, wakers: BTreeMap::new() }));
        let shutdown = Arc::new(Wakeup::new().map_err(KernelError::Exits)?);
        let reader = RingReader { ring, watched: Arc::clone(&watched), shutdown: Arc::clone(&shutdown) };
        let thread = std::thread::Builder::new().name("exits".into()).spawn(move || {
            if realtime {
                realtime::prioritize(realtime::WORKER_PRIORITY);
            }
            reader.run();
        });
        Ok(Self { watched, shutdown, thread: Some(thread.map_err(KernelError::Exits)?), _link: link })
    }

    /// Watches a process until the watch is dropped. The watch starts out readable, because the
    /// process may already be exiting.
    pub fn watch(&self, process: &Process) -> io::Result<ExitWatch> {
        let (pid, wake) = (process.pid(), Arc::new(Wakeup::new()?));
        let mut watched = lock(&self.watched);
        watched.map.insert(&pid, &0, 0).map_err(io::Error::other)?;
        watched.wakers.entry(pid).or_default().push(Arc::clone(&wake));
        drop(watched);
        wake.send();
        Ok(ExitWatch { watched: Arc::clone(&self.watched), pid, wake })
    }

    /// Returns the PIDs in the program's map.
    pub fn watched_pids(&self) -> Result<Vec<u32>, KernelError> {
        let watched = lock(&self.watched);
        let mut pids = watched.map.keys().collect::<Result<Vec<_>, _>>().map_err(map_error(WATCHED))?;
        pids.sort_unstable();
        Ok(pids)
    }
}

impl Drop for ExitMonitor {
    fn drop(&mut self) {
        self.shutdown.send();
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked, which has already been printed.
            drop(thread.join());
        }
    }
}

impl ExitWatch {
    /// Consumes pending wake-ups, if any.
    pub fn clear(&self) {
        self.wake.take();
    }
}

impl AsFd for ExitWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

impl Drop for ExitWatch {
    fn drop(&mut self) {
        let mut watched = lock(&self.watched);
        let Some(wakers) = watched.wakers.get_mut(&self.pid) else { return };
        wakers.retain(|wake| !Arc::ptr_eq(wake, &self.wake));
        if wakers.is_empty() {
            watched.wakers.remove(&self.pid);
            // A leftover entry only causes a spurious wake-up of the reader thread.
            watched.map.remove(&self.pid).ok();
        }
    }
}

/// The thread that forwards the program's reports to the watches.
struct RingReader {
    ring: RingBuf<MapData>,
    watched: Arc<Mutex<WatchedProcesses>>,
    shutdown: Arc<Wakeup>,
}

impl RingReader {
    fn run(mut self) {
        loop {
            while let Some(record) = self.ring.next() {
                let Ok(pid) = <[u8; 4]>::try_from(&*record).map(u32::from_ne_bytes) else { continue };
                lock(&self.watched).wakers.get(&pid).into_iter().flatten().for_each(|wake| wake.send());
            }
            match wait(&[self.shutdown.as_fd(), self.ring.as_fd()], None) {
                Ok(ready) if ready[0] => return,
                Ok(_) => {}
                Err(error) => {
                    error!(%error, "early detection of process exits failed; falling back to pidfds");
                    return;
                }
            }
        }
    }
}
