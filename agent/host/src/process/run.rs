//! Spawns background commands, and runs commands to completion.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, PipeWriter, Read as _, Seek as _, Write as _},
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::{fs::OpenOptionsExt as _, process::CommandExt as _},
    },
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use rustix::{
    fs::{MemfdFlags, memfd_create},
    pipe::fcntl_setpipe_size,
    process::{Pid, Signal, setpriority_process},
};

use super::{ExitReason, Process, launch::register_child, supervised::supervisor, wait};
use crate::affinity::with_default_cpus;

/// This exceeds any expected output. A listing of thousands of volumes or resources takes a few
/// MiB.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The nice value for urgent commands, such as a fence agent during a failover. At the default
/// priority, they would get little CPU time on a busy machine.
const URGENT_NICE: i32 = -15;

/// The exit status and output of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandOutput {
    /// How the command exited.
    pub status: ExitReason,
    /// Whether the exit code was 0.
    pub success: bool,
    /// Standard output and standard error, interleaved.
    pub output: String,
}

/// Spawns a command that outlives the agent, and appends its output to a file. The command gets its
/// own process group, so that terminal signals do not reach it.
pub fn spawn<S: AsRef<OsStr>>(program: &Path, arguments: &[S], output: &Path) -> io::Result<Process> {
    let out = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(output)?;
    start(program, arguments, Stdio::null(), out, &[])
}

/// Runs a command to completion in the C locale. When `timeout` expires, its whole process group is
/// killed.
///
/// # Errors
/// Returns `TimedOut` on timeout, and `FileTooLarge` instead of truncated output.
pub fn run<S: AsRef<OsStr>>(program: &Path, arguments: &[S], timeout: Duration) -> io::Result<CommandOutput> {
    run_with_environment(program, arguments, &[], timeout)
}

/// Like [`run`], with further environment variables.
pub fn run_with_environment<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    environment: &[(String, String)],
    timeout: Duration,
) -> io::Result<CommandOutput> {
    run_to_completion(program, arguments, environment, Stdio::null(), timeout, None)
}

/// Like [`run`], but at a raised priority and with `input` on standard input, which keeps secrets
/// off the command line.
///
/// The command is killed when `cancel_fd` becomes readable or its other end is closed. If
/// [`super::set_supervisor_command`] has been called, the command is also killed when this process
/// exits.
///
/// # Errors
/// Returns `Interrupted` if the command was canceled, or an error of [`run`].
pub fn run_with_input<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    input: &[u8],
    timeout: Duration,
    cancel_fd: BorrowedFd<'_>,
) -> io::Result<CommandOutput> {
    let Some((current_exe, command)) = supervisor() else {
        let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
        file.write_all(input)?;
        file.rewind()?;
        return run_to_completion(program, arguments, &[], file.into(), timeout, Some((cancel_fd, None)));
    };
    let (reader, mut writer) = io::pipe()?;
    let length = input.len().to_string();
    let argv = [OsStr::new(command), OsStr::new(&length), program.as_os_str()];
    let argv: Vec<&OsStr> = argv.into_iter().chain(arguments.iter().map(AsRef::as_ref)).collect();
    // Make the pipe large enough that the write does not block.
    fcntl_setpipe_size(&writer, input.len().max(1))?;
    writer.write_all(input)?;
    run_to_completion(Path::new(current_exe), &argv, &[], reader.into(), timeout, Some((cancel_fd, Some(writer))))
}

fn run_to_completion<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    environment: &[(String, String)],
    input: Stdio,
    timeout: Duration,
    cancellation: Option<(BorrowedFd<'_>, Option<PipeWriter>)>,
) -> io::Result<CommandOutput> {
    let (cancel_fd, supervisor_pipe) =
        cancellation.map_or((None, None), |(cancel_fd, supervisor_pipe)| (Some(cancel_fd), supervisor_pipe));
    if cancel_fd.is_some_and(|fd| wait(&[fd], Some(Duration::ZERO)).is_ok_and(|ready| ready[0])) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    // Unlike a pipe, a memfd never blocks the command and need not be read while the command runs.
    let mut output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
    let environment: Vec<_> =
        environment.iter().map(|(name, value)| (&**name, &**value)).chain([("LC_ALL", "C")]).collect();
    let process = start(program, arguments, input, output.try_clone()?, &environment)?;
    let deadline = std::time::Instant::now() + timeout;
    if cancel_fd.is_some() {
        // Without the privilege, the command runs at the default priority.
        let pid = i32::try_from(process.pid()).ok().and_then(Pid::from_raw);
        setpriority_process(pid, URGENT_NICE).unwrap_or_default();
    }
    let watched: Vec<BorrowedFd<'_>> = [process.as_fd()].into_iter().chain(cancel_fd).collect();
    let mut cancelled = false;
    while !process.has_exited() {
        let remaining = deadline.saturating_duration_since(std::time::Instant::now());
        if remaining.is_zero() || cancelled {
            // Closing the pipe makes the supervisor kill all descendants and then exit.
            if supervisor_pipe.is_some() {
                drop(supervisor_pipe);
                wait(&[process.as_fd()], Some(Duration::from_secs(1)))?;
            }
            // Kill the whole group, because a command that daemonizes does its work in a child.
            process.signal_group(Signal::KILL)?;
            wait(&[process.as_fd()], Some(Duration::from_secs(1)))?;
            drop(process.describe_exit());
            return Err(if cancelled { io::ErrorKind::Interrupted } else { io::ErrorKind::TimedOut }.into());
        }
        cancelled = wait(&watched, Some(remaining))?.get(1).is_some_and(|cancel_fd| *cancel_fd);
    }
    let status = process.exit_status().unwrap_or(ExitReason::Unknown);
    if output.metadata()?.len() > OUTPUT_BYTES_MAX {
        let message = format!("the output exceeds {} MiB", OUTPUT_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    output.rewind()?;
    let mut bytes = Vec::new();
    output.read_to_end(&mut bytes)?;
    let success = status == ExitReason::Code(0);
    Ok(CommandOutput { status, success, output: String::from_utf8_lossy(&bytes).into_owned() })
}

fn start<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    input: Stdio,
    output: File,
    environment: &[(&str, &str)],
) -> io::Result<Process> {
    let mut command = Command::new(program);
    command.envs(environment.iter().copied());
    command.args(arguments).current_dir("/").process_group(0).stdin(input);
    command.stdout(output.try_clone()?).stderr(output);
    // These variables describe the agent's own systemd service.
    for variable in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"] {
        command.env_remove(variable);
    }
    // Dropping the handle neither kills nor reaps the child.
    register_child(with_default_cpus(|| command.spawn())?.id())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[test]
    fn a_command_does_not_inherit_the_affinity() {
        use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
        let mut one = CpuSet::new();
        one.set(sched_getcpu());
        sched_setaffinity(None, &one).unwrap();
        let cpus = |of| run(Path::new("grep"), &["Cpus_allowed:", of], Duration::from_secs(30)).unwrap().output;
        assert_eq!(cpus("/proc/self/status"), cpus("/proc/1/status"));
        assert_eq!(sched_getaffinity(None).unwrap(), one);
    }

    #[test]
    fn run_returns_output_and_exit_status() {
        let shell = Path::new("/bin/sh");
        let done = run(shell, &["-c", "echo out; echo err >&2; exit 3"], TIMEOUT).unwrap();
        let expected = CommandOutput { status: ExitReason::Code(3), success: false, output: "out\nerr\n".into() };
        assert_eq!(done, expected);
        assert!(run(shell, &["-c", "true"], TIMEOUT).unwrap().success);
        assert_eq!(run(shell, &["-c", "kill -9 $$"], TIMEOUT).unwrap().status, ExitReason::Signal(9));
        let timed_out = run(shell, &["-c", "sleep 60"], Duration::from_millis(50)).unwrap_err();
        assert_eq!(timed_out.kind(), io::ErrorKind::TimedOut);
        assert_eq!(run(Path::new("/nonexistent"), &[""], TIMEOUT).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn output_is_complete_and_uses_the_c_locale() {
        let shell = Path::new("/bin/sh");
        let of = |bytes: u64| run(shell, &["-c", &format!("head -c {bytes} /dev/zero")], TIMEOUT);
        assert_eq!(of(1 << 20).unwrap().output.len(), 1 << 20);
        assert_eq!(of(OUTPUT_BYTES_MAX + 1).unwrap_err().to_string(), "the output exceeds 16 MiB");
        assert_eq!(run(shell, &["-c", "echo $LC_ALL"], TIMEOUT).unwrap().output, "C\n");
    }

    #[test]
    fn command_reads_its_input_and_can_be_cancelled() {
        let (cancel_fd, end) = std::io::pipe().unwrap();
        let run = |script: &str| {
            run_with_input(Path::new("/bin/sh"), &["-c", script], b"one\ntwo\n", TIMEOUT, cancel_fd.as_fd())
        };
        assert_eq!(run("cat").unwrap().output, "one\ntwo\n");
        // The command may start before its priority is raised.
        let nice =
            run("while [ $(cut -d ' ' -f 19 /proc/self/stat) = 0 ]; do :; done; cut -d ' ' -f 19 /proc/self/stat");
        assert_eq!(nice.unwrap().output, format!("{URGENT_NICE}\n"));
        std::thread::scope(|scope| {
            let timed_out = scope.spawn(|| run("sleep 600").unwrap_err().kind());
            drop(end);
            assert_eq!(timed_out.join().unwrap(), io::ErrorKind::Interrupted);
        });
        assert_eq!(run("true").unwrap_err().kind(), io::ErrorKind::Interrupted, "a canceled command must not start");
    }

    #[test]
    fn timeout_kills_the_whole_process_group() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("child");
        let script = format!("sleep 600 & echo $! >{}; wait", file.display());
        // Double the timeout until the shell has had time to start its child.
        let mut timeout = Duration::from_millis(100);
        let child: u32 = loop {
            assert_eq!(
                run(Path::new("/bin/sh"), &["-c", &script], timeout).unwrap_err().kind(),
                io::ErrorKind::TimedOut
            );
            match fs::read_to_string(&file).unwrap_or_default().trim().parse() {
                Ok(child) => break child,
                Err(_) => timeout *= 2,
            }
        };
        if let Ok(child) = Process::open(child) {
            assert!(wait(&[child.as_fd()], Some(TIMEOUT)).unwrap()[0], "the child survived");
        }
    }
}
