//! Processes, held by pidfd: their end is an event and not the result of a poll, and a number that was used again is never
//! taken for the process that had it before.

pub mod account;
mod context;
mod launch;
mod run;
mod setup;
mod supervised;

use std::{
    fmt, fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::OnceLock,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid},
};
use serde::{Deserialize, Serialize};

pub use account::Account;
pub use context::own_service;
pub use launch::{Launch, PATH, launch};
pub use run::{Finished, run, run_with_input, spawn};
pub use setup::CgroupEntry;
pub use supervised::{supervise, supervise_by};
use tokio::io::{Interest, unix::AsyncFd};

/// What tells a process from all others of a machine, over restarts of whoever remembers it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its number.
    pub pid: u32,
    /// When it started: clock ticks since boot (proc_pid_stat(5), field 22).
    pub started: u64,
    /// Which boot (/proc/sys/kernel/random/boot_id).
    pub boot: String,
}

/// A process.
#[derive(Debug)]
pub struct Process {
    pid: u32,
    started: u64,
    fd: OwnedFd,
    /// The kernel reports a child's exit status only once.
    outcome: OnceLock<Ended>,
}

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// By itself, with a code.
    Code(i32),
    /// By a signal.
    Signal(i32),
    /// By a signal that the kernel does not name: the process has another user, and whoever asks may not trace it.
    Killed,
    /// The kernel told another parent: an agent before this one had started it.
    Unknown,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with {code}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::Killed => f.write_str("killed by a signal"),
            Self::Unknown => f.write_str("ended"),
        }
    }
}

/// What /proc says of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stat {
    state: u8,
    parent: u32,
    session: u32,
    /// PF_ flags of linux/sched.h.
    flags: u32,
    started: u64,
    /// Signals that wait for this thread alone.
    pending: u64,
    /// As of wait(2); 0 before the end, and for whoever may not trace it.
    exit_code: u32,
}

/// `PF_EXITING` of linux/sched.h.
const PF_EXITING: u32 = 0x4;
/// `PF_SIGNALED`: killed by a signal, as are the other threads of one that ends by itself.
const PF_SIGNALED: u32 = 0x400;
/// SIGKILL as it stands in a mask of signals.
const SIGKILL_BIT: u64 = 1 << 8;

impl Process {
    /// The living process with a number.
    ///
    /// # Errors
    /// The kernel's; `NotFound` when there is none, or it has ended and nobody has asked for its status yet.
    pub fn open(pid: u32) -> io::Result<Self> {
        let raw = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        let fd = pidfd_open(raw, PidfdFlags::empty()).map_err(|e| match e {
            rustix::io::Errno::SRCH => io::Error::from(io::ErrorKind::NotFound),
            e => e.into(),
        })?;
        // Read after the descriptor was opened: if the process ended in between, the descriptor says so below.
        let stat = stat(pid)?;
        let process = Self { pid, started: stat.started, fd, outcome: OnceLock::new() };
        if process.ended() { Err(io::ErrorKind::NotFound.into()) } else { Ok(process) }
    }

    /// A child that may have ended already; nobody has asked for its status yet, so its number is its own still.
    fn child(pid: u32) -> io::Result<Self> {
        let raw = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        let fd = pidfd_open(raw, PidfdFlags::empty())?;
        let started = read_stat(&fs::read(format!("/proc/{pid}/stat"))?).map_or(0, |s| s.started);
        Ok(Self { pid, started, fd, outcome: OnceLock::new() })
    }

    /// The process that was remembered, if it lives still.
    ///
    /// # Errors
    /// As [`Self::open`]; `NotFound` also when the number belongs to another process now.
    pub fn find(identity: &Identity) -> io::Result<Self> {
        let process = Self::open(identity.pid)?;
        if process.started == identity.started && boot()? == identity.boot {
            Ok(process)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    /// What to remember it by.
    ///
    /// # Errors
    /// When the boot's number cannot be read.
    pub fn identity(&self) -> io::Result<Identity> {
        Ok(Identity { pid: self.pid, started: self.started, boot: boot()? })
    }

    /// Its number.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Whether it has ended.
    pub fn ended(&self) -> bool {
        wait(&[self.as_fd()], Some(Duration::ZERO)).is_ok_and(|ready| ready[0])
    }

    /// When it started: clock ticks since boot.
    pub fn started(&self) -> u64 {
        self.started
    }

    /// Whether its end has begun, although the kernel may be closing its files still ([`Self::ended`] is late by that): how it
    /// ends. Every thread of it must be ending; that one is, is no end of a process.
    pub fn ending(&self) -> Option<Ended> {
        if self.ended() {
            return Some(self.outcome().unwrap_or(Ended::Unknown));
        }
        let folder = format!("/proc/{}/task", self.pid);
        let (mut code, mut signalled) = (0, false);
        for thread in fs::read_dir(folder).ok()?.filter_map(Result::ok) {
            // One that is not there any more has ended since.
            let Ok(text) = fs::read(thread.path().join("stat")) else { continue };
            let stat = read_stat(&text)?;
            let first = thread.file_name().to_str() == Some(self.pid.to_string().as_str());
            let killed = stat.pending & SIGKILL_BIT != 0;
            if (first && stat.started != self.started) || (stat.flags & PF_EXITING == 0 && !killed) {
                return None;
            }
            let seen =
                if killed && stat.exit_code == 0 { Signal::KILL.as_raw().unsigned_abs() } else { stat.exit_code };
            code = if first || code == 0 { seen } else { code };
            signalled |= first && stat.flags & PF_SIGNALED != 0;
        }
        Some(if code == 0 && signalled { Ended::Killed } else { ended(code) })
    }

    /// The numbers of its children, those of its first thread.
    ///
    /// # Errors
    /// When it has ended, or on a kernel without CONFIG_PROC_CHILDREN.
    pub fn children(&self) -> io::Result<Vec<u32>> {
        let text = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.pid))?;
        Ok(text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect())
    }

    /// The name of its program, as far as the kernel keeps it (15 bytes).
    ///
    /// # Errors
    /// When it is gone.
    pub fn name(&self) -> io::Result<String> {
        Ok(fs::read_to_string(format!("/proc/{}/comm", self.pid))?.trim_end().to_owned())
    }

    /// The number of its parent.
    ///
    /// # Errors
    /// When it has ended.
    pub fn parent(&self) -> io::Result<u32> {
        stat(self.pid).map(|s| s.parent)
    }

    /// Sends it a signal (pidfd_send_signal(2)).
    ///
    /// # Errors
    /// The kernel's; when it has ended already, for one.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(pidfd_send_signal(&self.fd, signal)?)
    }

    /// Sees to its end: waits for it, then asks for it (SIGTERM), then forces it (SIGKILL), `limit` each. A child's status is
    /// taken, so that no zombie stays.
    pub fn end(&self, limit: Duration) {
        for signal in [None, Some(Signal::TERM), Some(Signal::KILL)] {
            if let Some(signal) = signal {
                // It may have ended just now.
                drop(self.signal(signal));
            }
            let deadline = Instant::now() + limit;
            while !self.ended() {
                let left = deadline.saturating_duration_since(Instant::now());
                if left.is_zero() || wait(&[self.as_fd()], Some(left)).is_err() {
                    break;
                }
            }
            if self.ended() {
                drop(self.status());
                return;
            }
        }
    }

    /// How it ended, in words; `None` when it has not, or when the kernel tells only its parent.
    pub fn status(&self) -> Option<String> {
        self.outcome().map(|ended| ended.to_string())
    }

    /// How the process exited. Returns `None` if it is still running, or if it is not a child of this process.
    pub fn outcome(&self) -> Option<Ended> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let Ok(Some(status)) = waitid(WaitId::PidFd(self.fd.as_fd()), options) else {
            return self.outcome.get().copied();
        };
        Some(*self.outcome.get_or_init(|| match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => Ended::Code(code),
            (None, Some(signal)) => Ended::Signal(signal),
            (None, None) => Ended::Unknown,
        }))
    }

    /// How the child of another process ended, while its parent has not asked for that. `None` when it has, or when the kernel does
    /// not say: it tells of an exit with 0 and of nothing alike.
    pub fn remains(&self) -> Option<Ended> {
        let stat = read_stat(&fs::read(format!("/proc/{}/stat", self.pid)).ok()?)?;
        (stat.state == b'Z' && stat.started == self.started && stat.exit_code != 0).then(|| ended(stat.exit_code))
    }

    /// Waits for its end without holding up a thread. Needs a tokio runtime with I/O.
    ///
    /// # Errors
    /// The kernel's, when the descriptor cannot be watched.
    pub async fn gone(&self) -> io::Result<()> {
        // A descriptor of its own: one number can be registered once, and others may wait, too.
        let fd = self.fd.try_clone()?;
        // SAFETY: an OwnedFd keeps its descriptor open, and the same one, until it is dropped, and the AsyncFd owns it.
        let fd = unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?;
        drop(fd.readable().await?);
        Ok(())
    }

    /// Sends a signal to the process group that it leads. Only for a child whose status was not asked for yet, or a living
    /// process: until then the group's number is its own.
    ///
    /// # Errors
    /// The kernel's; none when the group is gone.
    pub fn signal_group(&self, signal: Signal) -> io::Result<()> {
        let group = i32::try_from(self.pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        match rustix::process::kill_process_group(group, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

/// What a status as of wait(2) says.
fn ended(status: u32) -> Ended {
    let [signal, code, ..] = status.to_le_bytes();
    if signal & 0x7f == 0 { Ended::Code(code.into()) } else { Ended::Signal((signal & 0x7f).into()) }
}

/// The living processes of a session (setsid(2)) that started no earlier than its leader did. Takes a walk over all of /proc.
///
/// # Errors
/// When /proc cannot be listed.
pub fn session(leader: &Identity) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    if boot()? != leader.boot {
        return Ok(found);
    }
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        // One that ends meanwhile is none.
        let Ok(stat) = stat(pid) else { continue };
        let reused = pid == leader.pid && stat.started != leader.started;
        if stat.session == leader.pid && stat.started >= leader.started && !reused {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Whether a process lives: neither gone nor a zombie.
pub fn lives(pid: u32) -> bool {
    stat(pid).is_ok()
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Waits until one of the descriptors is readable, which a pidfd is when its process has ended; then says which are. Without
/// a limit it waits as long as it takes.
///
/// # Errors
/// The kernel's.
pub fn wait(fds: &[BorrowedFd<'_>], limit: Option<Duration>) -> io::Result<Vec<bool>> {
    let mut polled: Vec<PollFd<'_>> = fds.iter().map(|fd| PollFd::from_borrowed_fd(*fd, PollFlags::IN)).collect();
    let limit = limit
        .map(|l| Timespec { tv_sec: i64::try_from(l.as_secs()).unwrap_or(i64::MAX), tv_nsec: l.subsec_nanos().into() });
    match poll(&mut polled, limit.as_ref()) {
        Ok(_) => Ok(polled.iter().map(|fd| !fd.revents().is_empty()).collect()),
        // Callers wait in a loop.
        Err(rustix::io::Errno::INTR) => Ok(vec![false; fds.len()]),
        Err(e) => Err(e.into()),
    }
}

/// The kernel's name of this boot.
///
/// # Errors
/// The kernel's.
pub fn boot() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

fn stat(pid: u32) -> io::Result<Stat> {
    let text = fs::read(format!("/proc/{pid}/stat"))?;
    let stat = read_stat(&text).ok_or(io::ErrorKind::InvalidData)?;
    // A zombie has ended, although its number is taken still.
    if matches!(stat.state, b'Z' | b'X') { Err(io::ErrorKind::NotFound.into()) } else { Ok(stat) }
}

/// The name in parentheses may hold anything, so fields count from the last one that closes.
fn read_stat(text: &[u8]) -> Option<Stat> {
    let end = text.iter().rposition(|b| *b == b')')?;
    let rest = std::str::from_utf8(text.get(end + 1..)?).ok()?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    // Numbered as in proc_pid_stat(5); the state is the third.
    let field = |number: usize| fields.get(number - 3).copied();
    Some(Stat {
        state: *field(3)?.as_bytes().first()?,
        parent: field(4)?.parse().ok()?,
        session: field(6)?.parse().ok()?,
        flags: field(9)?.parse().ok()?,
        started: field(22)?.parse().ok()?,
        pending: field(31)?.parse().ok()?,
        exit_code: field(52)?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_again_by_its_start_and_not_by_its_number_alone() {
        let me = Process::open(std::process::id()).unwrap();
        let identity = me.identity().unwrap();
        assert_eq!(Process::find(&identity).unwrap().pid(), me.pid());
        let other = Identity { started: identity.started + 1, ..identity.clone() };
        assert_eq!(Process::find(&other).unwrap_err().kind(), io::ErrorKind::NotFound);
        let other = Identity { boot: "another".into(), ..identity };
        assert_eq!(Process::find(&other).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(Process::open(u32::MAX).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn the_end_of_a_child_is_told_until_its_parent_asks() {
        for (script, ended) in
            [("exit 3", Some(Ended::Code(3))), ("kill -9 $$", Some(Ended::Signal(9))), ("exit 0", None)]
        {
            let output = tempfile::tempfile().unwrap();
            let words = ["/bin/sh", "-c", script].map(str::to_owned);
            let child = launch(Launch {
                words: &words,
                environment: &[],
                directory: std::path::Path::new("/"),
                account: None,
                session: false,
                cgroups: &[],
                output,
            });
            let child = child.unwrap();
            assert!(wait(&[child.as_fd()], Some(Duration::from_secs(20))).unwrap()[0]);
            assert_eq!(child.remains(), ended, "{script}");
            child.outcome();
            assert_eq!(child.remains(), None);
        }
    }

    #[test]
    fn names_with_parentheses_do_not_shift_the_fields() {
        let line = b"42 (a) b (c)) S 7 42 41 0 -1 4194308 1 0 0 0 0 0 0 0 20 0 1 0 12345 0 0 18446744073709551615 1 1 0 0 0 256 \
            0 0 0 0 0 0 17 1 0 0 0 0 0 0 0 0 0 0 0 0 9";
        let stat = read_stat(line).unwrap();
        assert_eq!((stat.state, stat.parent, stat.session, stat.started), (b'S', 7, 41, 12_345));
        assert_eq!((stat.flags & PF_EXITING, stat.pending, stat.exit_code), (PF_EXITING, SIGKILL_BIT, 9));
        assert_eq!(read_stat(b"42 (a"), None);
        assert_eq!(read_stat(b"42 (a) S 1 2"), None);
    }
}
