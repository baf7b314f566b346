//! Process handles based on pidfds. An exit is delivered as an event, without polling, and a reused
//! PID is never mistaken for the original process. A kernel without pidfds gets a substitute.

pub mod account;
mod activity;
mod context;
mod exit_pipe;
mod fork;
mod inherited;
mod launch;
mod run;
mod stat;
mod supervised;

use std::{
    fmt, fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::OnceLock,
    time::{Duration, Instant},
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid},
};
use serde::{Deserialize, Serialize};

pub use account::Account;
pub use activity::Activity;
pub use context::own_service;
pub use exit_pipe::try_pidfd;
pub use fork::CgroupEntry;
pub use inherited::Inherited;
pub use launch::{Launch, PATH, launch};
pub use run::{CommandOutput, run, run_with_environment, run_with_input, spawn};
pub(crate) use stat::Stat;
pub use stat::terminal_of;
pub use supervised::{set_supervisor_command, supervise};

/// Identifies a process on a machine, even across restarts of the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub pid: u32,
    /// The start time in clock ticks since boot (proc_pid_stat(5), field 22).
    pub started: u64,
    /// The boot ID (/proc/sys/kernel/random/boot_id).
    pub boot: String,
}

/// A handle to a process.
#[derive(Debug)]
pub struct Process {
    pid: u32,
    started: u64,
    /// Becomes readable when the process exits.
    fd: OwnedFd,
    is_pidfd: bool,
    /// The kernel reports a child's exit status only once.
    exit_status: OnceLock<ExitReason>,
}

/// How a process terminated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The process exited with this code.
    Code(i32),
    /// The process was killed by this signal.
    Signal(i32),
    /// The process was killed by a signal that the kernel does not reveal, because it runs as
    /// another user and the caller may not trace it.
    Killed,
    /// The status went to another parent, because an earlier agent started the process.
    Unknown,
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(f, "exited with {code}"),
            Self::Signal(signal) => write!(f, "killed by signal {signal}"),
            Self::Killed => f.write_str("killed by a signal"),
            Self::Unknown => f.write_str("ended"),
        }
    }
}

/// From linux/sched.h.
const PF_EXITING: u32 = 0x4;
/// The thread was killed by a signal. This also applies to the other threads of a process that
/// exits normally.
const PF_SIGNALED: u32 = 0x400;
/// The bit of SIGKILL in a signal mask.
const SIGKILL_BIT: u64 = 1 << 8;

impl Process {
    /// Opens a running process.
    ///
    /// # Errors
    /// Returns `NotFound` if the process does not exist or is a zombie.
    pub fn open(pid: u32) -> io::Result<Self> {
        let process = Self::watch(pid, Stat::of_running, exit_pipe::of_any_process)?;
        if process.has_exited() { Err(io::ErrorKind::NotFound.into()) } else { Ok(process) }
    }

    /// Opens a child that may have exited. The child has not been reaped, so its PID is still
    /// valid.
    fn child(pid: u32) -> io::Result<Self> {
        Self::watch(pid, Stat::of, exit_pipe::of_child)
    }

    fn watch(
        pid: u32,
        describe: fn(u32) -> io::Result<Stat>,
        substitute: fn(u32, u64) -> io::Result<OwnedFd>,
    ) -> io::Result<Self> {
        let pidfd = match pidfd_open(to_pid(pid)?, PidfdFlags::empty()) {
            Ok(fd) => Some(fd),
            // A seccomp filter may answer either.
            Err(Errno::NOSYS | Errno::PERM) => None,
            Err(Errno::SRCH) => return Err(io::ErrorKind::NotFound.into()),
            Err(error) => return Err(error.into()),
        };
        // The start time is read after opening the pidfd, which shows an exit in between.
        let started = describe(pid)?.started;
        let is_pidfd = pidfd.is_some();
        let fd = pidfd.map_or_else(|| substitute(pid, started), Ok)?;
        Ok(Self { pid, started, fd, is_pidfd, exit_status: OnceLock::new() })
    }

    /// Opens a previously identified process.
    ///
    /// # Errors
    /// Returns `NotFound` if the process has exited, even if its PID has been reused.
    pub fn find(identity: &Identity) -> io::Result<Self> {
        let process = Self::open(identity.pid)?;
        if process.started == identity.started && boot()? == identity.boot {
            Ok(process)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    /// Returns the identity that [`Self::find`] takes.
    pub fn identity(&self) -> io::Result<Identity> {
        Ok(Identity { pid: self.pid, started: self.started, boot: boot()? })
    }

    pub fn pid(&self) -> u32 {
        self.pid
    }

    pub fn has_exited(&self) -> bool {
        wait(&[self.as_fd()], Some(Duration::ZERO)).is_ok_and(|ready| ready[0])
    }

    /// Returns the start time in clock ticks since boot.
    pub fn started(&self) -> u64 {
        self.started
    }

    /// Returns the exit reason as soon as all threads of the process have begun to exit.
    /// [`Self::has_exited`] becomes true only later, when the kernel has closed all files of the
    /// process.
    pub fn pending_exit(&self) -> Option<ExitReason> {
        if self.has_exited() {
            return Some(self.exit_status().unwrap_or(ExitReason::Unknown));
        }
        let dir = format!("/proc/{}/task", self.pid);
        let (mut code, mut signalled) = (0, false);
        for thread in fs::read_dir(dir).ok()?.filter_map(Result::ok) {
            // A thread that has disappeared has exited.
            let Ok(text) = fs::read(thread.path().join("stat")) else { continue };
            let stat = Stat::parse(&text)?;
            let is_main_thread = thread.file_name().to_str() == Some(self.pid.to_string().as_str());
            let killed = stat.pending & SIGKILL_BIT != 0;
            if (is_main_thread && stat.started != self.started) || (stat.flags & PF_EXITING == 0 && !killed) {
                return None;
            }
            let thread_code =
                if killed && stat.exit_code == 0 { Signal::KILL.as_raw().unsigned_abs() } else { stat.exit_code };
            code = if is_main_thread || code == 0 { thread_code } else { code };
            signalled |= is_main_thread && stat.flags & PF_SIGNALED != 0;
        }
        Some(if code == 0 && signalled { ExitReason::Killed } else { ended(code) })
    }

    /// Returns the PIDs of the main thread's children.
    ///
    /// # Errors
    /// Fails if the process has exited, or if the kernel lacks CONFIG_PROC_CHILDREN.
    pub fn children(&self) -> io::Result<Vec<u32>> {
        children_of(self.pid)
    }

    /// Returns the command name, which the kernel truncates to 15 bytes.
    pub fn name(&self) -> io::Result<String> {
        Ok(fs::read_to_string(format!("/proc/{}/comm", self.pid))?.trim_end().to_owned())
    }

    /// Returns whether the process has mapped an executable or library that has since been replaced.
    pub fn uses_deleted_code(&self) -> bool {
        let maps = fs::read_to_string(format!("/proc/{}/maps", self.pid())).unwrap_or_default();
        let is_code = |line: &str| line.split(' ').nth(1).is_some_and(|permissions| permissions == "r-xp");
        maps.lines().any(|line| line.ends_with(" (deleted)") && is_code(line) && !line.contains("/memfd:"))
    }

    /// Returns the parent's PID.
    pub fn parent(&self) -> io::Result<u32> {
        Stat::of_running(self.pid).map(|s| s.parent)
    }

    /// Sends a signal. Fails if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.is_pidfd {
            return Ok(pidfd_send_signal(&self.fd, signal)?);
        }
        Ok(rustix::process::kill_process(exit_pipe::unless_reused(self.pid, self.started)?, signal)?)
    }

    /// Waits for the process to exit, then sends SIGTERM, then SIGKILL, waiting up to `timeout` at
    /// each step. A child is reaped.
    pub fn terminate(&self, timeout: Duration) {
        for signal in [None, Some(Signal::TERM), Some(Signal::KILL)] {
            if let Some(signal) = signal {
                // The process may have just exited.
                drop(self.signal(signal));
            }
            let deadline = Instant::now() + timeout;
            while !self.has_exited() {
                let remaining = deadline.saturating_duration_since(Instant::now());
                if remaining.is_zero() || wait(&[self.as_fd()], Some(remaining)).is_err() {
                    break;
                }
            }
            if self.has_exited() {
                drop(self.describe_exit());
                return;
            }
        }
    }

    /// Returns [`Self::exit_status`] as text.
    pub fn describe_exit(&self) -> Option<String> {
        self.exit_status().map(|ended| ended.to_string())
    }

    /// How the process exited. Returns `None` if it is still running, or if it is not a child of
    /// this process.
    pub fn exit_status(&self) -> Option<ExitReason> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let child = if self.is_pidfd {
            Ok(WaitId::PidFd(self.fd.as_fd()))
        } else {
            exit_pipe::unless_reused(self.pid, self.started).map(WaitId::Pid)
        };
        let Ok(Some(status)) = child.and_then(|child| waitid(child, options)) else {
            return self.exit_status.get().copied();
        };
        Some(*self.exit_status.get_or_init(|| match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => ExitReason::Code(code),
            (None, Some(signal)) => ExitReason::Signal(signal),
            (None, None) => ExitReason::Unknown,
        }))
    }

    /// Returns the exit reason of another process's child while it is a zombie. Returns `None`
    /// after it has been reaped, and for exit code 0, which /proc does not distinguish from an
    /// unknown status.
    pub fn zombie_status(&self) -> Option<ExitReason> {
        let stat = Stat::of(self.pid).ok()?;
        (stat.state == b'Z' && stat.started == self.started && stat.exit_code != 0).then(|| ended(stat.exit_code))
    }

    /// Waits asynchronously until the process exits. Requires a tokio runtime with I/O enabled.
    pub async fn exited(&self) -> io::Result<()> {
        // A descriptor can be registered only once, and other tasks may be waiting too.
        let fd = crate::descriptors::readable(self.fd.try_clone()?)?;
        drop(fd.readable().await?);
        Ok(())
    }

    /// Sends a signal to the process group that this process leads. A group that no longer exists
    /// is not an error.
    ///
    /// Call this only for a running process or an unreaped child. Otherwise, the group ID may have
    /// been reused.
    pub fn signal_group(&self, signal: Signal) -> io::Result<()> {
        match rustix::process::kill_process_group(to_pid(self.pid)?, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

fn children_of(pid: u32) -> io::Result<Vec<u32>> {
    let text = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
    Ok(text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect())
}

fn to_pid(pid: u32) -> io::Result<Pid> {
    Ok(i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?)
}

/// Decodes a wait(2) status.
fn ended(status: u32) -> ExitReason {
    let [signal, code, ..] = status.to_le_bytes();
    if signal & 0x7f == 0 { ExitReason::Code(code.into()) } else { ExitReason::Signal((signal & 0x7f).into()) }
}

/// Returns the running processes of a session that started no earlier than its leader. This scans
/// all of /proc.
pub fn session(leader: &Identity) -> io::Result<Vec<u32>> {
    let mut found = Vec::new();
    if boot()? != leader.boot {
        return Ok(found);
    }
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else { continue };
        // Skip processes that exit during the scan.
        let Ok(stat) = Stat::of_running(pid) else { continue };
        let reused = pid == leader.pid && stat.started != leader.started;
        if stat.session == leader.pid && stat.started >= leader.started && !reused {
            found.push(pid);
        }
    }
    Ok(found)
}

/// Returns whether a process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    Stat::of_running(pid).is_ok()
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Waits until a descriptor is readable or the timeout expires, and returns which descriptors are
/// readable. A pidfd becomes readable when its process exits.
pub fn wait(fds: &[BorrowedFd<'_>], timeout: Option<Duration>) -> io::Result<Vec<bool>> {
    let mut polled: Vec<PollFd<'_>> = fds.iter().map(|fd| PollFd::from_borrowed_fd(*fd, PollFlags::IN)).collect();
    let timeout = timeout
        .map(|l| Timespec { tv_sec: i64::try_from(l.as_secs()).unwrap_or(i64::MAX), tv_nsec: l.subsec_nanos().into() });
    match poll(&mut polled, timeout.as_ref()) {
        Ok(_) => Ok(polled.iter().map(|fd| !fd.revents().is_empty()).collect()),
        // Callers wait in a loop.
        Err(Errno::INTR) => Ok(vec![false; fds.len()]),
        Err(e) => Err(e.into()),
    }
}

/// Returns the kernel's boot ID.
pub fn boot() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_requires_matching_pid_start_time_and_boot_id() {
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
    fn zombie_status_is_available_until_the_child_is_reaped() {
        for (script, ended) in
            [("exit 3", Some(ExitReason::Code(3))), ("kill -9 $$", Some(ExitReason::Signal(9))), ("exit 0", None)]
        {
            let output = tempfile::tempfile().unwrap();
            let words = ["/bin/sh", "-c", script].map(str::to_owned);
            let child = launch(Launch {
                argv: &words,
                environment: &[],
                directory: std::path::Path::new("/"),
                account: None,
                session: false,
                cgroups: &[],
                output,
            });
            let child = child.unwrap();
            assert!(wait(&[child.as_fd()], Some(Duration::from_secs(20))).unwrap()[0]);
            assert_eq!(child.zombie_status(), ended, "{script}");
            child.exit_status();
            assert_eq!(child.zombie_status(), None);
        }
    }

    #[test]
    fn names_with_parentheses_do_not_shift_the_fields() {
        let line = b"42 (a) b (c)) S 7 42 41 0 -1 4194308 1 0 0 0 0 0 0 0 20 0 1 0 12345 0 0 18446744073709551615 1 1 0 0 0 256 \
            0 0 0 0 0 0 17 1 0 0 0 0 0 0 0 0 0 0 0 0 9";
        let stat = Stat::parse(line).unwrap();
        assert_eq!((stat.state, stat.parent, stat.session, stat.started), (b'S', 7, 41, 12_345));
        assert_eq!((stat.flags & PF_EXITING, stat.pending, stat.exit_code), (PF_EXITING, SIGKILL_BIT, 9));
        assert_eq!(Stat::parse(b"42 (a"), None);
        assert_eq!(Stat::parse(b"42 (a) S 1 2"), None);
    }
}
