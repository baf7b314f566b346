//! Child processes of the lab, which run in a namespace and are killed on drop.

use std::{
    fs::File,
    io,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{OnceLock, mpsc},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid},
};

use crate::{lab_dir::LabDir, netns::NetNs, realtime, wait};

type Job = Box<dyn FnOnce() + Send>;

/// A running process. It leads its own session, so a signal also reaches its children.
#[derive(Debug)]
pub struct Proc {
    name: String,
    child: Child,
    log: PathBuf,
}

impl Proc {
    /// Starts `command` in `ns`, and appends its output to `<name>.log` in the lab's directory.
    ///
    /// The kernel kills the child if the lab's process dies (`PR_SET_PDEATHSIG`).
    pub fn spawn(lab_dir: &LabDir, ns: &NetNs, name: &str, mut command: Command) -> Result<Self> {
        let log = lab_dir.path().join(format!("{name}.log"));
        let out = File::options().create(true).append(true).open(&log)?;
        command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
        ns.enter_before_exec(&mut command);
        // SAFETY: setsid(2) and prctl(2) are async-signal-safe and access no memory of this
        // process.
        unsafe {
            command.pre_exec(|| {
                if libc::setsid() < 0 || libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) != 0 {
                    return Err(io::Error::last_os_error());
                }
                Ok(())
            });
        }
        let program = command.get_program().to_string_lossy().into_owned();
        let child = run_on_spawner_thread(move || command.spawn())?
            .with_context(|| format!("cannot start `{program}`; build it, or let `cargo xtask setup` install it"))?;
        let process = Self { name: name.to_owned(), child, log };
        lab_dir.register_child(process.pid())?;
        Ok(process)
    }

    /// Returns the name of the process, which is also the stem of its log file.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the path of the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Returns the output so far.
    pub fn output(&self) -> String {
        std::fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns whether the process has not exited. A paused process counts as running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends a signal to the process group.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.pid()).ok().and_then(Pid::from_raw).context("invalid PID")?;
        kill_process_group(pid, signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// Sends SIGKILL and waits for the exit. Succeeds if the process has already exited.
    pub fn kill(&mut self) -> Result<()> {
        if self.is_running() {
            self.signal(Signal::KILL)?;
        }
        self.child.wait().with_context(|| format!("cannot wait for {}", self.name))?;
        Ok(())
    }

    /// Sends SIGTERM and waits for the exit, then sends SIGKILL if the timeout expires.
    pub fn terminate(&mut self, timeout: Duration) -> Result<ExitStatus> {
        if self.is_running() {
            self.signal(Signal::TERM)?;
            let ended = wait::until(timeout, "a clean exit", || Ok(!self.is_running()));
            if ended.is_err() {
                self.kill()?;
                return Ok(ExitStatus::from_raw(libc::SIGKILL));
            }
        }
        self.child.wait().with_context(|| format!("cannot wait for {}", self.name))
    }

    /// Sends SIGSTOP.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGSTOP, and waits until all threads have stopped or the process has exited.
    pub fn pause_and_wait(&self) -> Result<()> {
        self.pause()?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        retry_on_intr(|| waitid(WaitId::Pid(Pid::from_child(&self.child)), options))
            .with_context(|| format!("cannot wait for {} to stop", self.name))?;
        Ok(())
    }

    /// Pauses the process for an exact time. A thread with normal priority could oversleep by
    /// hundreds of milliseconds on a busy machine.
    pub fn pause_for(&self, duration: Duration) -> Result<()> {
        let pause = || {
            realtime::enter(realtime::PROBE)?;
            self.pause()?;
            thread::sleep(duration);
            self.resume()
        };
        thread::scope(|scope| scope.spawn(pause).join()).map_err(|_panic| anyhow!("the pausing thread panicked"))?
    }

    /// Sends SIGCONT.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    /// Returns the CPU time in nanoseconds and the resident memory in bytes, from proc(5).
    pub fn usage(&self) -> Result<(u64, u64)> {
        usage(self.pid())
    }
}

impl Drop for Proc {
    fn drop(&mut self) {
        if let Err(error) = self.kill() {
            eprintln!("baton-lab: {error:#}");
        }
    }
}

/// Like [`Proc::usage`], for any process.
pub fn usage(pid: u32) -> Result<(u64, u64)> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let rest = stat.rsplit(')').next().unwrap_or_default();
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |i: usize| fields.get(i).and_then(|f| f.parse::<u64>().ok()).context("cannot parse /proc/PID/stat");
    let (ticks, pages) = (field(11)? + field(12)?, field(21)?);
    let (per_second, page) = (system_constant(libc::_SC_CLK_TCK)?, system_constant(libc::_SC_PAGESIZE)?);
    Ok((ticks * (1_000_000_000 / per_second), pages * page))
}

fn system_constant(name: libc::c_int) -> Result<u64> {
    // SAFETY: sysconf(3) only returns a number.
    let value = unsafe { libc::sysconf(name) };
    u64::try_from(value).ok().filter(|v| *v > 0).context("sysconf(3) returned no clock tick rate or page size")
}

/// Runs `work` on a thread that lives as long as the process, because `PR_SET_PDEATHSIG` fires when
/// the forking *thread* exits.
fn run_on_spawner_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    static SPAWNER: OnceLock<mpsc::Sender<Job>> = OnceLock::new();
    let jobs = SPAWNER.get_or_init(|| {
        let (jobs, queue) = mpsc::channel::<Job>();
        std::thread::spawn(move || {
            for job in queue {
                job();
            }
        });
        jobs
    });
    let (done, result) = mpsc::sync_channel(1);
    jobs.send(Box::new(move || drop(done.send(work())))).map_err(|_gone| anyhow!("the spawner thread has exited"))?;
    result.recv().context("the spawner thread has exited")
}
