//! The planned restart (docs/internals/safety.md, rule 10): which program comes next, what its keeper is told, and who asks for it.

use std::{
    env,
    ffi::OsString,
    net::SocketAddr,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tracing::{info, warn};

use super::{
    blocked_threads, early_reload,
    inputs::{Input, Request},
    preflight::{Identity, RUNNING_AGENT},
    slots::GateSlots,
};
use baton_api::{RequestError, protocol::ErrorKind};
use baton_cluster::ids::{Incarnation, MILLISECOND, Nanos, Role};
use baton_config::Config;
use baton_host::{files, sanitize};
use baton_keeper::{self as keeper, HelperIdentity, HelperProcess, HelperSettings};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// How long a keeper beats at most when nothing else is asked for.
pub const DEFAULT_TIMEOUT: Nanos = 10_000 * MILLISECOND;
/// How long the driver may take to say whether it may be.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a program that cannot be executed is tried again, and with which pause.
const EXECUTE_TRIES: u32 = 50;
const EXECUTE_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The flag that makes an agent validate its configuration and exit. Every released version has it.
const CHECK_FLAG: &str = "--check";
/// The timeout of that validation, which runs the metadata action of fence agents and OCF agents.
const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of characters of the validation's output that are passed on.
const ERRORS_MAX: usize = 16 << 10;
/// How long a restart waits for a pending fence. After that it proceeds, because the new configuration may be the fix.
const FENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often it checks whether the fence is over.
const FENCE_INTERVAL: Duration = Duration::from_millis(100);
/// What a start may write before the agent serves: its number, a segment's head, what is remembered of the VIPs.
const START_BYTES: usize = 1 << 20;
/// The answer to whoever asked goes out before the process ends.
const REPLY_FLUSH_TIME: Duration = Duration::from_millis(30);

/// Somebody wants the agent to restart.
#[derive(Debug)]
pub struct RestartRequest {
    /// How long the keeper beats at most, ns.
    pub within: Nanos,
    /// Whether the process ends, for a process manager that starts it again.
    pub exit: bool,
    /// Whom to tell that it begins, or why not.
    pub reply: Option<oneshot::Sender<Result<String, RequestError>>>,
}

/// The program that this process is, and how it was called.
#[derive(Clone, Debug)]
pub struct Executable {
    path: PathBuf,
    name: OsString,
    arguments: Vec<OsString>,
}

impl Executable {
    /// To be asked at the start, when the file at the path is still what runs.
    pub fn of_this_process() -> anyhow::Result<Self> {
        let itself = env::current_exe().context("cannot find the path of the running binary")?;
        let mut args = env::args_os();
        let name = args.next().unwrap_or_else(|| "baton".into());
        // By the name that it was called by: an upgrade may put another file behind a symbolic link.
        let called = env::current_dir().map(|here| here.join(&name)).ok();
        let same = |path: &PathBuf| path.canonicalize().is_ok_and(|path| path == itself);
        let path = called.filter(same).unwrap_or(itself);
        Ok(Self { path, name, arguments: args.collect() })
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether there is something to execute at the path.
    fn check(&self) -> Result<(), String> {
        let path = self.path.display();
        let found = self.path.metadata().map_err(|error| format!("{path}: {error}"))?;
        if found.is_file() && found.permissions().mode() & 0o111 != 0 {
            return Ok(());
        }
        Err(format!("{path} is not an executable file"))
    }

    /// Runs the binary at the path to validate the current configuration. Anything except a clean
    /// exit within `limit` is a refusal.
    async fn validate(&self, running: &Identity, limit: Duration) -> Result<(), String> {
        let path = self.path.display();
        let mut check = tokio::process::Command::new(&self.path);
        check.arg0(&self.name).args(&self.arguments).arg(CHECK_FLAG);
        check.env(RUNNING_AGENT, serde_json::to_string(running).map_err(|error| error.to_string())?);
        check.stdin(Stdio::null()).kill_on_drop(true);
        let output = match timeout(limit, check.output()).await {
            Ok(output) => output.map_err(|error| format!("cannot run {path}: {error}"))?,
            Err(_) => return Err(format!("{path} did not finish validating the configuration within {limit:?}")),
        };
        if output.status.success() {
            return Ok(());
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        let errors: String = errors.trim_end().chars().take(ERRORS_MAX).collect();
        Err(format!(
            "the new agent would fail to start ({}), so the running agent is unchanged:\n{errors}",
            output.status
        ))
    }

    /// Becomes what is at the path now. Returns only if that fails.
    pub fn execute(self) -> anyhow::Error {
        info!(binary = %self.path.display(), "executing the new agent");
        if let Err(error) = early_reload::block() {
            warn!(%error, "cannot block SIGHUP; another reload during startup would terminate the agent");
        }
        baton_telemetry::log::flush();
        let attempt = || Command::new(&self.path).arg0(&self.name).args(&self.arguments).exec();
        let mut error = attempt();
        for _ in 0..EXECUTE_TRIES {
            // Somebody may be replacing the file just now; the keeper beats meanwhile.
            std::thread::sleep(EXECUTE_RETRY_INTERVAL);
            error = attempt();
        }
        anyhow!(error).context(format!("cannot execute {}", self.path.display()))
    }
}

/// What a restart needs to know.
#[derive(Debug)]
pub struct Restarter {
    /// The program that comes next.
    pub executable: Executable,
    /// The keeper's orders, but for how long it beats.
    helper_config: HelperSettings,
    /// Where the next program writes before it can serve.
    data_dir: PathBuf,
    identity: Identity,
}

/// How heartbeats continue during a restart.
#[derive(Debug)]
pub enum HeartbeatHandover {
    /// A new keeper sends them, at this interval.
    NewHelper(Nanos),
    /// The keeper of the previous restart is still sending them.
    SameHelper,
}

impl Restarter {
    /// Creates the restarter for the running configuration.
    pub fn new(executable: Executable, helper_config: HelperSettings, config: &Config) -> Self {
        Self { executable, helper_config, data_dir: config.this.data_dir.clone(), identity: Identity::of(config) }
    }

    /// Prepares a restart: the driver agrees, and a keeper is ready. `Some` if it begins; whoever asked is told in any case.
    pub async fn prepare(
        &self,
        request: RestartRequest,
        driver: &mpsc::UnboundedSender<Input>,
        recorder: &Recorder,
    ) -> Option<Request> {
        let RestartRequest { within, exit, reply } = request;
        let prepared = self.try_prepare(within, driver).await;
        if let Err(refused) = &prepared {
            // Validation errors quote the configuration file, and the status page shows events to anyone.
            let text = match refused.message.split_once('\n') {
                Some((summary, errors)) => format!("{summary} {}", sanitize::quote_output(errors)),
                None => refused.message.clone(),
            };
            recorder.notice(Notice::new(NoticeKind::ReloadFailed, text));
        }
        let how = if exit { "is exiting so that it can be restarted" } else { "is reloading" };
        let text = format!("the agent {how}; heartbeats continue for up to {} ms", within / MILLISECOND);
        let answer = prepared.as_ref().map(|_| text).map_err(RequestError::clone);
        if let Some(reply) = reply {
            // Whoever asked may have gone.
            drop(reply.send(answer));
            tokio::time::sleep(REPLY_FLUSH_TIME).await;
        }
        prepared.ok().map(Request::Restart)
    }

    async fn try_prepare(
        &self,
        within: Nanos,
        driver: &mpsc::UnboundedSender<Input>,
    ) -> Result<Option<HelperProcess>, RequestError> {
        let refuse = |message: String| RequestError { kind: ErrorKind::Refused, message };
        self.executable.check().map_err(refuse)?;
        if let Some(thread) = blocked_threads::find_blocked_thread().await {
            return Err(refuse(format!(
                "cannot reload while thread \"{thread}\" is blocked on disk I/O, because all groups would fail over; \
                 find the disk with `dmesg`, and try again when it responds"
            )));
        }
        self.executable.validate(&self.identity, CHECK_TIMEOUT).await.map_err(refuse)?;
        if wait_for_fence(driver).await {
            // The file may have changed during the wait.
            self.executable.validate(&self.identity, CHECK_TIMEOUT).await.map_err(refuse)?;
        }
        let dir = self.data_dir.clone();
        let writes = tokio::task::spawn_blocking(move || check_space(&dir)).await;
        writes.map_err(|error| refuse(error.to_string()))?.map_err(refuse)?;
        let (reply, answer) = oneshot::channel();
        let asked = driver.send(Input::Request(Request::MayRestart(reply)));
        let interval = match timeout(REPLY_TIMEOUT, answer).await {
            Ok(Ok(may)) if asked.is_ok() => match may.map_err(refuse)? {
                HeartbeatHandover::NewHelper(interval) => interval,
                HeartbeatHandover::SameHelper => return Ok(None),
            },
            _ => {
                let message = "the agent is still connecting to the other members, or is hung; see the agent log";
                return Err(RequestError { kind: ErrorKind::Timeout, message: message.to_owned() });
            }
        };
        let helper_config = HelperSettings { within, interval, ..self.helper_config.clone() };
        let spawned = tokio::task::spawn_blocking(move || HelperProcess::spawn(&helper_config)).await;
        let left = spawned.map_err(|error| refuse(error.to_string()))?;
        left.map(Some).map_err(|error| refuse(format!("{:#}", anyhow!(error))))
    }
}

/// Waits until a pair's pending failover is over, and returns whether there was one.
///
/// A new agent would start the wait before the fence from the beginning, and so prolong the outage.
async fn wait_for_fence(driver: &mpsc::UnboundedSender<Input>) -> bool {
    let pending = async || {
        let (reply, answer) = oneshot::channel();
        driver.send(Input::Request(Request::FencePending(reply))).is_ok()
            && matches!(timeout(REPLY_TIMEOUT, answer).await, Ok(Ok(true)))
    };
    if !pending().await {
        return false;
    }
    info!("reload is waiting until the other node is fenced");
    let deadline = Instant::now() + FENCE_TIMEOUT;
    while Instant::now() < deadline && pending().await {
        tokio::time::sleep(FENCE_INTERVAL).await;
    }
    true
}

/// Whether the next program could write its first files: if not, it would end, and the node would lose its groups.
fn check_space(data_dir: &Path) -> Result<(), String> {
    files::check_free_space(data_dir, START_BYTES).map_err(|error| {
        format!(
            "the new agent could not start because {} is not writable ({error}); free some space (`df -h {0}`, \
             `df -i {0}`) and try again",
            data_dir.display()
        )
    })
}

/// The orders of a keeper for this agent. `None` if this machine is no voter.
pub fn helper_config(config: &Config, incarnation: Incarnation, slots: &GateSlots) -> Option<HelperSettings> {
    let mine = config.me()?;
    let port = config.shared.port;
    let ends = |links: &[baton_config::Link]| links.iter().map(|l| SocketAddr::new(l.address, port)).collect();
    let others = config.shared.voters.values().filter(|v| v.id != mine.id);
    Some(HelperSettings {
        hello: HelperIdentity { incarnation, groups: slots.rows(), pid: 0 },
        bpffs: config.this.bpffs.clone(),
        cluster: config.shared.name.clone(),
        node: config.this.name.to_string(),
        me: mine.id,
        is_node: mine.role == Role::Node,
        digest: config.digest as u32,
        interval: config.shared.timing.interval_ns,
        hold: config.shared.timing.hold_ns(),
        links: ends(&mine.links),
        peers: others.map(|v| (v.id, ends(&v.links))).collect(),
        realtime: config.this.realtime,
        within: DEFAULT_TIMEOUT,
        socket: keeper::socket_path(&config.this.run_dir),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_data_dir_refuses_the_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(check_space(dir.path()), Ok(()));
        // Every write to it ends as on a full disk.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("space.new")).unwrap();
        let refused = check_space(dir.path()).unwrap_err();
        assert!(refused.contains("No space left") && refused.contains("df -h"), "{refused}");
    }

    #[tokio::test]
    async fn only_a_clean_exit_in_time_passes_the_validation() {
        let running = r#"{"cluster":"c","id":1,"port":1,"keys":[],"data_dir":"/","run_dir":"/","bpffs":"/"}"#;
        let running: Identity = serde_json::from_str(running).unwrap();
        let validate = async |script: &str, limit| {
            let arguments = vec!["-c".into(), script.into()];
            Executable { path: "/bin/sh".into(), name: "sh".into(), arguments }.validate(&running, limit).await
        };
        assert_eq!(validate("exit 0", CHECK_TIMEOUT).await, Ok(()));
        let floods = "head -c 1000000 /dev/zero | tr '\\0' x >&2; exit 2";
        for script in ["echo 'typo near --check' >&2; exit 2", "exit 1", "kill -SEGV $$", floods] {
            let refused = validate(script, CHECK_TIMEOUT).await.unwrap_err();
            assert!(refused.contains("would fail") && refused.len() < 2 * ERRORS_MAX, "{script}");
        }
        assert!(validate("exec sleep 60", Duration::from_millis(50)).await.unwrap_err().contains("did not finish"));
    }

    #[test]
    fn the_executable_is_the_running_binary_and_must_be_executable() {
        let executable = Executable::of_this_process().unwrap();
        assert_eq!(executable.path.canonicalize().unwrap(), env::current_exe().unwrap());
        assert_eq!(executable.check(), Ok(()));
        let gone = Executable { path: "/nonexistent/baton".into(), ..executable.clone() };
        assert!(gone.check().unwrap_err().contains("/nonexistent/baton"));
        let dir = Executable { path: "/".into(), ..executable };
        assert!(dir.check().unwrap_err().contains("not an executable file"));
    }
}
