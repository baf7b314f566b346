//! Starts programs: those that live on by themselves, and those whose answer is waited for.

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

use super::{Process, launch::ours, supervised::supervisor, wait};

/// More than any answer has: thousands of volumes or resources take some MiB.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;

/// The nice value of a program that somebody waits for, as a takeover does for a fence: a busy machine leaves an ordinary one little time.
const URGENT: i32 = -15;

/// How a program ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finished {
    /// In words: "exited with 1".
    pub status: String,
    /// Whether it exited with 0.
    pub success: bool,
    /// What it said, on both outputs.
    pub output: String,
}

/// Starts a program that outlives the agent: in a process group of its own, so that no signal of a terminal reaches it, with
/// its output appended to a file.
///
/// # Errors
/// The kernel's, when the program or the file cannot be opened.
pub fn spawn<S: AsRef<OsStr>>(program: &Path, arguments: &[S], output: &Path) -> io::Result<Process> {
    let out = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(output)?;
    start(program, arguments, Stdio::null(), out, &[])
}

/// Runs a program to its end, at the latest until `limit`; after that it is killed, with all that it has started in its process group.
/// It answers as it does everywhere, whatever the language of this machine.
///
/// # Errors
/// The kernel's; `TimedOut` when it did not end in time, and `FileTooLarge` rather than a part of its answer.
pub fn run<S: AsRef<OsStr>>(program: &Path, arguments: &[S], limit: Duration) -> io::Result<Finished> {
    run_to_end(program, arguments, Stdio::null(), limit, None)
}

/// The same for a program that somebody waits for, and which reads `input`: what is in it stands on no command line. Once `called_off` is readable, or its other end is
/// closed, the program is killed as if its time were over. It ends with this process, too, where that has a command for it
/// ([`super::supervise_by`]).
///
/// # Errors
/// As [`run`]; `Interrupted` when it was called off.
pub fn run_with_input<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    input: &[u8],
    limit: Duration,
    called_off: BorrowedFd<'_>,
) -> io::Result<Finished> {
    let Some((own, command)) = supervisor() else {
        let mut file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
        file.write_all(input)?;
        file.rewind()?;
        return run_to_end(program, arguments, file.into(), limit, Some((called_off, None)));
    };
    let (reader, mut writer) = io::pipe()?;
    let length = input.len().to_string();
    let words = [OsStr::new(command), OsStr::new(&length), program.as_os_str()];
    let words: Vec<&OsStr> = words.into_iter().chain(arguments.iter().map(AsRef::as_ref)).collect();
    // A pipe holds this much: the writing does not wait for the reader.
    fcntl_setpipe_size(&writer, input.len().max(1))?;
    writer.write_all(input)?;
    run_to_end(Path::new(own), &words, reader.into(), limit, Some((called_off, Some(writer))))
}

fn run_to_end<S: AsRef<OsStr>>(
    program: &Path,
    arguments: &[S],
    input: Stdio,
    limit: Duration,
    awaited: Option<(BorrowedFd<'_>, Option<PipeWriter>)>,
) -> io::Result<Finished> {
    let (called_off, held) = awaited.map_or((None, None), |(called_off, held)| (Some(called_off), held));
    if called_off.is_some_and(|fd| wait(&[fd], Some(Duration::ZERO)).is_ok_and(|ready| ready[0])) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    // Memory instead of a pipe: the program never waits for a reader, and there is nothing to read while it runs.
    let mut output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);
    let process = start(program, arguments, input, output.try_clone()?, &[("LC_ALL", "C")])?;
    let deadline = std::time::Instant::now() + limit;
    if called_off.is_some() {
        // Without the privilege it takes its turn like others.
        let pid = i32::try_from(process.pid()).ok().and_then(Pid::from_raw);
        setpriority_process(pid, URGENT).unwrap_or_default();
    }
    let watched: Vec<BorrowedFd<'_>> = [process.as_fd()].into_iter().chain(called_off).collect();
    let mut is_called_off = false;
    while !process.ended() {
        let left = deadline.saturating_duration_since(std::time::Instant::now());
        if left.is_zero() || is_called_off {
            // Whoever supervises it ends all of it, and then itself.
            if held.is_some() {
                drop(held);
                wait(&[process.as_fd()], Some(Duration::from_secs(1)))?;
            }
            // Not the program alone: one that becomes a server does the work in a child.
            process.signal_group(Signal::KILL)?;
            wait(&[process.as_fd()], Some(Duration::from_secs(1)))?;
            drop(process.status());
            return Err(if is_called_off { io::ErrorKind::Interrupted } else { io::ErrorKind::TimedOut }.into());
        }
        is_called_off = wait(&watched, Some(left))?.get(1).is_some_and(|called_off| *called_off);
    }
    let status = process.status().unwrap_or_else(|| "ended".to_owned());
    if output.metadata()?.len() > OUTPUT_BYTES_MAX {
        let message = format!("the output exceeds {} MiB", OUTPUT_BYTES_MAX >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    output.rewind()?;
    let mut bytes = Vec::new();
    output.read_to_end(&mut bytes)?;
    let success = status == "exited with 0";
    Ok(Finished { status, success, output: String::from_utf8_lossy(&bytes).into_owned() })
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
    // These speak of the agent's own service.
    for variable in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"] {
        command.env_remove(variable);
    }
    // As in `launch`: the handle is of no use.
    ours(command.spawn()?.id())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    #[test]
    fn a_program_is_run_with_what_it_says_and_how_it_ends() {
        let shell = Path::new("/bin/sh");
        let done = run(shell, &["-c", "echo out; echo err >&2; exit 3"], PATIENCE).unwrap();
        let expected = Finished { status: "exited with 3".into(), success: false, output: "out\nerr\n".into() };
        assert_eq!(done, expected);
        assert!(run(shell, &["-c", "true"], PATIENCE).unwrap().success);
        assert_eq!(run(shell, &["-c", "kill -9 $$"], PATIENCE).unwrap().status, "killed by signal 9");
        let late = run(shell, &["-c", "sleep 60"], Duration::from_millis(50)).unwrap_err();
        assert_eq!(late.kind(), io::ErrorKind::TimedOut);
        assert_eq!(run(Path::new("/nonexistent"), &[""], PATIENCE).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn an_answer_is_whole_and_in_no_language() {
        let shell = Path::new("/bin/sh");
        let of = |bytes: u64| run(shell, &["-c", &format!("head -c {bytes} /dev/zero")], PATIENCE);
        assert_eq!(of(1 << 20).unwrap().output.len(), 1 << 20);
        assert_eq!(of(OUTPUT_BYTES_MAX + 1).unwrap_err().to_string(), "the output exceeds 16 MiB");
        assert_eq!(run(shell, &["-c", "echo $LC_ALL"], PATIENCE).unwrap().output, "C\n");
    }

    #[test]
    fn a_program_reads_its_input_until_it_is_called_off() {
        let (called_off, end) = std::io::pipe().unwrap();
        let run = |script: &str| {
            run_with_input(Path::new("/bin/sh"), &["-c", script], b"one\ntwo\n", PATIENCE, called_off.as_fd())
        };
        assert_eq!(run("cat").unwrap().output, "one\ntwo\n");
        // It may begin before it has its priority.
        let nice =
            run("while [ $(cut -d ' ' -f 19 /proc/self/stat) = 0 ]; do :; done; cut -d ' ' -f 19 /proc/self/stat");
        assert_eq!(nice.unwrap().output, format!("{URGENT}\n"));
        std::thread::scope(|scope| {
            let late = scope.spawn(|| run("sleep 600").unwrap_err().kind());
            drop(end);
            assert_eq!(late.join().unwrap(), io::ErrorKind::Interrupted);
        });
        assert_eq!(run("true").unwrap_err().kind(), io::ErrorKind::Interrupted, "it does not even begin");
    }

    #[test]
    fn what_a_late_program_has_started_is_killed_with_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("child");
        let script = format!("sleep 600 & echo $! >{}; wait", file.display());
        // Until it had time enough to start one.
        let mut limit = Duration::from_millis(100);
        let child: u32 = loop {
            assert_eq!(run(Path::new("/bin/sh"), &["-c", &script], limit).unwrap_err().kind(), io::ErrorKind::TimedOut);
            match fs::read_to_string(&file).unwrap_or_default().trim().parse() {
                Ok(child) => break child,
                Err(_) => limit *= 2,
            }
        };
        if let Ok(child) = Process::open(child) {
            assert!(wait(&[child.as_fd()], Some(PATIENCE)).unwrap()[0], "it lives on");
        }
    }
}
