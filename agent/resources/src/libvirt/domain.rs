//! What runs of one guest: its QEMU, remembered for the next agent in `RUN_DIR/GROUP@NAME.json`; a start that is under way, in
//! `RUN_DIR/GROUP@NAME.start`, or a migration that is, in `RUN_DIR/GROUP@NAME.move`; and whether somebody has moved it to another machine,
//! in `RUN_DIR/GROUP@NAME.tenure`.

use std::{
    fs, io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use serde::{Deserialize, Serialize};

use super::virsh;
use crate::{
    Common, Operation, ResourceError,
    common::save_state,
    isolation::{Isolate, of_living},
};
use baton_cluster::ids::Epoch;
use baton_config::kinds::{self, Guest};
use baton_host::process::{Identity, Process, spawn};
use baton_netlink::ends::Ends;

/// Of whoever wants something begun on another thread; gone once it has given up.
pub type Wanted = Weak<()>;

/// A guest, shared with what watches it and with steps on other threads.
#[derive(Debug)]
pub struct Domain {
    /// What the resource knows of itself.
    pub common: Common,
    /// What the configuration says.
    pub spec: kinds::Libvirt,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    running: Option<Arc<Running>>,
    /// The `virsh` whose start is under way.
    start: Option<Arc<Process>>,
    /// The `virsh` that sends it to another machine.
    sending: Option<Arc<Process>>,
    /// The last one in which the guest was started here.
    tenure: Option<Tenure>,
}

/// The time for which this node has the guest's group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tenure {
    epoch: Epoch,
    /// Somebody has moved the guest to another machine by hand.
    left: bool,
}

/// A guest that runs, or has run.
#[derive(Debug)]
pub struct Running {
    /// Which one.
    pub guest: Guest,
    /// Its QEMU.
    pub qemu: Process,
    /// Whether it was found by its command line alone. One that stands still then has come from another machine, and may only go on
    /// there by now.
    pub stray: bool,
}

/// What was found.
#[derive(Debug)]
pub enum Found {
    /// It runs.
    Running(Arc<Running>),
    /// Another one runs, which the configuration named before.
    Former(Arc<Running>),
    /// libvirt has been told to start it, and has not answered yet.
    Starting(Arc<Process>),
    /// Nothing.
    Nothing,
}

#[derive(Serialize, Deserialize)]
struct Record {
    guest: Guest,
    qemu: Identity,
}

impl Domain {
    /// Nothing is looked at yet.
    pub fn new(common: Common, spec: kinds::Libvirt) -> Self {
        Self { common, spec, known: Mutex::default() }
    }

    /// What ran last.
    pub fn known(&self) -> Option<Arc<Running>> {
        self.lock().running.clone()
    }

    /// Looks for it by its processes. libvirt is not asked: it may hang, or have forgotten a guest that runs.
    ///
    /// # Errors
    /// The kernel's.
    pub fn find(&self) -> io::Result<Found> {
        let mut known = self.lock();
        if known.start.is_none() {
            known.start = remembered(&self.common.file("start")).and_then(|i| Process::find(&i).ok()).map(Arc::new);
        }
        match &known.start {
            Some(start) if !start.ended() => return Ok(Found::Starting(Arc::clone(start))),
            Some(start) => {
                // A child's status is taken, so that no zombie stays.
                start.outcome();
                known.start = None;
                remove(&self.common.file("start"))?;
            }
            None => {}
        }
        if let Some(running) = self.living(&mut known) {
            let found = if running.guest == self.spec.guest { Found::Running } else { Found::Former };
            return Ok(found(running));
        }
        let Some(qemu) = qemu_of(&self.spec.guest.domain)? else { return Ok(Found::Nothing) };
        let running = Arc::new(Running { guest: self.spec.guest.clone(), qemu, stray: true });
        known.running = Some(Arc::clone(&running));
        Ok(Found::Running(running))
    }

    /// What this agent or one before it knew, if it runs still.
    fn living(&self, known: &mut Known) -> Option<Arc<Running>> {
        if known.running.is_none() {
            known.running = self.recorded().map(Arc::new);
        }
        known.running.as_ref().filter(|running| !running.qemu.ended()).cloned()
    }

    /// What runs, also if libvirt is just starting it. Cheaper than [`Self::find`]: a guest that nobody here knows of is not looked for.
    fn alive(&self) -> io::Result<Option<Arc<Running>>> {
        let mut known = self.lock();
        if let Some(running) = self.living(&mut known) {
            return Ok(Some(running));
        }
        let started = if known.start.is_some() { qemu_of(&self.spec.guest.domain)? } else { None };
        Ok(started.map(|qemu| Arc::new(Running { guest: self.spec.guest.clone(), qemu, stray: true })))
    }

    /// It is this node's from now on, and the next agent's.
    ///
    /// # Errors
    /// The kernel's.
    pub fn adopt(&self, running: &Running) -> io::Result<()> {
        if !running.stray {
            return Ok(());
        }
        let identity = running.qemu.identity()?;
        let qemu = Process::find(&identity)?;
        let record = Record { guest: running.guest.clone(), qemu: identity };
        save_state(&self.common.file("json"), &record)?;
        self.lock().running = Some(Arc::new(Running { guest: record.guest, qemu, stray: false }));
        Ok(())
    }

    /// Has libvirt start it. The `virsh` that waits for the answer is not killed when it takes long: libvirt would go on, and start
    /// the guest after somebody was told that nothing of it runs.
    ///
    /// # Errors
    /// The kernel's; `Interrupted` when whoever wants it has given up meanwhile.
    pub fn begin(&self, wanted: &Wanted) -> io::Result<Arc<Process>> {
        let mut known = self.lock();
        let start = self.call(&virsh::start(&self.spec), "start", wanted)?;
        known.start = Some(Arc::clone(&start));
        Ok(start)
    }

    /// Has libvirt send it to another machine, by these words.
    ///
    /// # Errors
    /// As [`Self::begin`].
    pub fn send(&self, words: &[String], wanted: &Wanted) -> io::Result<Arc<Process>> {
        let mut known = self.lock();
        let sending = self.call(words, "move", wanted)?;
        known.sending = Some(Arc::clone(&sending));
        Ok(sending)
    }

    /// The `virsh` that sends it to another machine, or has done so; also that of an agent before this one, if it lives still.
    pub fn sending(&self) -> Option<Arc<Process>> {
        let mut known = self.lock();
        if known.sending.is_none() {
            known.sending = remembered(&self.common.file("move")).and_then(|i| Process::find(&i).ok()).map(Arc::new);
        }
        known.sending.clone()
    }

    /// That is over.
    ///
    /// # Errors
    /// The kernel's.
    pub fn sent(&self) -> io::Result<()> {
        self.lock().sending = None;
        remove(&self.common.file("move"))
    }

    /// Starts a `virsh` that goes on without the agent, and is remembered for the next one. Called with the lock held: who looks for what
    /// runs finds it, or it does not begin any more.
    fn call(&self, words: &[String], file: &str, wanted: &Wanted) -> io::Result<Arc<Process>> {
        if wanted.strong_count() == 0 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let process = spawn(Path::new(program), arguments, &self.common.file("log"))?;
        // One that has ended already need not be remembered.
        if let Ok(identity) = process.identity() {
            save_state(&self.common.file(file), &identity)?;
        }
        Ok(Arc::new(process))
    }

    /// The guest that an agent before this one knew, if it runs still.
    fn recorded(&self) -> Option<Running> {
        let record: Record = serde_json::from_slice(&fs::read(self.common.file("json")).ok()?).ok()?;
        Some(Running { qemu: Process::find(&record.qemu).ok()?, guest: record.guest, stray: false })
    }

    /// Nothing of it runs any more.
    ///
    /// # Errors
    /// The kernel's.
    pub fn forget(&self) -> io::Result<()> {
        self.lock().running = None;
        remove(&self.common.file("json"))
    }

    /// This node has the group in this epoch. Says whether somebody has moved the guest to another machine since then.
    ///
    /// # Errors
    /// The kernel's.
    pub fn has_left(&self, epoch: Epoch) -> io::Result<bool> {
        let mut known = self.lock();
        if let Some(tenure) = self.tenure(&mut known).filter(|tenure| tenure.epoch == epoch) {
            return Ok(tenure.left);
        }
        self.remember(&mut known, Tenure { epoch, left: false })?;
        Ok(false)
    }

    /// Somebody has moved it to another machine.
    ///
    /// # Errors
    /// The kernel's.
    pub fn left(&self) -> io::Result<()> {
        let mut known = self.lock();
        // Otherwise nobody here has started it.
        let Some(tenure) = self.tenure(&mut known) else { return Ok(()) };
        self.remember(&mut known, Tenure { left: true, ..tenure })
    }

    /// It was seen to run here. If somebody had moved it away, it has come back.
    ///
    /// # Errors
    /// The kernel's.
    pub fn is_back(&self, running: &Running) -> io::Result<()> {
        let mut known = self.lock();
        // One that has ended since may be the one that has left.
        let Some(tenure) = self.tenure(&mut known).filter(|t| t.left && !running.qemu.ended()) else { return Ok(()) };
        self.remember(&mut known, Tenure { left: false, ..tenure })
    }

    /// Also that of an agent before this one.
    fn tenure(&self, known: &mut Known) -> Option<Tenure> {
        if known.tenure.is_none() {
            known.tenure =
                fs::read(self.common.file("tenure")).ok().and_then(|text| serde_json::from_slice(&text).ok());
        }
        known.tenure
    }

    fn remember(&self, known: &mut Known, tenure: Tenure) -> io::Result<()> {
        known.tenure = Some(tenure);
        save_state(&self.common.file("tenure"), &tenure)
    }

    /// An operation on it failed.
    pub fn failed(&self, operation: Operation, cause: impl Into<String>, remedy: impl Into<String>) -> ResourceError {
        self.common.failed(operation, self.object(), cause, remedy)
    }

    /// An operation on it failed by an answer of the kernel.
    pub fn refused(&self, operation: Operation, what: &str, error: &io::Error, remedy: &str) -> ResourceError {
        self.common.refused(operation, self.object(), what, error, remedy)
    }

    /// `virsh` could not be run.
    pub fn unable(&self, operation: Operation, error: &io::Error) -> ResourceError {
        self.refused(operation, "cannot run virsh", error, "check /usr/bin/virsh")
    }

    fn object(&self) -> String {
        format!("guest {}", self.spec.guest.domain)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Isolate for Domain {
    fn object(&self) -> String {
        self.object()
    }

    fn devices(&self, ends: &mut Ends) -> io::Result<Vec<u32>> {
        let Some(running) = self.alive()? else { return Ok(Vec::new()) };
        let found = ends.of_qemu(running.qemu.pid());
        of_living(found, running.qemu.ended())
    }
}

fn remembered(file: &Path) -> Option<Identity> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// The QEMU that libvirt started for a guest of this machine, by its command line: `-name guest=web1,debug-threads=on`.
fn qemu_of(domain: &str) -> io::Result<Option<Process>> {
    // Containers have guests of their own, which can be seen from here.
    let space = fs::read_link("/proc/self/ns/pid")?;
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        let folder = Path::new("/proc").join(pid.to_string());
        // One that ends meanwhile is none.
        let Ok(line) = fs::read(folder.join("cmdline")) else { continue };
        if !names(&line, domain) || !fs::read_link(folder.join("ns/pid")).is_ok_and(|its| its == space) {
            continue;
        }
        match Process::open(pid) {
            Ok(qemu) => return Ok(Some(qemu)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(None)
}

fn names(line: &[u8], domain: &str) -> bool {
    let mut words = line.split(|byte| *byte == 0);
    let guest = words.find(|word| *word == b"-name").and_then(|_| words.next()?.strip_prefix(b"guest="));
    guest.is_some_and(|rest| rest.split(|byte| *byte == b',').next() == Some(domain.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::names;

    #[test]
    fn a_guest_is_known_by_its_whole_name() {
        let line = b"/usr/bin/qemu-system-x86_64\0-name\0guest=web1,debug-threads=on\0-S\0";
        assert!(names(line, "web1"));
        assert!(!names(line, "web") && !names(line, "web11") && !names(b"vi\0web1\0", "web1") && !names(b"", "web1"));
    }
}
