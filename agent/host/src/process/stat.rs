//! Reads /proc/PID/stat.

use std::{fs, io, path::Path, time::Duration};

/// `USER_HZ` is 100 on every architecture that Baton supports.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// Selected fields of a process or a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    pub state: u8,
    pub parent: u32,
    pub session: u32,
    /// The device number of the controlling terminal, or 0.
    pub terminal: i64,
    /// The `PF_*` flags of linux/sched.h.
    pub flags: u32,
    cpu_ticks: u64,
    pub started: u64,
    /// The signals that are pending for this thread only.
    pub pending: u64,
    /// The wait(2) status. It is 0 while the process runs, and if the caller may not trace it.
    pub exit_code: u32,
}

impl Stat {
    /// Describes a process, which may be a zombie.
    pub fn of(pid: u32) -> io::Result<Self> {
        Self::read(format!("/proc/{pid}/stat"))
    }

    /// Returns `NotFound` for a zombie, which has exited although its PID is still in use.
    pub fn of_running(pid: u32) -> io::Result<Self> {
        let stat = Self::of(pid)?;
        if matches!(stat.state, b'Z' | b'X') { Err(io::ErrorKind::NotFound.into()) } else { Ok(stat) }
    }

    pub fn read(file: impl AsRef<Path>) -> io::Result<Self> {
        Self::parse(&fs::read(file)?).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// The command name may contain any character, so fields are counted from the last closing
    /// parenthesis.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let end = text.iter().rposition(|b| *b == b')')?;
        let rest = std::str::from_utf8(text.get(end + 1..)?).ok()?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        // Fields are numbered as in proc_pid_stat(5), where the state is field 3.
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Self {
            state: *field(3)?.as_bytes().first()?,
            parent: field(4)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            terminal: field(7)?.parse().ok()?,
            flags: field(9)?.parse().ok()?,
            cpu_ticks: field(14)?.parse::<u64>().ok()?.saturating_add(field(15)?.parse().ok()?),
            started: field(22)?.parse().ok()?,
            pending: field(31)?.parse().ok()?,
            exit_code: field(52)?.parse().ok()?,
        })
    }

    pub fn cpu_time(&self) -> Duration {
        TICK.mul_f64(self.cpu_ticks as f64)
    }
}

/// Returns the device number of a process's controlling terminal, if it has one.
pub fn terminal_of(pid: u32) -> Option<i64> {
    Stat::of(pid).ok().map(|stat| stat.terminal).filter(|device| *device != 0)
}
