//! Runs an external command for one operation and waits for its result. A command that times out is
//! killed with its process group, and never overlaps with the next one.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use rustix::process::Signal;
use tracing::warn;

use super::{
    common::save_state,
    output::{self, OutputFile},
};
use baton_host::{
    lock,
    process::{Account, ExitReason, Identity, Launch, Process, launch, wait},
    secrets,
    tasks::spawn_blocking,
};

/// How long a killed command may take to exit. It can be in an uninterruptible sleep.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the output file of a running command is checked for rotation.
const ROTATE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResult {
    pub ended: ExitReason,
    /// The last lines of output, without the command's secrets.
    pub output: Option<String>,
}

impl CommandResult {
    /// Describes the exit status and the last output.
    pub fn describe(&self) -> String {
        match &self.output {
            Some(output) => format!("{}, output {}", self.ended, secrets::quote_output(output)),
            None => format!("{}, no output", self.ended),
        }
    }
}

/// Runs the commands of one resource, one at a time.
#[derive(Debug)]
pub struct CommandRunner {
    shared: Arc<RunnerState>,
    /// The user that runs the commands, or `None` for root.
    user: Option<String>,
}

#[derive(Debug)]
struct RunnerState {
    /// The last process that was started, until its result is collected.
    current: Mutex<Option<Arc<Process>>>,
    /// The file that records the running process for the next agent.
    record: PathBuf,
    output: OutputFile,
}

/// Cancels a call when its future is dropped. The command is then either not started or killed.
///
/// A blocking task of the canceled call may still run, even after the next command has started. It
/// must not affect that command.
#[derive(Default)]
struct KillOnDrop {
    dropped: Arc<AtomicBool>,
    process: Option<Arc<Process>>,
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.dropped.store(true, SeqCst);
        if let Some(process) = self.process.take() {
            // If this fails, the next call kills the process again and waits for it.
            drop(process.signal_group(Signal::KILL));
        }
    }
}

impl CommandRunner {
    /// Creates a runner that writes output to one file and records the running process in another.
    pub fn new(output: PathBuf, record: PathBuf) -> Self {
        Self {
            shared: Arc::new(RunnerState { current: Mutex::new(None), record, output: OutputFile::new(output) }),
            user: None,
        }
    }

    /// Runs the commands as another user.
    #[must_use]
    pub fn as_user(self, user: Option<String>) -> Self {
        Self { user, ..self }
    }

    /// Returns the path of the output file.
    pub fn output(&self) -> &Path {
        self.shared.output.path()
    }

    /// Runs a command and waits for it. The caller enforces the timeout: dropping the future kills
    /// the command's whole process group.
    ///
    /// # Errors
    /// Returns an I/O error, which is `ResourceBusy` if a previously killed command does not exit.
    pub async fn call(&self, argv: Vec<String>, environment: Vec<(String, String)>) -> io::Result<CommandResult> {
        let mut known = secrets::find_in_command(&argv);
        known.extend(secrets::find_in_environment(&environment));
        let mut guard = KillOnDrop::default();
        let shared = Arc::clone(&self.shared);
        let dropped = Arc::clone(&guard.dropped);
        let user = self.user.clone();
        let begin = move || shared.spawn(&argv, environment, user.as_deref(), &dropped);
        let (process, from) = spawn_blocking(begin).await.map_err(io::Error::other)??;
        guard.process = Some(Arc::clone(&process));
        while tokio::time::timeout(ROTATE_INTERVAL, process.exited()).await.is_err() {
            self.shared.output.rotate_if_full();
        }
        // Processes that remain in the group keep running, because that is how scripts start
        // services.
        guard.process = None;
        let ended = process.exit_status().unwrap_or(ExitReason::Unknown);
        let shared = Arc::clone(&self.shared);
        let finish = move || {
            shared.forget(&process);
            shared.output.tail(from).map(|said| secrets::redact_values(&known, &said))
        };
        let output = spawn_blocking(finish).await.map_err(io::Error::other)?;
        Ok(CommandResult { ended, output })
    }

    /// Kills a command that an earlier call left running, including one from a previous agent.
    ///
    /// # Errors
    /// Fails like [`Self::call`].
    pub async fn kill_leftover(&self) -> io::Result<()> {
        let guard = KillOnDrop::default();
        let shared = Arc::clone(&self.shared);
        let dropped = Arc::clone(&guard.dropped);
        let clear = move || shared.kill_leftover(&mut *shared.lock_unless_canceled(&dropped)?);
        spawn_blocking(clear).await.map_err(io::Error::other)?
    }
}

impl RunnerState {
    fn lock_unless_canceled(&self, dropped: &AtomicBool) -> io::Result<MutexGuard<'_, Option<Arc<Process>>>> {
        let current = lock(&self.current);
        if dropped.load(SeqCst) { Err(io::ErrorKind::Interrupted.into()) } else { Ok(current) }
    }

    /// Removes the record of a process that has exited, unless the next command has replaced it.
    fn forget(&self, process: &Arc<Process>) {
        let mut current = lock(&self.current);
        if current.take_if(|current| Arc::ptr_eq(current, process)).is_some() {
            drop(fs::remove_file(&self.record));
        }
    }

    fn spawn(
        &self,
        argv: &[String],
        mut environment: Vec<(String, String)>,
        user: Option<&str>,
        dropped: &AtomicBool,
    ) -> io::Result<(Arc<Process>, u64)> {
        let mut current = self.lock_unless_canceled(dropped)?;
        self.kill_leftover(&mut current)?;
        if dropped.load(SeqCst) {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let account = user.map(|user| Account::find(user, None)).transpose()?;
        environment.extend(account.iter().flat_map(account_environment));
        let (file, from) = self.output.open()?;
        let process = Arc::new(launch(Launch {
            argv,
            environment: &environment,
            directory: Path::new("/"),
            account: account.as_ref(),
            session: false,
            cgroups: &[],
            output: file,
        })?);
        *current = Some(Arc::clone(&process));
        // The record matters only if the agent exits during this command, so a failure is not
        // fatal.
        if let Err(error) = process.identity().and_then(|i| save_state(&self.record, &i)) {
            warn!(file = %self.record.display(), %error, "cannot record the running command");
        }
        Ok((process, from))
    }

    fn kill_leftover(&self, current: &mut Option<Arc<Process>>) -> io::Result<()> {
        let before = match current.take() {
            Some(before) => Some(before),
            None => self.recorded_process().map(Arc::new),
        };
        let Some(before) = before else { return Ok(()) };
        before.signal_group(Signal::KILL)?;
        if !before.has_exited() {
            wait(&[std::os::fd::AsFd::as_fd(&*before)], Some(KILL_TIMEOUT))?;
        }
        if !before.has_exited() {
            let argv = format!("process {} did not exit after SIGKILL; see /proc/{0}/stack", before.pid());
            *current = Some(before);
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, argv));
        }
        // Reap the child, so that no zombie remains.
        before.exit_status();
        drop(fs::remove_file(&self.record));
        Ok(())
    }

    fn recorded_process(&self) -> Option<Process> {
        let identity: Identity = serde_json::from_slice(&fs::read(&self.record).ok()?).ok()?;
        Process::find(&identity).ok()
    }
}

/// Returns the environment variables that identify the user.
pub(super) fn account_environment(account: &Account) -> [(String, String); 3] {
    [("USER", account.name.clone()), ("LOGNAME", account.name.clone()), ("HOME", account.home.display().to_string())]
        .map(|(name, value)| (name.to_owned(), value))
}

/// Returns the end of a command's captured output for an error message.
pub fn summarize(bytes: &[u8]) -> String {
    output::last_lines(bytes).unwrap_or_else(|| "no output".to_owned())
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use tokio::{runtime::Builder, time::timeout};

    use super::*;

    /// Cancels `first` while its blocking task is queued, and lets that task run during the next
    /// command. With `has_started`, the task that is delayed is the one after the command's exit.
    fn assert_next_command_is_undisturbed(has_started: bool, first: impl AsyncFnOnce(&CommandRunner)) {
        let dir = tempfile::tempdir().unwrap();
        let [record, started, finish] = ["record", "started", "finish"].map(|name| dir.path().join(name));
        let runner = CommandRunner::new(dir.path().join("output"), record.clone());
        let runtime = || Builder::new_current_thread().enable_all().max_blocking_threads(1).build().unwrap();
        let (delayed, (release, held)) = (runtime(), mpsc::channel::<()>());
        delayed.block_on(async {
            let mut first = Box::pin(first(&runner));
            if has_started {
                timeout(Duration::ZERO, &mut first).await.ok();
            }
            tokio::task::spawn_blocking(move || held.recv());
            timeout(Duration::from_millis(500), first).await.ok();
        });
        let script = format!("touch {}; until [ -e {} ]; do sleep 0.01; done", started.display(), finish.display());
        thread::scope(|scope| {
            let next = scope.spawn(|| runtime().block_on(runner.call(shell(&script), Vec::new())));
            while !started.exists() && !next.is_finished() {
                thread::sleep(Duration::from_millis(1));
            }
            drop(release);
            delayed.block_on(delayed.spawn_blocking(|| ())).unwrap();
            let is_tracked = runner.shared.current.lock().unwrap().is_some() && record.exists();
            fs::write(&finish, "").unwrap();
            assert_eq!(next.join().unwrap().unwrap().ended, ExitReason::Code(0));
            assert!(is_tracked);
        });
    }

    fn shell(script: &str) -> Vec<String> {
        ["/bin/sh", "-c", script].map(str::to_owned).to_vec()
    }

    #[test]
    fn a_call_that_is_canceled_before_its_start_does_not_kill_the_next() {
        assert_next_command_is_undisturbed(false, async |runner| drop(runner.call(shell("true"), Vec::new()).await));
    }

    #[test]
    fn a_call_that_is_canceled_after_its_exit_does_not_forget_the_next() {
        assert_next_command_is_undisturbed(true, async |runner| {
            drop(runner.call(shell("sleep 0.2"), Vec::new()).await)
        });
    }

    #[test]
    fn a_canceled_cleanup_does_not_kill_the_next_command() {
        assert_next_command_is_undisturbed(false, async |runner| drop(runner.kill_leftover().await));
    }
}
