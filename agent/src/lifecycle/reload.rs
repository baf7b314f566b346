//! Handles a reload: applies the configuration in this process if that is possible, and otherwise
//! prepares a restart during which a helper sends the heartbeats (docs/internals/safety.md, rule
//! 10).

use std::{
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use anyhow::anyhow;
use baton_config::Config;
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};
use tracing::{info, warn};

use super::{
    blocked_threads,
    executable::Executable,
    reconfigure::{self, Reconfigurer},
};
use crate::lifecycle::preflight::Identity;
use baton_api::RequestError;
use baton_cluster::{
    ids::{MILLISECOND, Nanos, Role},
    pair::FenceAttempt,
};
use baton_host::{files, secrets, tasks::spawn_blocking};
use baton_kernel::{Kernel, Tables};
use baton_restart_helper::{HelperIdentity, HelperProcess, HelperSettings};
use baton_serving::{
    configuration::active::ConfigStore,
    fencing::network::Plan,
    network::vip_lifetimes,
    node::{NodeHandle, Snapshot, in_time, settings},
};
use baton_telemetry::{
    notice::{Notice, NoticeKind},
    recorder::Recorder,
};

/// How long the restart helper sends heartbeats unless the request says otherwise.
pub const DEFAULT_TIMEOUT: Nanos = 10_000 * MILLISECOND;
/// How long the validation may sleep. It waits for the metadata action of fence agents and OCF agents.
pub const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a restart waits for a pending fence. It then proceeds, because the new configuration
/// may be the fix.
const FENCE_TIMEOUT: Duration = Duration::from_secs(20);
const FENCE_INTERVAL: Duration = Duration::from_millis(100);
/// What an agent writes before it serves: its incarnation, a log segment's header and the VIP
/// history.
const START_BYTES: usize = 1 << 20;
/// The time for the response to reach the client before the process exits.
const REPLY_FLUSH_TIME: Duration = Duration::from_millis(30);

#[derive(Clone, Copy, Debug)]
pub enum Method {
    /// Applies the configuration in this process, or fails.
    InProcess,
    /// Executes the installed binary. With `exit`, a process manager must start it.
    Restart { timeout: Nanos, exit: bool },
}

#[derive(Debug)]
pub struct ReloadRequest {
    pub method: Method,
    /// The configuration of a rollout, which has been validated. Without it, the files are read.
    pub config: Option<Arc<Config>>,
    pub reply: Option<oneshot::Sender<Result<String, RequestError>>>,
}

/// Asks the main thread's loop for a reload, and waits for its response.
pub async fn request(
    reloads: &mpsc::UnboundedSender<ReloadRequest>,
    method: Method,
    config: Option<Arc<Config>>,
) -> Result<String, RequestError> {
    let (reply, response) = oneshot::channel();
    drop(reloads.send(ReloadRequest { method, config, reply: Some(reply) }));
    response.await.unwrap_or_else(|_| Err("the agent is already stopping or reloading".to_owned().into()))
}

/// How heartbeats continue during a restart.
#[derive(Debug, PartialEq, Eq)]
enum Handover {
    NewHelper,
    /// The helper of the previous restart is still sending them.
    SameHelper,
}

pub struct Reloader {
    pub executable: Executable,
    /// What a restart that has begun will execute.
    pub next: OnceLock<Executable>,
    /// The configuration file, and the member name from the command line.
    pub source: (PathBuf, Option<String>),
    /// False if the agent has dropped the capabilities that resources may need.
    pub is_privileged: bool,
    pub node: NodeHandle,
    pub kernel: Arc<Kernel>,
    pub store: ConfigStore,
    pub reconfigurer: Arc<Reconfigurer>,
    pub recorder: Recorder,
}

impl Reloader {
    /// Handles a request, and returns whether it has succeeded. A restart has only begun by then.
    pub async fn handle(&self, ReloadRequest { method, config, reply }: ReloadRequest) -> bool {
        let Method::Restart { timeout, exit } = method else {
            let applied = self.apply_in_process(config).await;
            let is_applied = applied.is_ok();
            drop(reply.map(|reply| reply.send(applied)));
            return is_applied;
        };
        let prepared = self.prepare_restart(timeout, config).await;
        if let Err(refused) = &prepared {
            // Validation errors quote the configuration file, and the status page shows events to
            // anyone.
            let text = match refused.message.split_once('\n') {
                Some((summary, errors)) => format!("{summary} {}", secrets::quote_output(errors)),
                None => refused.message.clone(),
            };
            self.recorder.notice(Notice::new(NoticeKind::ReloadFailed, text));
        }
        if let Some(reply) = reply {
            let how = if exit { "is exiting so that it can be restarted" } else { "is reloading" };
            let text = format!("the agent {how}; heartbeats continue for up to {} ms", timeout / MILLISECOND);
            drop(reply.send(prepared.as_ref().map(|_| text).map_err(RequestError::clone)));
            sleep(REPLY_FLUSH_TIME).await;
        }
        let Ok((executable, helper)) = prepared else { return false };
        self.next.get_or_init(|| executable);
        self.node.restart(helper);
        true
    }

    /// After any error the caller falls back to a restart, which reports what the operator must
    /// fix.
    async fn apply_in_process(&self, given: Option<Arc<Config>>) -> Result<String, RequestError> {
        let old = self.store.config();
        let is_validated = given.is_some();
        let loaded = if is_validated { given } else { self.read_files().await };
        let new = loaded
            .filter(|new| self.executable.is_running() && reconfigure::is_possible(&old, new, self.is_privileged));
        let new = new.ok_or_else(|| "this change needs a restart of the agent".to_owned())?;
        if !is_validated {
            self.validate(&self.executable).await?;
            self.check_new_vips(&new).await?;
            // The validation has read the file again.
            if self.read_files().await.is_none_or(|again| again.digest != new.digest) {
                return Err("the configuration file changed during its validation".to_owned().into());
            }
        }
        let snapshot = in_time(self.node.snapshot()).await?;
        if check_state(&snapshot)? != Handover::NewHelper || !snapshot.core.is_started() {
            return Err("the agent has not joined the cluster yet".to_owned().into());
        }
        let limit = Duration::from_nanos(settings::stop_timeout(&old) + DEFAULT_TIMEOUT);
        if let Err(error) = timeout(limit, self.reconfigurer.apply(new)).await.map_err(anyhow::Error::from).flatten() {
            let error = format!("{error:#}");
            warn!(error, "cannot apply the configuration in the running agent");
            return Err(error.into());
        }
        info!("configuration applied without a restart");
        Ok("the configuration was applied without restarting the agent".to_owned())
    }

    async fn read_files(&self) -> Option<Arc<Config>> {
        let (file, name) = self.source.clone();
        let loaded =
            spawn_blocking(move || baton_config::load(&file, name.as_deref(), baton_resources::parsers()).ok());
        Some(Arc::new(loaded.await.ok()??.config.in_mode_of(&self.store.config())))
    }

    /// Fails if another machine has a new VIP.
    async fn check_new_vips(&self, new: &Config) -> Result<(), String> {
        let running = self.store.config();
        // A node that has another configuration already may be that machine.
        let mut nodes = running.peers().filter(|peer| peer.role == Role::Node);
        let is_ahead = |snapshot: &Snapshot, node| {
            snapshot.receives_heartbeats(node) && snapshot.peer(node).digest != running.digest as u32
        };
        if self.node.latest().is_none_or(|snapshot| nodes.any(|node| is_ahead(&snapshot, node.id))) {
            return Ok(());
        }
        let test = baton_serving::reachability::test_new_vips(Some(&running), new).await;
        for problem in &test.warnings {
            warn!(problem, "a new VIP may be in use");
        }
        if let Some(problem) = test.missing_target {
            return Err(format!("nothing was changed, because {problem}"));
        }
        match test.in_use.first() {
            Some(found) => {
                Err(format!("nothing was changed, because {found}; correct the VIP, or remove it from that machine"))
            }
            None => Ok(()),
        }
    }

    async fn validate(&self, executable: &Executable) -> Result<(), String> {
        let config = self.store.config();
        // The files may add a service that the running configuration lacks.
        let loading = self.read_files().await.as_ref().unwrap_or(&config).shared.reload_timeout();
        executable.validate(&Identity::of(&config), CHECK_TIMEOUT + loading).await?;
        blocked_threads::write_in_time(move || check_space(&config.this.data_dir)).await?
    }

    /// Checks that the next agent can start, and starts the restart helper unless one is running.
    async fn prepare_restart(
        &self,
        timeout: Nanos,
        config: Option<Arc<Config>>,
    ) -> Result<(Executable, Option<HelperProcess>), RequestError> {
        self.executable.check()?;
        let mut executable = self.executable.clone();
        if let Some(config) = &config {
            executable = executable.with_config(config).map_err(|error| format!("{error:#}"))?;
        }
        if let Some(thread) = blocked_threads::find_blocked_thread().await {
            let message = format!(
                "cannot reload while thread \"{thread}\" is blocked on disk I/O, because all groups would fail over; \
                 find the disk with `dmesg`, and try again when it responds"
            );
            return Err(message.into());
        }
        self.validate(&executable).await?;
        if config.is_none()
            && let Some(new) = self.read_files().await
        {
            self.check_new_vips(&new).await?;
        }
        if self.wait_for_fence().await {
            // The file may have changed during the wait.
            self.validate(&executable).await?;
        }

        let snapshot = in_time(self.node.snapshot()).await?;
        let is_cut_off =
            !snapshot.is_current() && !snapshot.lifecycle.is_adopting() && !snapshot.lifecycle.is_exiting();
        if config.is_some() && is_cut_off {
            // A revision keeps this agent from rejoining. Its gates are closed, so there is nothing to keep.
            return Ok((executable, None));
        }
        if !snapshot.datapath.acknowledges_heartbeats && snapshot.core.settings().role == Role::Arbiter {
            // An arbiter has no lease to keep.
            return Ok(check_state(&snapshot).map(|_| (executable, None))?);
        }
        let handover = check_state(&snapshot)?;
        let running = self.store.config();
        let extended = spawn_blocking(move || vip_lifetimes::extend_for_restart(&running, timeout)).await;
        if let Ok(Err(error)) = extended {
            warn!(%error, "cannot renew the VIPs; they end if the restart takes more than a few seconds");
        }
        if handover == Handover::SameHelper {
            return Ok((executable, None));
        }
        let settings = helper_settings(&snapshot, &self.kernel.tables(), timeout);
        let spawned =
            spawn_blocking(move || HelperProcess::spawn(&settings)).await.map_err(|error| error.to_string())?;
        Ok((executable, Some(spawned.map_err(|error| format!("{:#}", anyhow!(error)))?)))
    }

    /// Waits until a pair's pending failover is over, and returns whether there was one. A new
    /// agent would start the wait before the fence from the beginning, and so prolong the outage.
    async fn wait_for_fence(&self) -> bool {
        let is_pending = async || in_time(self.node.snapshot()).await.is_ok_and(|snapshot| is_fence_pending(&snapshot));
        if !is_pending().await {
            return false;
        }
        info!("reload is waiting until the other node is fenced");
        let deadline = Instant::now() + FENCE_TIMEOUT;
        while Instant::now() < deadline && is_pending().await {
            sleep(FENCE_INTERVAL).await;
        }
        true
    }
}

/// Checks that the agent can be reloaded now without interrupting its groups.
fn check_state(snapshot: &Snapshot) -> Result<Handover, String> {
    let (core, is_adopting) = (&snapshot.core, snapshot.lifecycle.is_adopting());
    let moving =
        core.state().groups.iter().find(|(_, group)| group.movement.is_some_and(|it| it.involves(snapshot.me())));
    if snapshot.lifecycle.is_exiting() {
        Err("the agent is already stopping or reloading".to_owned())
    } else if !core.is_started() && core.pair_status().is_some_and(|pair| pair.contact_lost_at.is_some()) {
        // The operator may be fixing the fence device, which is the only way to end the wait.
        Ok(if is_adopting { Handover::SameHelper } else { Handover::NewHelper })
    } else if is_adopting || !(core.is_started() || baton_node::has_no_vote(core, snapshot.view.raft)) {
        Err("the agent has just started and has not rejoined the cluster yet; try again in a moment".to_owned())
    } else if let Some(group) = core.awaits_own_fence() {
        Err(format!("group {group} has not stopped on this node; try again when it has, or when the node is fenced"))
    } else if let Some((group, _)) = moving {
        Err(format!("group {group} is moving from or to this node; try again when the move has finished"))
    } else {
        Ok(Handover::NewHelper)
    }
}

/// Returns whether the other node's groups wait for a fence that is scheduled or running, and has
/// not failed yet.
fn is_fence_pending(snapshot: &Snapshot) -> bool {
    snapshot.core.pair_status().is_some_and(|pair| {
        let is_planned = pair.fence_at.is_some() || pair.attempt != FenceAttempt::None;
        is_planned && pair.failed.is_none() && snapshot.core.state().owns_any(pair.other)
    })
}

/// Checks that the next agent can write its first files. Otherwise the node would lose its groups.
fn check_space(data_dir: &Path) -> Result<(), String> {
    files::check_free_space(data_dir, START_BYTES).map_err(|error| {
        format!(
            "the new agent could not start because {} is not writable ({error}); free some space (`df -h {0}`, \
             `df -i {0}`) and try again",
            data_dir.display()
        )
    })
}

fn helper_settings(snapshot: &Snapshot, tables: &Tables, timeout: Nanos) -> HelperSettings {
    let (config, settings) = (snapshot.config(), snapshot.core.settings());
    let addresses = |member| config.shared.endpoints(member);
    HelperSettings {
        hello: HelperIdentity { incarnation: settings.incarnation, groups: snapshot.active.slots.rows(), pid: 0 },
        bpffs: config.this.bpffs.clone(),
        memory: tables.memory().map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()),
        cluster: config.shared.name.clone(),
        node: config.this.name.to_string(),
        me: settings.me,
        is_node: settings.role == Role::Node,
        digest: snapshot.digest(),
        interval: snapshot.datapath.heartbeat_interval,
        hold: snapshot.core.hold_ns(),
        links: config.me().map(addresses).unwrap_or_default(),
        peers: config.peers().map(|peer| (peer.id, addresses(peer))).collect(),
        realtime: config.this.realtime,
        within: timeout,
        socket: baton_restart_helper::socket_path(&config.this.run_dir),
        tie_breaker: snapshot.core.lease_limit().and_then(|_| serde_json::to_string(&Plan::of(config)).ok()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{B, C, Fixture, cluster, pair, three_nodes};
    use baton_cluster::{entry::Entry, ids::VoterId};
    use baton_node::Lifecycle;

    #[test]
    fn a_full_data_dir_refuses_the_restart() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(check_space(dir.path()), Ok(()));
        // Every write to /dev/full fails with ENOSPC.
        std::os::unix::fs::symlink("/dev/full", dir.path().join("space.new")).unwrap();
        let refused = check_space(dir.path()).unwrap_err();
        assert!(refused.contains("No space left") && refused.contains("df -h"), "{refused}");
    }

    #[test]
    fn a_reload_is_refused_until_the_agent_has_rejoined() {
        assert!(check_state(&Fixture::unstarted(&cluster()).snapshot()).unwrap_err().contains("has just started"));
        let mut node = Fixture::new(&cluster());
        assert_eq!(check_state(&node.snapshot()), Ok(Handover::NewHelper));
        node.lifecycle = Lifecycle::new(true);
        assert!(check_state(&node.snapshot()).unwrap_err().contains("has just started"));
    }

    #[test]
    fn a_member_without_a_vote_may_reload() {
        let mut node = Fixture::unstarted(&cluster());
        let voters = vec![(B, Role::Node), (C, Role::Arbiter), (VoterId(4), Role::Node)];
        node.apply(Entry::Configure { voters, groups: Vec::new(), lease_ns: node.core.settings().timing.lease_ns });
        assert_eq!(check_state(&node.snapshot()), Ok(Handover::NewHelper));
    }

    #[test]
    fn only_a_move_that_involves_this_node_refuses_a_reload() {
        let mut node = Fixture::new(&three_nodes());
        let movement = node.prepare_move(B);
        assert!(check_state(&node.snapshot()).unwrap_err().contains("group web is moving"));
        node.complete_move(movement, false);
        node.prepare_move(C);
        assert_eq!(check_state(&node.snapshot()), Ok(Handover::NewHelper));
    }

    #[test]
    fn a_node_that_waits_for_its_partner_may_reload_and_keeps_its_helper() {
        let mut node = Fixture::unstarted(&pair());
        assert!(check_state(&node.snapshot()).is_err());
        node.disconnect(B);
        assert_eq!(check_state(&node.snapshot()), Ok(Handover::NewHelper));
        node.lifecycle = Lifecycle::new(true);
        assert_eq!(check_state(&node.snapshot()), Ok(Handover::SameHelper));
    }

    #[test]
    fn a_restart_waits_for_the_fence_of_an_owner_until_it_has_failed() {
        let mut owner = Fixture::new(&pair());
        owner.disconnect(B);
        assert!(!is_fence_pending(&owner.snapshot()), "no group waits for this fence");

        let mut node = Fixture::new(&pair());
        node.hand_over(B);
        assert!(!is_fence_pending(&node.snapshot()));
        node.disconnect(B);
        assert!(is_fence_pending(&node.snapshot()));
        node.now = node.core.pair_status().unwrap().fence_at.unwrap().as_nanos();
        assert!(is_fence_pending(&node.snapshot()));
        node.core.on_power_off(node.now, 1, Err("timed out".to_owned()));
        assert!(!is_fence_pending(&node.snapshot()));
    }
}
