//! The agent's part in changing the configuration, the files and the key of all members from one
//! machine. [`baton_rollout`] describes the steps, and [`baton_cluster::rollout`] makes the decisions.

mod candidate;
mod drift;
mod driver;
mod fitness;
mod installer;
mod journal;
mod keys;
mod requests;
mod secret_files;
pub mod set_aside;
mod transfer;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use anyhow::{Result, anyhow, bail, ensure};
use tokio::sync::mpsc;

pub use self::journal::Journal;
use crate::{
    drill::Drills,
    lifecycle::{
        executable::Executable,
        reconfigure::Reconfigurer,
        reload::{self, DEFAULT_TIMEOUT, Method, ReloadRequest},
    },
    migration::Migration,
    reports::Reports,
};
use baton_cluster::{
    entry::{Entry, RevisionEntry},
    ids::{Role, VoterId},
    protocol::Protocol,
    time::Instant,
};
use baton_config::Config;
use baton_host::{clock, lock, tasks::spawn_blocking, workers};
use baton_rollout::{
    admin_key::{AdminKey, Permit},
    document,
    protocol::{self, Record},
    store::Store,
};
use baton_serving::{
    configuration::active::ConfigStore,
    node::{NodeHandle, Snapshot, in_time},
};

pub struct Rollouts {
    pub store: ConfigStore,
    pub node: NodeHandle,
    pub reports: Arc<dyn Reports>,
    pub executable: Executable,
    /// The configuration file, as an absolute path.
    pub file: PathBuf,
    pub is_privileged: bool,
    pub reloads: mpsc::UnboundedSender<ReloadRequest>,
    pub reconfigurer: Arc<Reconfigurer>,
    pub migration: Option<Arc<Migration>>,
    pub drills: Arc<Drills>,
    pub journal: Journal,
    /// The last installed configuration. If only its comments are new, the agent has not reloaded.
    pub installed: Mutex<Option<Arc<Config>>>,
    /// Held while the key file is read and replaced.
    pub key_lock: Mutex<()>,
}

/// Whether the agent has rejoined the cluster, and is not about to leave it.
pub fn is_ready(snapshot: &Snapshot) -> bool {
    snapshot.is_current() && !snapshot.lifecycle.is_adopting() && !snapshot.lifecycle.is_exiting()
}

fn now() -> Instant {
    Instant::from_nanos(clock::now())
}

pub fn is_node(config: &Config, member: VoterId) -> bool {
    config.shared.voters.get(&member).is_some_and(|member| member.role == Role::Node)
}

impl Rollouts {
    pub fn record(&self, snapshot: &Snapshot) -> Record {
        let state = snapshot.core.state();
        let members = state.revisions.newest().into_iter().flat_map(|newest| newest.members.iter().copied());
        Record {
            history: state.revisions.history.clone(),
            queue: state.revisions.queue().collect(),
            joining: state.revisions.joining.iter().copied().collect(),
            rotation: state.revisions.rotation.as_ref().map(|rotation| rotation.key),
            pending: members.filter(|member| state.revisions.pending_for(*member).is_some()).collect(),
            former: state.former.keys().copied().collect(),
            vacant: state.replaced.keys().copied().filter(|member| state.is_vacant(*member)).collect(),
            being_replaced: state.being_replaced(),
            file: self.file.clone(),
            store: self.bundles(),
            running: protocol::encode(self.running().text.0.as_bytes()),
        }
    }

    /// Signs and commits an operator's entry.
    pub async fn submit(self: &Arc<Self>, entry: RevisionEntry) -> Result<()> {
        let snapshot = in_time(self.node.snapshot()).await?;
        let is_old = |peer: &VoterId| {
            snapshot.receives_heartbeats(*peer)
                && snapshot.core.report_of(*peer).is_some_and(|report| report.protocol < Protocol::OPERATIONS)
        };
        if matches!(entry, RevisionEntry::Commit(_) | RevisionEntry::Rotate(_))
            && let Some(old) = snapshot.peers().find(is_old)
        {
            bail!("{} runs an older version of Baton; upgrade it first", snapshot.name(old));
        }
        ensure!(
            self.is_node() || snapshot.config().shared.admin_key_file.is_none(),
            "an arbiter has no admin key; run this command on a node"
        );
        let signed = self.blocking(move |this| this.sign(entry)).await?;
        self.propose(signed).await
    }

    fn sign(&self, mut entry: RevisionEntry) -> Result<RevisionEntry> {
        let mut key = self.admin_key()?;
        match &mut entry {
            RevisionEntry::Commit(revision) => {
                if key.is_none() {
                    // The revision may introduce the key, and a node that has loaded it needs a signed revert.
                    let next = self.with_shared(&self.bundles().get(&revision.bundle)?.configuration)?;
                    ensure!(
                        self.is_node() || next.shared.admin_key_file.is_none(),
                        "only a node can introduce an admin key"
                    );
                    key = AdminKey::read(&next, &self.file)?;
                }
                if let (Some(key), Some(plan), Some(previous)) = (key, &mut revision.plan, &revision.previous) {
                    plan.signature =
                        Some(key.sign(&Permit::Revision { number: revision.number, bundle: &revision.bundle })?);
                    plan.revert_signature =
                        Some(key.sign(&Permit::Revision { number: revision.number + 1, bundle: previous })?);
                }
            }
            RevisionEntry::Rotate(rotation) => {
                rotation.signature = key.map(|key| key.sign(&Permit::Rotation { key: rotation.key })).transpose()?
            }
            _ => {}
        }
        Ok(entry)
    }

    /// Appends an entry, and returns when this member has applied it.
    async fn propose(&self, entry: RevisionEntry) -> Result<()> {
        self.node.commit(Entry::Revision(entry)).await
    }

    /// Restarts the agent in place, and returns only if that is refused.
    async fn restart_with(&self, config: Arc<Config>) -> Result<()> {
        reload::request(&self.reloads, Method::Restart { timeout: DEFAULT_TIMEOUT, exit: false }, Some(config)).await?;
        std::future::pending().await
    }

    /// Runs file I/O off the main thread.
    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let this = Arc::clone(self);
        workers::step(workers::OPERATION_LIMIT, spawn_blocking(move || work(&this))).await?
    }

    fn bundles(&self) -> Store {
        Store::in_data_dir(&self.store.config().this.data_dir)
    }

    fn is_node(&self) -> bool {
        let config = self.store.config();
        is_node(&config, config.this.id)
    }

    fn admin_key(&self) -> Result<Option<AdminKey>> {
        AdminKey::read(&self.store.config(), &self.file)
    }

    /// Fails unless this member takes orders from others, and the order has the signature that it requires.
    fn check_permission(&self, verify: impl FnOnce(AdminKey) -> Result<()>) -> Result<()> {
        if let Some(refusal) = self.store.config().this.refusal_of_changes() {
            bail!(refusal);
        }
        self.admin_key()?.map_or(Ok(()), verify)
    }

    fn running(&self) -> Arc<Config> {
        let (active, installed) = (self.store.config(), lock(&self.installed));
        installed.clone().filter(|installed| installed.digest == active.digest).unwrap_or(active)
    }

    /// Validates a shared configuration with this member's running `[this]` section.
    fn with_shared(&self, shared: &str) -> Result<Config> {
        self.parse(&document::join(shared, &document::split(&self.running().text.0)?.1))
    }

    fn parse(&self, text: &str) -> Result<Config> {
        let running = self.store.config();
        let loaded = baton_config::check_text(
            &self.file,
            text,
            Some(&running.this.name),
            &running.key,
            baton_resources::parsers(),
        );
        loaded.map(|loaded| loaded.config.in_mode_of(&running)).map_err(|error| anyhow!("{error:#}"))
    }
}
