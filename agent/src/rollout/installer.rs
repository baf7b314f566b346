//! Performs the steps of an installation. [`baton_cluster::rollout::installer`] decides which.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_host::{lock, workers};
use tokio::time::timeout;
use tracing::{debug, info};

use super::{
    Rollouts,
    fitness::Baseline,
    journal::{self, Progress},
    now,
};
use crate::{
    admin::AdminService,
    lifecycle::reload::{self, Method},
};
use baton_api::{Backend as _, resource_request::ResourceRequest};
use baton_cluster::{
    entry::Revision,
    ids::GroupId,
    rollout::installer::{self, AgentConfiguration, FileUser, Inspection, Member, ResourceReload, Step},
    time::Instant,
};
use baton_config::Config;
use baton_node::{GroupEvent, Input};
use baton_resources::{FileEffect, ReloadStep};
use baton_rollout::{
    bundle::{Bundle, FileVersion},
    document, effects, install,
    protocol::{MemberReply, MemberRequest},
    store,
};
use baton_serving::{
    executor::{INTERRUPTED, Job},
    node::{Snapshot, in_time},
};

/// The longest time for which a revert keeps a group from starting.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// See [`ResourceReload::IfStartedSoon`].
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);
/// This is half of the time for which the other members wait before they revert a change.
const CUTOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often an interrupted reload is repeated. One move can interrupt it three times: when the drain
/// begins, when the group stops, and when it returns.
const INTERRUPTIONS_MAX: usize = 10;

pub(super) type Installer = installer::Installer<Option<FileVersion>, Baseline>;
type Outcome = installer::Outcome<Option<FileVersion>, Baseline>;

/// A resource that must load a new file.
struct Reload {
    group: GroupId,
    resource: String,
    effect: FileEffect,
}

/// One attempt to install or undo a revision, with what its steps leave for later ones.
pub(super) struct Attempt<'a> {
    rollouts: &'a Arc<Rollouts>,
    service: &'a AdminService,
    snapshot: &'a Snapshot,
    revision: &'a Revision,
    /// The bundle of [`Step::Fetch`], with its hash.
    fetched: Option<(String, Bundle)>,
    /// The configuration of [`Step::ParseConfiguration`], and the running one before that step.
    target: Arc<Config>,
    /// The users of the files of [`Step::WriteFiles`].
    reloads: Vec<Reload>,
    paused: BTreeSet<GroupId>,
}

impl<'a> Attempt<'a> {
    pub fn new(
        rollouts: &'a Arc<Rollouts>,
        service: &'a AdminService,
        snapshot: &'a Snapshot,
        revision: &'a Revision,
    ) -> Self {
        let target = rollouts.running();
        Self {
            rollouts,
            service,
            snapshot,
            revision,
            fetched: None,
            target,
            reloads: Vec::new(),
            paused: BTreeSet::new(),
        }
    }

    /// Runs the installer until it finishes or a step fails. `changed_at` receives the time at which
    /// a new plan was recorded.
    pub async fn run(mut self, mut installer: Installer, changed_at: &mut Instant) -> Result<()> {
        while *installer.step() != Step::Finished {
            let result = self.perform(installer.step().clone(), installer.record().clone()).await;
            if result.is_err() {
                self.pause_starts_until(Instant::BOOT);
            } else if *installer.step() == Step::RecordPlan {
                *changed_at = now();
            }
            installer.observe(result?);
        }
        Ok(())
    }

    async fn perform(&mut self, step: Step, record: Progress) -> Result<Outcome> {
        let rollouts = self.rollouts;
        match step {
            Step::Fetch => {
                rollouts.blocking(|this| this.journal.create()).await?;
                let parts = store::parts(&self.snapshot.core.state().revisions.history);
                self.fetched = Some(rollouts.fetch_complete(parts).await?);
            }
            Step::AskPeers => return Ok(rollouts.ask_peers(self.snapshot).await),
            Step::Inspect { reverted } => return self.inspect(record, reverted).await,
            Step::InspectPrevious => {
                let revision = self.revision.clone();
                let contents =
                    rollouts.blocking(move |this| journal::previous_contents(&record, &this.running(), &revision));
                return Ok(Outcome::InspectedPrevious(contents.await?));
            }
            Step::Validate => {
                rollouts.validate(rollouts.target(&record).await?, record.writes).await?;
            }
            Step::TakeBaseline => return Ok(Outcome::Baseline(Baseline::take(self.service).await?)),
            Step::RecordPlan => {
                rollouts.blocking(|this| this.journal.begin(&this.running(), &this.file, record)).await?
            }
            Step::ParseConfiguration => {
                self.target = rollouts.target(&record).await?;
                let is_current = rollouts.store.config().has_same_settings(&self.target);
                return Ok(Outcome::Parsed(if is_current {
                    AgentConfiguration::Current
                } else {
                    AgentConfiguration::Outdated
                }));
            }
            Step::StopAddedServices => {
                self.paused = effects::changed_groups(&rollouts.running().shared, &self.target.shared);
                self.pause_starts_until(now() + PAUSE_MAX);
                rollouts.reconfigurer.stop_services_unknown_to(&self.target).await?;
            }
            Step::WriteFiles { pauses_starts } => {
                let target = Arc::clone(&self.target);
                self.reloads = rollouts.blocking(move |this| this.write(record, &target)).await?;
                if pauses_starts {
                    self.paused.extend(self.reloads.iter().map(|reload| reload.group.clone()));
                    self.pause_starts_until(now() + PAUSE_MAX);
                }
            }
            Step::ReloadAgent => {
                if reload::request(&rollouts.reloads, Method::InProcess, Some(Arc::clone(&self.target))).await.is_err()
                {
                    return Ok(Outcome::ReloadRefused);
                }
            }
            Step::RestartAgent => rollouts.restart_with(Arc::clone(&self.target)).await?,
            Step::ReloadResources => {
                if !record.writes.is_empty() {
                    rollouts.await_end_of_trial().await;
                }
                let reloads = std::mem::take(&mut self.reloads);
                rollouts.reload_resources(self.service, &self.target, reloads).await?;
            }
            Step::ResumeGroups => self.resume_groups(&record.baseline),
            Step::RecordLoaded => {
                *lock(&rollouts.installed) = Some(Arc::clone(&self.target));
                info!(revision = record.installation.number, "configuration installed");
                rollouts.blocking(|this| this.journal.set(record)).await?;
            }
            Step::Finished => {}
            Step::Failed(error) => return Err(error.into()),
        }
        Ok(Outcome::Done)
    }

    async fn inspect(&mut self, record: Progress, reverted: Option<String>) -> Result<Outcome> {
        let (name, mut bundle) = self.fetched.take().context("the bundle was not fetched")?;
        let revision = self.revision.clone();
        let history = &self.snapshot.core.state().revisions.history;
        let undone = history.iter().nth_back(1).map(|revision| revision.bundle.clone());
        let inspection = self.rollouts.blocking(move |this| {
            let running = this.running();
            let (node, base) = (running.this.id, journal::base(&record, &this.bundles()));
            let undone = undone.and_then(|name| this.bundles().get(&name).ok()).unwrap_or_default();
            // A file that was edited in place has the change before this node has installed it.
            let was_edited = |path: &Path| undone.managed(path).is_some_and(|it| install::is_installed(path, Some(it)));
            bundle.keep_originals_if(node, |path| base.files.contains_key(path) || was_edited(path));
            let permission = this.check_permission(|key| key.verify_revision(&revision));
            Ok(Inspection {
                agent: compare(&document::split(&running.text.0)?.0, &bundle.configuration),
                contents: journal::contents(&record, &running, name, bundle),
                file_has_reverted_text: reverted.is_some_and(|bundle| this.file_has(&bundle)),
                refusal: permission.err().map(|error| format!("{error:#}")),
            })
        });
        Ok(Outcome::Inspected(inspection.await?))
    }

    fn pause_starts_until(&self, until: Instant) {
        for group in &self.paused {
            self.rollouts.node.send_job(Job::PauseStarts(group.clone(), until.as_nanos()));
        }
    }

    fn resume_groups(&self, baseline: &Baseline) {
        self.pause_starts_until(Instant::BOOT);
        // The failures that the change has caused must not keep the groups off this node.
        for group in self.paused.iter().filter(|group| baseline.was_eligible(group)) {
            self.rollouts.node.send_job(Job::Cleanup(group.clone(), None));
            self.rollouts.node.send(Input::Group(group.clone(), GroupEvent::Cleanup));
        }
    }
}

/// The answer of a node is text, because it may cross the network.
fn is_interruption(error: &anyhow::Error) -> bool {
    error.to_string().ends_with(INTERRUPTED)
}

fn compare<T: PartialEq>(running: T, wanted: T) -> AgentConfiguration {
    if running == wanted { AgentConfiguration::Current } else { AgentConfiguration::Outdated }
}

impl Rollouts {
    pub(super) fn member(&self) -> Member {
        let running = self.running();
        Member {
            id: running.this.id,
            is_node: self.is_node(),
            is_externally_managed: running.this.managed_by.is_some(),
            predates_journal: self.journal.is_inherited,
        }
    }

    /// Forgets how to undo the installation, and removes the objects that no revision needs.
    pub(super) fn keep(&self, snapshot: &Snapshot) -> Result<()> {
        let progress = self.journal.get().kept();
        let history = snapshot.core.state().revisions.history.iter();
        let used =
            history.flat_map(|revision| revision.previous.iter().chain([&revision.bundle])).chain(&progress.bundle);
        if let Err(error) = self.bundles().prune(used, self.is_node()) {
            // Old objects only use space, and the next revision prunes them again.
            debug!(%error, "cannot prune the stored revisions");
        }
        self.journal.set(progress)
    }

    async fn target(self: &Arc<Self>, progress: &Progress) -> Result<Arc<Config>> {
        let Some(shared) = progress.configuration.clone() else { return Ok(self.running()) };
        self.blocking(move |this| this.with_shared(&shared).map(Arc::new)).await
    }

    /// Writes the files, and returns the resources that use them.
    fn write(&self, progress: Progress, target: &Config) -> Result<Vec<Reload>> {
        journal::write_files(&progress, &self.running(), &self.file)?;
        let paths: Vec<PathBuf> = progress.writes.into_keys().collect();
        let users = baton_resources::users_of(target, &paths).into_iter();
        let mut reloads: Vec<Reload> = users
            .map(|user| Reload { effect: user.hooks.effect(), group: user.group, resource: user.resource })
            .collect();
        reloads.dedup_by_key(|reload| (reload.group.clone(), reload.resource.clone()));
        Ok(reloads)
    }

    /// A new machine starts as a trial, which has no resources to reload. If it has missed the cutover, the agent
    /// that follows the trial repeats the installation's last steps.
    async fn await_end_of_trial(&self) {
        let settled = async {
            while self.migration.as_ref().is_some_and(|migration| migration.may_leave_trial()) {
                workers::tick().await;
            }
        };
        // After a later cutover, the status reports the files that a service has not loaded.
        timeout(CUTOVER_TIMEOUT, settled).await.ok();
    }

    async fn reload_resources(&self, service: &AdminService, config: &Config, reloads: Vec<Reload>) -> Result<()> {
        for reload in reloads.iter().filter(|reload| reload.effect != FileEffect::Immediate) {
            let mut result = self.reload_resource(service, config, reload).await;
            // A move or a failover says nothing about the change, and must not cause its revert.
            for _ in 0..INTERRUPTIONS_MAX {
                if result.as_ref().is_err_and(is_interruption) {
                    result = self.reload_resource(service, config, reload).await;
                }
            }
            result?;
        }
        Ok(())
    }

    /// Reloads a resource if it runs on this node now.
    async fn reload_resource(&self, service: &AdminService, config: &Config, reload: &Reload) -> Result<()> {
        let Reload { group, resource, effect } = reload;
        let snapshot = in_time(self.node.snapshot()).await?;
        let state = snapshot.core.state();
        let user = FileUser {
            is_managed: state.groups.contains_key(group) && !state.unmanaged(group).contains(resource),
            runs_on_standbys: config.shared.groups.get(group).is_some_and(|group| group.runs_on_standbys(resource)),
            is_owned_here: snapshot.owned_epoch(group).is_some(),
            group_has_started: snapshot.core.is_running(group),
        };
        match user.reload() {
            ResourceReload::Skip => return Ok(()),
            ResourceReload::Now => {}
            ResourceReload::IfStartedSoon => {
                let has_started = self.node.wait_for(|snapshot| snapshot.core.is_running(group));
                if timeout(ADOPTION_TIMEOUT, has_started).await.is_err() {
                    return Ok(());
                }
            }
        }
        let request = async |step| {
            let (group, resource) = (group.clone(), resource.clone());
            service.resource_request(ResourceRequest::Reload { group, resource, node: config.this.id, step }).await?;
            anyhow::Ok(())
        };
        if *effect == FileEffect::ReloadIfSupported
            && let Err(error) = request(ReloadStep::Validate).await
        {
            if is_interruption(&error) {
                return Err(error);
            }
            info!(%group, resource, %error, "resource was not reloaded");
            return Ok(());
        }
        request(ReloadStep::Apply).await
    }

    /// Returns the complete bundle of the last of these revisions, with its hash.
    async fn fetch_complete(self: &Arc<Self>, parts: &[Revision]) -> Result<(String, Bundle)> {
        let (newest, earlier) = parts.split_last().ok_or_else(|| anyhow::anyhow!("there is no revision"))?;
        let bundle = self.fetch_own_part(&newest.bundle).await?;
        if newest.plan.is_some() || !self.is_node() {
            return Ok((newest.bundle.clone(), bundle));
        }
        for revision in earlier {
            if let Err(error) = self.fetch_bundle(&revision.bundle).await {
                debug!(revision = revision.number, %error, "skipping the files of an old revision");
            }
        }
        let parts = parts.to_vec();
        self.blocking(move |this| {
            this.bundles().combine(&parts).and_then(|bundle| Ok((this.bundles().put(&bundle)?, bundle)))
        })
        .await
    }

    async fn ask_peers(self: &Arc<Self>, snapshot: &Snapshot) -> Outcome {
        let newest = snapshot.core.state().revisions.next_number() - 1;
        for peer in snapshot.peers().filter(|peer| snapshot.peer(*peer).digest == snapshot.digest()) {
            if let Ok(MemberReply::State(state)) = self.call(peer, MemberRequest::Inspect).await
                && (state.revision, state.running_digest) == (newest, snapshot.config().digest)
            {
                return Outcome::PeerRunsSameConfiguration;
            }
        }
        Outcome::NoPeerRunsSameConfiguration
    }

    /// Whether the configuration file has the text of a bundle.
    fn file_has(&self, bundle: &str) -> bool {
        let text = self.bundles().get(bundle).map(|bundle| bundle.configuration).ok();
        text.is_some() && text == journal::split_file(&self.file).map(|(shared, _)| shared)
    }
}
