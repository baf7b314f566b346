//! A trial beside keepalived or Pacemaker, the cutover and the rollback. [`baton_migration`] makes the
//! decisions, and this module does the I/O on the main thread.

mod driver;
mod keepalived;
mod network;
mod observer;
mod old_daemon;
mod orders;
mod pacemaker;
mod peers;
mod probes;
mod record;
mod steps;
mod survey;
mod units;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
};

use anyhow::Result;
use tokio::sync::{Notify, mpsc, watch};

pub use self::{network::announce_own_mac, record::Record};
use crate::{
    lifecycle::{blocked_threads::write_in_time, executable::Executable, reload::ReloadRequest},
    reports::Reports,
};
use baton_cluster::{
    health::catalog,
    ids::{GroupId, VoterId},
};
use baton_config::{Config, OldDaemon};
use baton_host::{lock, workers};
use baton_migration::{
    Survey,
    history::Journal,
    progress::{Progress, Side},
};
use baton_serving::{configuration::active::ConfigStore, health::local::LocalHealth, node::NodeHandle};
use baton_telemetry::recorder::Recorder;

/// The parts of the agent that a migration uses.
pub struct Agent {
    pub store: ConfigStore,
    pub node: NodeHandle,
    pub reports: Arc<dyn Reports>,
    pub health: Arc<LocalHealth>,
    pub recorder: Recorder,
    pub reloads: mpsc::UnboundedSender<ReloadRequest>,
    pub executable: Executable,
}

pub struct Migration {
    agent: Agent,
    old_daemon: OldDaemon,
    /// What is on the disk. A change is sent to the other members immediately.
    record: watch::Sender<Record>,
    /// Held while the record is changed and written.
    writing: tokio::sync::Mutex<()>,
    known: Mutex<Knowledge>,
    /// Wakes the driver after an order, or after a report of another member.
    news: Notify,
}

/// What is learned again after a restart.
#[derive(Default)]
struct Knowledge {
    survey: Survey,
    /// The digest of a configuration whose requirements this machine meets.
    checked_digest: Option<u64>,
    held: BTreeSet<GroupId>,
    journal: Journal,
    peers: BTreeMap<VoterId, peers::Heard>,
}

impl Migration {
    /// Must be called before the core starts, which then never finds this node eligible by mistake.
    pub fn new(record: Record, agent: Agent) -> Arc<Self> {
        let migration = Self {
            agent,
            old_daemon: record.old_daemon,
            record: watch::Sender::new(record),
            writing: tokio::sync::Mutex::default(),
            known: Mutex::default(),
            news: Notify::new(),
        };
        migration.publish_holds();
        Arc::new(migration)
    }

    pub async fn run(self: Arc<Self>) {
        let config = self.config();
        if config.is_trial() {
            workers::spawn(Arc::clone(&self).observe());
            workers::spawn(Arc::clone(&self).repeat_survey());
        }
        for peer in config.peers() {
            workers::spawn(Arc::clone(&self).stay_in_contact(peer.id));
        }
        if self.is_node() {
            workers::spawn(Arc::clone(&self).watch_owners());
        }
        self.drive().await;
    }

    pub fn is_in_progress(&self) -> bool {
        !self.record.borrow().progress.is_finished()
    }

    /// Whether this trial may be about to end, as that of a new machine does if the others have cut over.
    pub fn may_leave_trial(&self) -> bool {
        self.may_have_missed_cutover() || (self.config().is_trial() && self.is_in_progress())
    }

    /// Whether the old daemon is about to get the groups back, or would if one failed.
    pub fn may_return_groups(&self) -> bool {
        let progress = self.progress();
        !progress.is_finished() && (progress.may_undo || progress.attempt.target == Side::OldDaemon)
    }

    fn config(&self) -> Arc<Config> {
        self.agent.store.config()
    }

    fn is_node(&self) -> bool {
        let config = self.config();
        crate::rollout::is_node(&config, config.this.id)
    }

    fn record(&self) -> Record {
        self.record.borrow().clone()
    }

    fn progress(&self) -> Progress {
        self.record.borrow().progress.clone()
    }

    fn known(&self) -> MutexGuard<'_, Knowledge> {
        lock(&self.known)
    }

    /// Changes the record, if the change reaches the disk.
    async fn update(&self, change: impl FnOnce(&mut Record)) -> Result<()> {
        let _writing = self.writing.lock().await;
        let mut record = self.record();
        change(&mut record);
        let config = self.config();
        let written = write_in_time(move || record.write(&config).map(|()| record)).await;
        self.record.send_replace(written.map_err(anyhow::Error::msg)??);
        self.publish_holds();
        Ok(())
    }

    /// Keeps groups from moving to this node while another node may have their VIPs without a gate. A new
    /// machine also waits, because it starts as a trial even if the others have cut over.
    fn publish_holds(&self) {
        let config = self.config();
        let progress = self.progress();
        let may_be_behind = self.may_have_missed_cutover();
        let node = &*config.this.name;
        let mut holds = Vec::new();
        for group in config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id)) {
            let is_elsewhere = progress.attempt.owners.get(&group.id).is_some_and(|owner| *owner != config.this.id);
            if may_be_behind || (is_elsewhere && !progress.is_finished()) {
                let text = format!("{node} takes no group until the members agree on which daemon serves");
                holds.push(catalog::CUTOVER_HOLD.about(&group.id, text).on(node));
            }
        }
        self.agent.health.publish(catalog::CUTOVER_HOLD.code, holds);
    }
}
