//! Runs an external command for one operation and waits for its result. A command that times out is
//! killed with its process group, and never overlaps with the next one.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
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
    process::{Account, ExitReason, Identity, Launch, Process, launch, wait},
    sanitize, secrets,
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
            Some(output) => format!("{}, output {}", self.ended, sanitize::quote_output(output)),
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
        known.extend(
            environment.iter().filter(|(n, v)| secrets::is_secret_name(n) && v.len() >= 4).map(|(_, v)| v.clone()),
        );
        let mut guard = KillOnDrop { dropped: Arc::new(AtomicBool::new(false)), process: None };
        let (shared, dropped) = (Arc::clone(&self.shared), Arc::clone(&guard.dropped));
        let user = self.user.clone();
        let begin = move || shared.spawn(&argv, environment, user.as_deref(), &dropped);
        let (process, from) = tokio::task::spawn_blocking(begin).await.map_err(io::Error::other)??;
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
            shared.current.lock().unwrap_or_else(PoisonError::into_inner).take();
            drop(fs::remove_file(&shared.record));
            shared.output.tail(from).map(|said| secrets::redact_values(&known, &said))
        };
        let output = tokio::task::spawn_blocking(finish).await.map_err(io::Error::other)?;
        Ok(CommandResult { ended, output })
    }

    /// Kills a command that an earlier call left running, including one from a previous agent.
    ///
    /// # Errors
    /// Fails like [`Self::call`].
    pub async fn kill_leftover(&self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let clear = move || shared.kill_leftover(&mut shared.current.lock().unwrap_or_else(PoisonError::into_inner));
        tokio::task::spawn_blocking(clear).await.map_err(io::Error::other)?
    }
}

impl RunnerState {
    fn spawn(
        &self,
        argv: &[String],
        mut environment: Vec<(String, String)>,
        user: Option<&str>,
        dropped: &AtomicBool,
    ) -> io::Result<(Arc<Process>, u64)> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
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
