//! Runs the `[[group.notify]]` scripts when a group's state on this node changes.
//!
//! The state is derived from the agent's status and compared with the last notified state, which is
//! stored in the run directory. A restart therefore repeats no notification, and a change that
//! happens while a script is running is notified afterwards.

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc, time::Duration};

use tokio::{
    sync::{self, oneshot, watch},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

use crate::{admin::AdminService, migration::rival};
use baton_api::status::{GroupStatus, StatusReport};
use baton_cluster::{ids::Epoch, placement::Ineligibility, service::Service};
use baton_config::{Arguments, Config, Group, GroupState, Notify};
use baton_host::process::ExitReason;
use baton_resources::{ResourceInfo, command_runner::CommandRunner};

/// The shortest and the longest interval between reads of the status.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a fault must last before it is notified. The lease may expire briefly.
const FAULT_DELAY: Duration = Duration::from_secs(1);
/// The priority of a node without a score. This is keepalived's default.
const DEFAULT_PRIORITY: i32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Change {
    state: GroupState,
    epoch: Epoch,
}

/// The task that runs the notify scripts of all groups.
#[derive(Debug)]
pub struct Notifications {
    end: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Notifications {
    pub fn start(service: Arc<AdminService>) -> Self {
        let (end, ended) = oneshot::channel();
        Self { end, task: tokio::spawn(run(service, ended)) }
    }

    /// Waits for the running scripts, and then notifies the `stop` state.
    pub async fn stop(self) {
        // Sending fails only if the task has already exited.
        self.end.send(()).ok();
        drop(self.task.await);
    }
}

async fn run(service: Arc<AdminService>, mut ended: oneshot::Receiver<()>) {
    let AdminService { store, history, node, rollouts, .. } = &*service;
    let rival_exited = Arc::new(sync::Notify::new());
    tokio::spawn(rival::watch(store.clone(), Arc::clone(&service.health), Arc::clone(&rival_exited)));
    let (mut configs, mut events) = (store.subscribe(), history.subscribe());
    let (mut tasks, mut groups) = (JoinSet::new(), BTreeMap::<String, watch::Sender<Option<Change>>>::new());
    // When each group's fault began.
    let mut faults = BTreeMap::<String, Instant>::new();
    let mut has_had_quorum = false;
    let mut config = None;
    loop {
        let current = store.config();
        if config.replace(current.digest) != Some(current.digest) {
            // Running scripts finish first. The new tasks read the state that was notified last.
            groups.clear();
            while tasks.join_next().await.is_some() {}
            for group in local_groups(&current) {
                let (sender, changes) = watch::channel(None);
                groups.insert(group.id.to_string(), sender);
                tasks.spawn(run_on_changes(NotifyScripts::of(&current, group), changes));
            }
        }
        // The restarts of a cutover are no change of state.
        let is_in_cutover = rollouts.migration.as_ref().is_some_and(|migration| migration.is_in_progress());
        if !groups.is_empty()
            && !is_in_cutover
            && let Ok(status) = timeout(MAX_POLL_INTERVAL, node.status()).await
            && (has_had_quorum || status.quorum)
        {
            has_had_quorum = true;
            for group in &status.groups {
                let Some((sender, state)) = groups.get(&group.name).zip(state(&status, group)) else { continue };
                if state != GroupState::Fault {
                    faults.remove(&group.name);
                } else if faults.entry(group.name.clone()).or_insert_with(Instant::now).elapsed() < FAULT_DELAY {
                    continue;
                }
                publish_change(sender, Change { state, epoch: group.epoch });
            }
        }
        // An event only triggers the next read of the status.
        let next = async {
            sleep(MIN_POLL_INTERVAL).await;
            drop(timeout(MAX_POLL_INTERVAL, events.recv()).await);
        };
        tokio::select! {
            () = next, if !groups.is_empty() => {}
            Ok(()) = configs.changed() => {}
            // The last thing that the scripts have heard is keepalived's STOP.
            () = rival_exited.notified() => {
                groups.clear();
                while tasks.join_next().await.is_some() {}
                if let Err(error) = local_groups(&current).try_for_each(|group| assume(&current, group, GroupState::Stop)) {
                    warn!(%error, "cannot repeat the notifications after keepalived has exited");
                }
                config = None;
            }
            _ = &mut ended => break,
        }
    }
    let stop = Some(Change { state: GroupState::Stop, epoch: 0 });
    for sender in groups.values() {
        sender.send_replace(stop);
    }
    drop(groups);
    while tasks.join_next().await.is_some() {}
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

/// How long [`Notifications::stop`] may take.
pub fn stop_limit(config: &Config) -> Duration {
    let at_stop = |group: &Group| -> u64 { group.notifies.iter().map(|n| n.timeout_ns).fold(0, u64::saturating_add) };
    Duration::from_nanos(local_groups(config).map(at_stop).max().unwrap_or(0))
}

fn local_groups(config: &Config) -> impl Iterator<Item = &Group> {
    let groups = config.shared.groups.values();
    groups.filter(|group| !group.notifies.is_empty() && group.nodes.contains(&config.this.id))
}

/// Returns a group's state on this node, or `None` during a transition.
fn state(status: &StatusReport, group: &GroupStatus) -> Option<GroupState> {
    if group.owner.as_ref() == Some(&status.node) {
        if !status.lease.held {
            return Some(GroupState::Fault);
        }
        return match status.state_of(group) {
            // The script may be what starts the service, or what makes the node reachable.
            Service::Serving | Service::Starting | Service::Unreachable if group.serving_here => {
                Some(GroupState::Owner)
            }
            // The group will either recover here or leave this node.
            _ => None,
        };
    }
    // A node also refuses a group while stopping it, which is not a fault.
    let broken =
        group.runs.iter().filter(|on| on.node == status.node).any(|on| {
            on.run.blocked.is_some() || on.run.resources.iter().any(|resource| resource.last_error.is_some())
        });
    // A script may have restarted the service, and would do so again at the next change of state.
    let is_restarting = status.conditions.iter().any(|condition| {
        condition.is(&baton_cluster::health::catalog::SERVICE_RESTARTING)
            && condition.is_on(&status.node)
            && condition.subject.group() == Some(&group.name)
    });
    let failed = |why: &Ineligibility| match why {
        Ineligibility::Refuses => broken,
        // The service of a degraded node works, and a script might stop it.
        Ineligibility::Unready => !is_restarting && !group.needs_force.contains(&status.node),
        Ineligibility::InterfaceDown
        | Ineligibility::CheckFailed
        | Ineligibility::NoLease
        | Ineligibility::Outdated => true,
        _ => false,
    };
    let is_faulty = group.obstacles.get(&status.node).is_some_and(|reasons| reasons.iter().any(failed));
    Some(if is_faulty || !status.quorum { GroupState::Fault } else { GroupState::Standby })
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
