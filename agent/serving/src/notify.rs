//! Runs the `[[group.notify]]` scripts when a group's state on this node changes.
//!
//! The state is derived from the published facts and compared with the last notified state, which is
//! stored in the run directory. A restart therefore repeats no notification, and a change that
//! happens while a script is running is notified afterwards.

use std::{collections::BTreeMap, fs, io, path::PathBuf, time::Duration};

use tokio::{
    sync::{self, watch},
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};
use tracing::{info, warn};

use crate::{components::Facts, configuration::active::ConfigStore, node::NodeHandle};
use baton_cluster::{
    health::catalog,
    ids::{Epoch, GroupId},
    placement::Ineligibility,
    service::Service,
};
use baton_config::{Arguments, Config, Group, GroupState, Notify};
use baton_host::{process::ExitReason, workers};
use baton_resources::{ResourceInfo, command_runner::CommandRunner};

/// The shortest interval between two evaluations.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long a fault must last before it is notified. The lease may expire briefly.
const FAULT_DELAY: Duration = Duration::from_secs(1);
/// The priority of a node without a score. This is keepalived's default.
const DEFAULT_PRIORITY: i32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    state: GroupState,
    epoch: Epoch,
}

/// What other workers tell the one that runs the scripts.
#[derive(Debug, Default)]
pub struct Notifications {
    /// The last thing that the scripts have heard is then keepalived's STOP.
    pub rival_exited: sync::Notify,
    stopping: watch::Sender<bool>,
    stopped: sync::Notify,
}

impl Notifications {
    /// Waits for the running scripts, and then notifies the `stop` state.
    pub async fn stop(&self, config: &Config) {
        self.stopping.send_replace(true);
        if local_groups(config).next().is_some() && timeout(stop_limit(config), self.stopped.notified()).await.is_err()
        {
            warn!("the notify scripts did not finish before the agent's exit");
        }
    }

    /// The restarts of a cutover are no change of state.
    pub async fn run(&self, store: &ConfigStore, node: &NodeHandle, is_in_cutover: &dyn Fn() -> bool) {
        let mut configs = store.subscribe();
        let mut news = node.board.news();
        let mut stopping = self.stopping.subscribe();
        let mut tasks = GroupTasks::default();
        let mut has_had_quorum = false;
        loop {
            let config = store.config();
            tasks.configure(&config).await;
            if let Some(facts) = node.board.latest()
                && !is_in_cutover()
                && !facts.snapshot.lifecycle.is_exiting()
            {
                has_had_quorum |= facts.snapshot.core.quorum().is_held();
                if has_had_quorum {
                    tasks.update(&facts);
                }
            }
            let evaluated = Instant::now();
            let fault_due =
                tasks.faults.values().map(|began| *began + FAULT_DELAY).filter(|due| *due > evaluated).min();
            tokio::select! {
                Ok(()) = news.changed(), if !tasks.groups.is_empty() => {}
                () = workers::tick(), if !tasks.groups.is_empty() => {}
                () = sleep_until(fault_due.unwrap_or(evaluated)), if fault_due.is_some() => {}
                Ok(()) = configs.changed() => {}
                () = self.rival_exited.notified() => tasks.assume_stop(&config).await,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
            }
            sleep_until(evaluated + MIN_INTERVAL).await;
        }
        for sender in tasks.groups.values() {
            sender.send_replace(Some(Change { state: GroupState::Stop, epoch: 0 }));
        }
        tasks.finish().await;
        self.stopped.notify_one();
        std::future::pending().await
    }
}

/// One task for each group that has scripts.
#[derive(Default)]
struct GroupTasks {
    digest: Option<u64>,
    groups: BTreeMap<GroupId, watch::Sender<Option<Change>>>,
    running: Vec<JoinHandle<()>>,
    /// When each group's fault began.
    faults: BTreeMap<GroupId, Instant>,
}

impl GroupTasks {
    /// The new tasks read the state that was notified last.
    async fn configure(&mut self, config: &Config) {
        if self.digest == Some(config.digest) {
            return;
        }
        self.finish().await;
        self.digest = Some(config.digest);
        for group in local_groups(config) {
            let (sender, changes) = watch::channel(None);
            self.groups.insert(group.id.clone(), sender);
            self.running.push(workers::spawn(run_on_changes(NotifyScripts::of(config, group), changes)));
        }
    }

    /// Waits for the running scripts.
    async fn finish(&mut self) {
        self.digest = None;
        self.groups.clear();
        futures::future::join_all(self.running.drain(..)).await;
    }

    async fn assume_stop(&mut self, config: &Config) {
        self.finish().await;
        if let Err(error) = local_groups(config).try_for_each(|group| assume(config, group, GroupState::Stop)) {
            warn!(%error, "cannot repeat the notifications after keepalived has exited");
        }
    }

    fn update(&mut self, facts: &Facts) {
        for (id, sender) in &self.groups {
            let Some(state) = state(facts, id) else { continue };
            if state != GroupState::Fault {
                self.faults.remove(id);
            } else if self.faults.entry(id.clone()).or_insert_with(Instant::now).elapsed() < FAULT_DELAY {
                continue;
            }
            let epoch = facts.snapshot.core.state().groups.get(id).map_or(0, |group| group.epoch);
            publish_change(sender, Change { state, epoch });
        }
    }
}

/// Records the state that another daemon has told a group's scripts, so that only a change is notified.
pub fn assume(config: &Config, group: &Group, state: GroupState) -> io::Result<()> {
    fs::write(record_file(config, group), state.as_str())
}

fn record_file(config: &Config, group: &Group) -> PathBuf {
    config.this.run_dir.join(format!("{}.notified", group.id))
}

/// Wakes the group's task only if the state has changed. A failover between other nodes changes
/// only the epoch.
fn publish_change(sender: &watch::Sender<Option<Change>>, change: Change) {
    sender.send_if_modified(|known| {
        let changed = known.map(|known| known.state) != Some(change.state);
        *known = Some(change);
        changed
    });
}

/// How long [`Notifications::stop`] may take, for the running scripts and for those of the `stop` state.
pub fn stop_limit(config: &Config) -> Duration {
    let at_stop = |group: &Group| -> u64 { group.notifies.iter().map(|n| n.timeout_ns).fold(0, u64::saturating_add) };
    Duration::from_nanos(local_groups(config).map(at_stop).max().unwrap_or(0).saturating_mul(2))
}

fn local_groups(config: &Config) -> impl Iterator<Item = &Group> {
    let groups = config.shared.groups.values();
    groups.filter(|group| !group.notifies.is_empty() && group.nodes.contains(&config.this.id))
}

/// Returns a group's state on this node, or `None` during a transition.
fn state(facts: &Facts, group: &GroupId) -> Option<GroupState> {
    let snapshot = &facts.snapshot;
    let core = &snapshot.core;
    if !snapshot.config().shared.groups.contains_key(group) {
        return None;
    }
    if snapshot.owned_epoch(group).is_some() {
        if !snapshot.holds_lease() {
            return Some(GroupState::Fault);
        }
        return match facts.group(group).state {
            // The script may be what starts the service, or what makes the node reachable.
            Service::Serving | Service::Starting | Service::Unreachable if snapshot.is_gate_open(group) => {
                Some(GroupState::Owner)
            }
            // The group will either recover here or leave this node.
            _ => None,
        };
    }
    // A node also refuses a group while stopping it, which is not a fault.
    let broken = facts
        .runs
        .get(group)
        .is_some_and(|run| run.blocked.is_some() || run.resources.iter().any(|resource| resource.last_error.is_some()));
    // A script may have restarted the service, and would do so again at the next change of state.
    let is_restarting = core.conditions_of(snapshot.me()).iter().any(|(held, _)| {
        held.condition.is(&catalog::SERVICE_RESTARTING) && held.condition.subject.group() == Some(&*group.0)
    });
    let obstacles = snapshot.own_obstacles(group);
    let is_degraded = obstacles == [Ineligibility::Unready]
        && core.report_of(snapshot.me()).is_some_and(|report| report.degraded.contains(group));
    let failed = |why: &Ineligibility| match why {
        Ineligibility::Refuses => broken,
        // The service of a degraded node works, and a script might stop it.
        Ineligibility::Unready => !is_restarting && !is_degraded,
        Ineligibility::InterfaceDown
        | Ineligibility::CheckFailed
        | Ineligibility::NoLease
        | Ineligibility::Outdated => true,
        _ => false,
    };
    Some(if obstacles.iter().any(failed) || !core.quorum().is_held() { GroupState::Fault } else { GroupState::Standby })
}

async fn run_on_changes(scripts: NotifyScripts, mut changes: watch::Receiver<Option<Change>>) {
    // The last change is received even after the sender is dropped.
    while changes.changed().await.is_ok() {
        let change = *changes.borrow_and_update();
        if let Some(change) = change {
            scripts.call(change).await;
        }
    }
}

struct NotifyScripts {
    group: String,
    node: String,
    priority: i32,
    /// The file that holds the last notified state.
    record: PathBuf,
    scripts: Vec<(Notify, CommandRunner)>,
}

impl NotifyScripts {
    fn of(config: &Config, group: &Group) -> Self {
        let script = |notify: &Notify| {
            let common = ResourceInfo::of_track(config, group, &notify.name);
            let runner = CommandRunner::new(common.file("notify.log"), common.file("notify"));
            (notify.clone(), runner.as_user(notify.user.clone()))
        };
        Self {
            group: group.id.to_string(),
            node: config.this.name.to_string(),
            priority: group.prefer.get(&config.this.id).copied().unwrap_or(DEFAULT_PRIORITY),
            record: record_file(config, group),
            scripts: group.notifies.iter().map(script).collect(),
        }
    }

    /// Runs the scripts for a state one after another, unless that state was the last one notified.
    async fn call(&self, Change { state, epoch }: Change) {
        if fs::read_to_string(&self.record).is_ok_and(|known| known == state.as_str()) {
            return;
        }
        for (notify, runner) in self.scripts.iter().filter(|(notify, _)| notify.on.contains(&state)) {
            let name = format!("{}/{}", self.group, notify.name);
            let called = runner.call(self.command_line(notify, state), self.environment(notify, state, epoch));
            match timeout(Duration::from_nanos(notify.timeout_ns), called).await {
                Ok(Ok(answer)) if answer.ended == ExitReason::Code(0) => {
                    info!(script = %name, state = %state.as_str(), "notify script completed")
                }
                Ok(Ok(answer)) => {
                    warn!(script = %name, state = %state.as_str(), error = %answer.describe(), "notify script failed")
                }
                Ok(Err(error)) => warn!(script = %name, %error, "cannot run notify script"),
                Err(_late) => {
                    warn!(script = %name, state = %state.as_str(), "notify script timed out and was killed")
                }
            }
        }
        // An atomic write that fails would keep the previous state, and so skip the scripts when that
        // state returns. An empty record only repeats them.
        if let Err(error) = fs::write(&self.record, state.as_str()) {
            warn!(
                file = %self.record.display(),
                %error,
                "cannot record the notified state; notify scripts will run again after a restart"
            );
        }
    }

    fn command_line(&self, notify: &Notify, state: GroupState) -> Vec<String> {
        let mut arguments = notify.command.clone();
        if notify.arguments == Arguments::Keepalived {
            let state = match state {
                GroupState::Owner => "MASTER",
                GroupState::Standby => "BACKUP",
                GroupState::Fault => "FAULT",
                GroupState::Stop => "STOP",
            };
            arguments.extend(["INSTANCE", &self.group, state, &self.priority.to_string()].map(str::to_owned));
        }
        arguments
    }

    /// Returns Baton's variables, and those that Pacemaker's alert agents expect.
    fn environment(&self, notify: &Notify, state: GroupState, epoch: Epoch) -> Vec<(String, String)> {
        let (task, code) = match state {
            GroupState::Owner => ("start", "0"),
            GroupState::Standby | GroupState::Stop => ("stop", "0"),
            GroupState::Fault => ("monitor", "1"),
        };
        let epoch = epoch.to_string();
        let given = notify.environment.iter().map(|(name, value)| (name.clone(), value.clone()));
        [
            ("BATON_GROUP", self.group.as_str()),
            ("BATON_NODE", &self.node),
            ("BATON_STATE", state.as_str()),
            ("BATON_EPOCH", &epoch),
            ("CRM_alert_kind", "resource"),
            ("CRM_alert_version", "1.1.0"),
            ("CRM_alert_node", &self.node),
            ("CRM_alert_rsc", &self.group),
            ("CRM_alert_task", task),
            ("CRM_alert_interval", "0"),
            ("CRM_alert_desc", if code == "0" { "ok" } else { "error" }),
            ("CRM_alert_status", "0"),
            ("CRM_alert_target_rc", "0"),
            ("CRM_alert_rc", code),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into_iter()
        .chain(given)
        .collect()
    }
}
