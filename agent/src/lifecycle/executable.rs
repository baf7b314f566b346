//! The binary that a restart executes, which may be newer than the running one.

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::{
        fs::{MetadataExt as _, PermissionsExt as _},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use baton_rollout::candidate::{SOURCE_VARIABLE, Source};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::lifecycle::preflight::{Identity, RUNNING_AGENT};
use baton_host::{early_reload, files::AtomicFile, process::Process};

/// The number of further attempts to execute the binary, and the delay before each.
const EXECUTE_RETRIES: u32 = 50;
const EXECUTE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The flag that makes an agent validate its configuration and exit. Every released version has it.
const CHECK_FLAG: &str = "--check";
/// The number of characters of the validation's output that are passed on.
const ERRORS_MAX: usize = 16 << 10;
/// A validation that still computes after this time is taken to be in an endless loop.
const BUSY_TIME_MAX: Duration = Duration::from_secs(300);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The path and the arguments with which this process was started.
#[derive(Clone, Debug)]
pub struct Executable {
    path: PathBuf,
    name: OsString,
    arguments: Vec<OsString>,
    /// See [`SOURCE_VARIABLE`].
    source: Option<PathBuf>,
}

impl Executable {
    /// Call this at startup, before an upgrade can replace the file.
    pub fn of_this_process() -> anyhow::Result<Self> {
        let running_path = env::current_exe().context("cannot find the path of the running binary")?;
        let mut args = env::args_os();
        let name = args.next().unwrap_or_else(|| "baton".into());
        // Prefer the path from the command line, because an upgrade may retarget a symbolic link.
        let invoked = env::current_dir().map(|dir| dir.join(&name)).ok();
        let same = |path: &PathBuf| path.canonicalize().is_ok_and(|path| path == running_path);
        let path = invoked.filter(same).unwrap_or(running_path);
        Ok(Self { path, name, arguments: args.collect(), source: None })
    }

    /// Returns whether the file at the path is still the one that this process runs.
    pub fn is_running(&self) -> bool {
        let inode = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
        inode(&self.path).is_some_and(|file| Some(file) == inode(Path::new("/proc/self/exe")))
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the same binary with a configuration that is not read from the usual files. The source
    /// is stored in `file`.
    pub fn with_source(&self, file: &Path, source: &Source) -> anyhow::Result<Self> {
        AtomicFile::volatile(file)
            .mode(0o600)
            .write(serde_json::to_vec(source)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(Self { source: Some(file.to_owned()), ..self.clone() })
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command
            .arg0(&self.name)
            .args(&self.arguments)
            .env_remove(SOURCE_VARIABLE)
            .envs(self.source.iter().map(|file| (SOURCE_VARIABLE, file)));
        command
    }

    /// Returns the same binary with this configuration, whatever the files contain now.
    pub fn with_config(&self, config: &baton_config::Config) -> anyhow::Result<Self> {
        let source = Source { text: config.text.0.clone(), candidate: None };
        self.with_source(&config.this.run_dir.join("next-agent.source"), &source)
    }

    /// Checks that the path is an executable file.
    pub fn check(&self) -> Result<(), String> {
        let path = self.path.display();
        let found = self.path.metadata().map_err(|error| format!("{path}: {error}"))?;
        if found.is_file() && found.permissions().mode() & 0o111 != 0 {
            return Ok(());
        }
        Err(format!("{path} is not an executable file"))
    }

    /// Runs the binary at the path to validate the current configuration. Anything except a clean exit is a
    /// refusal, and so is a process that sleeps for `limit` in total. Returns the standard output.
    pub async fn validate(&self, running: &Identity, limit: Duration) -> Result<Vec<u8>, String> {
        let path = self.path.display();
        let mut check = tokio::process::Command::from(self.command());
        check.arg(CHECK_FLAG);
        check.env(RUNNING_AGENT, serde_json::to_string(running).map_err(|error| error.to_string())?);
        check.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let cannot_run = |error| format!("cannot run {path}: {error}");
        let child = check.spawn().map_err(cannot_run)?;
        let process = child.id().and_then(|pid| Process::open(pid).ok());
        let output = tokio::select! {
            output = child.wait_with_output() => output.map_err(cannot_run)?,
            waited = wait_until_stuck(process, limit) => {
                return Err(format!("{path} did not finish validating the configuration within {waited:.0?}"));
            }
        };
        if output.status.success() {
            return Ok(output.stdout);
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        let errors: String = errors.trim_end().chars().take(ERRORS_MAX).collect();
        if self.source.is_some() && !errors.is_empty() {
            return Err(errors);
        }
        Err(format!(
            "the new agent would fail to start ({}), so the running agent is unchanged:\n{errors}",
            output.status
        ))
    }

    /// Replaces this process with the binary at the path. Returns only on failure.
    pub fn execute(&self) -> anyhow::Error {
        info!(binary = %self.path.display(), "executing the new agent");
        if let Err(error) = early_reload::block() {
            warn!(%error, "cannot block SIGHUP; another reload during startup would terminate the agent");
        }
        baton_telemetry::log::flush();
        let attempt = || self.command().exec();
        let mut error = attempt();
        for _ in 0..EXECUTE_RETRIES {
            // An upgrade may be replacing the file. The restart helper sends the heartbeats
            // meanwhile.
            std::thread::sleep(EXECUTE_RETRY_INTERVAL);
            error = attempt();
        }
        anyhow!(error).context(format!("cannot execute {}", self.path.display()))
    }
}

/// Returns the time that has passed when a process has slept for `limit`. On an overloaded machine, most of its
/// time goes into waiting for a CPU, which does not count.
async fn wait_until_stuck(process: Option<Process>, limit: Duration) -> Duration {
    let (start, mut slept) = (Instant::now(), Duration::ZERO);
    while slept < limit && start.elapsed() < limit.max(BUSY_TIME_MAX) {
        sleep(SAMPLE_INTERVAL).await;
        if !process.as_ref().is_some_and(|process| process.activity().is_running()) {
            slept += SAMPLE_INTERVAL;
        }
    }
    start.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECK_TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn only_a_clean_exit_in_time_passes_the_validation() {
        let running = r#"{"cluster":"c","id":1,"port":1,"keys":[],"data_dir":"/","run_dir":"/","bpffs":"/"}"#;
        let running: Identity = serde_json::from_str(running).unwrap();
        let validate = async |script: &str, limit| {
            let arguments = vec!["-c".into(), script.into()];
            Executable { path: "/bin/sh".into(), name: "sh".into(), arguments, source: None }
                .validate(&running, limit)
                .await
        };
        assert_eq!(validate("exit 0", CHECK_TIMEOUT).await, Ok(Vec::new()));
        let floods = "head -c 1000000 /dev/zero | tr '\\0' x >&2; exit 2";
        for script in ["echo 'typo near --check' >&2; exit 2", "exit 1", "kill -SEGV $$", floods] {
            let refused = validate(script, CHECK_TIMEOUT).await.unwrap_err();
            assert!(refused.contains("would fail") && refused.len() < 2 * ERRORS_MAX, "{script}");
        }
        assert!(validate("exec sleep 60", Duration::from_millis(50)).await.unwrap_err().contains("did not finish"));
        let computes = "trap 'exit 0' USR1; (sleep 2; kill -USR1 $$) & while :; do :; done";
        assert_eq!(validate(computes, Duration::from_secs(1)).await, Ok(Vec::new()));
    }

    #[test]
    fn the_executable_is_the_running_binary_and_must_be_executable() {
        let executable = Executable::of_this_process().unwrap();
        assert_eq!(executable.path.canonicalize().unwrap(), env::current_exe().unwrap());
        assert_eq!((executable.check(), executable.is_running()), (Ok(()), true));
        assert!(!Executable { path: "/bin/sh".into(), ..executable.clone() }.is_running());
        let gone = Executable { path: "/nonexistent/baton".into(), ..executable.clone() };
        assert!(gone.check().unwrap_err().contains("/nonexistent/baton"));
        let dir = Executable { path: "/".into(), ..executable };
        assert!(dir.check().unwrap_err().contains("not an executable file"));
    }
}
