//! Brings this member's files, its agent and its resources to a revision.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, PoisonError},
    time::Duration,
};

use anyhow::Result;
use tokio::time::timeout;
use tracing::{debug, info};

use super::{
    Rollouts,
    fitness::Baseline,
    journal::{self, Progress},
};
use crate::{
    admin::{AdminService, in_time},
    executor::Job,
    lifecycle::reload::{self, Method},
    node::Snapshot,
};
use baton_api::{Backend as _, resource_request::ResourceRequest};
use baton_cluster::{
    entry::{Purpose, Revision},
    ids::{GroupId, MILLISECOND, Nanos},
    rollout::Installation,
};
use baton_config::Config;
use baton_host::clock;
use baton_node::{GroupEvent, Input};
use baton_resources::{FileEffect, ReloadStep};
use baton_rollout::{
    bundle::Bundle,
    document, effects,
    protocol::{MemberReply, MemberRequest},
    store,
};

/// The longest time for which a revert keeps a group from starting.
const PAUSE_MAX: Nanos = 10_000 * MILLISECOND;

const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);

/// A resource that must load a new file.
struct Reload {
    group: GroupId,
    resource: String,
    effect: FileEffect,
}

impl Rollouts {
    /// Decides what a revision changes on this member, and records that.
    pub(super) async fn begin(
        self: &Arc<Self>,
        service: &AdminService,
        snapshot: &Snapshot,
        revision: &Revision,
        is_supervised: bool,
    ) -> Result<()> {
        let (running, me, mut before) = (self.running(), snapshot.me(), self.journal.get());
        let revisions = &snapshot.core.state().revisions;
        let is_pending = revisions.pending_for(me).is_some() || before.installation.unconfirmed.is_some();
        let installation = Installation::installing(revision, is_supervised);
        if !is_pending && (running.this.managed_by.is_some() || !self.is_node()) {
            return self.blocking(|this| this.journal.set(Progress { installation, ..Progress::default() })).await;
        }
        if self.journal.is_inherited && before.bundle.is_none() {
            before.installation.number = revisions.installed.get(&me).copied().unwrap_or(0);
        }
        let (name, bundle) = self.fetch_complete(store::parts(&revisions.history)).await?;
        let has_validated = revision.validated_by.contains(&me) && is_pending;
        // A new machine has received a configuration that may be newer than the revision.
        let takes_configuration = has_validated || (is_pending && !self.peers_run_this_configuration(snapshot).await);
        let reverted =
            revisions.history.iter().nth_back(1).filter(|_| revision.purpose() == Some(Purpose::Revert)).cloned();
        let signed = revision.clone();
        let plan = move |this: &Self| {
            let mut next = before.followed_by(&running, installation, (&name, &bundle));
            let differs = document::split(&running.text.0)?.0 != bundle.configuration || before.configuration.is_some();
            if !takes_configuration || !(differs || reverted.is_some_and(|reverted| this.file_has(&reverted))) {
                next.configuration = None;
            }
            match this.check_permission(|key| key.verify_revision(&signed)) {
                // A member that already has everything needs no permission, but does not adopt the bundle.
                Err(_) if next.writes.is_empty() && next.configuration.is_none() => {
                    (next.bundle, next.installation.unconfirmed) = (before.bundle, None);
                }
                permitted => permitted?,
            }
            Ok(next)
        };
        let mut next = self.blocking(plan).await?;
        if !has_validated && !next.is_revert && (next.configuration.is_some() || !next.writes.is_empty()) {
            self.validate(self.target(&next).await?, next.writes.clone()).await?;
        }
        if is_supervised && self.is_node() {
            next.baseline = Baseline::take(service).await?;
        }
        self.blocking(move |this| this.journal.begin(&this.running(), &this.file, next)).await
    }

    /// Carries out what the journal has recorded. After a restart in place, the next agent calls this again.
    pub(super) async fn complete(self: &Arc<Self>, service: &AdminService) -> Result<()> {
        let progress = self.journal.get();
        let target = self.target(&progress).await?;
        let mut reverted = BTreeSet::new();
        let loaded = self.write_and_load(service, &target, progress.is_revert, &mut reverted).await;
        self.pause_starts(&reverted, 0);
        loaded?;
        *self.installed.lock().unwrap_or_else(PoisonError::into_inner) = Some(target);
        // The failures that the change has caused must not keep the groups off this node.
        for group in reverted.into_iter().filter(|group| progress.baseline.was_eligible(group)) {
            self.node.send_job(Job::Cleanup(group.clone(), None));
            self.node.send(Input::Group(group, GroupEvent::Cleanup));
        }
        info!(revision = progress.installation.number, "configuration installed");
        let installation = Installation { is_loaded: true, ..progress.installation };
        let done =
            Progress { installation, bundle: progress.bundle, baseline: progress.baseline, ..Progress::default() };
        self.blocking(|this| this.journal.set(done)).await
    }

    /// `paused` receives the groups whose starts a revert has paused.
    async fn write_and_load(
        self: &Arc<Self>,
        service: &AdminService,
        target: &Arc<Config>,
        is_revert: bool,
        paused: &mut BTreeSet<GroupId>,
    ) -> Result<()> {
        let (running, next) = (self.running(), Arc::clone(target));
        if is_revert {
            *paused = effects::changed_groups(&running.shared, &target.shared);
            self.pause_starts(paused, clock::now() + PAUSE_MAX);
            // A new service may need its new files to stop.
            self.reconfigurer.stop_services_unknown_to(target).await?;
        }
        let reloads = self.blocking(move |this| this.write(&next)).await?;
        if is_revert {
            paused.extend(reloads.iter().map(|reload| reload.group.clone()));
            self.pause_starts(paused, clock::now() + PAUSE_MAX);
        }
        if target.digest != running.digest
            && reload::request(&self.reloads, Method::InProcess, Some(Arc::clone(target))).await.is_err()
        {
            self.restart_with(Arc::clone(target)).await?;
        }
        self.reload_resources(service, target, reloads).await
    }

    fn pause_starts(&self, groups: &BTreeSet<GroupId>, until: Nanos) {
        groups.iter().for_each(|group| self.node.send_job(Job::PauseStarts(group.clone(), until)));
    }

    /// Forgets how to undo the installation, and removes the objects that no revision needs.
    pub(super) fn keep(&self, snapshot: &Snapshot) -> Result<()> {
        let mut progress = self.journal.get();
        progress.installation.unconfirmed = None;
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
    fn write(&self, target: &Config) -> Result<Vec<Reload>> {
        let progress = self.journal.get();
        progress.write_files(&self.running(), &self.file)?;
        let paths: Vec<PathBuf> = progress.writes.into_keys().collect();
        let users = baton_resources::users_of(target, &paths).into_iter();
        let mut reloads: Vec<Reload> = users
            .map(|user| Reload { effect: user.hooks.effect(), group: user.group, resource: user.resource })
            .collect();
        reloads.dedup_by_key(|reload| (reload.group.clone(), reload.resource.clone()));
        Ok(reloads)
    }

    async fn reload_resources(&self, service: &AdminService, config: &Config, reloads: Vec<Reload>) -> Result<()> {
        for Reload { group, resource, effect } in reloads {
            let snapshot = in_time(self.node.snapshot()).await?;
            let (state, everywhere) = (
                snapshot.core.state(),
                config.shared.groups.get(&group).is_some_and(|group| group.runs_on_standbys(&resource)),
            );
            let runs = state.groups.contains_key(&group) && (everywhere || snapshot.owned_epoch(&group).is_some());
            if effect == FileEffect::Immediate || !runs || state.unmanaged(&group).contains(&resource) {
                continue;
            }
            if !everywhere && !snapshot.core.is_running(&group) {
                // After a restart in place, the service is being adopted and still has its old files. A
                // start that takes longer may be failing, and must not hold up its repair.
                let has_started = self.node.wait_for(|snapshot| snapshot.core.is_running(&group));
                if timeout(ADOPTION_TIMEOUT, has_started).await.is_err() {
                    continue;
                }
            }
            let request = |step| {
                service.resource_request(ResourceRequest::Reload {
                    group: group.clone(),
                    resource: resource.clone(),
                    node: config.this.id,
                    step,
                })
            };
            if effect == FileEffect::ReloadIfSupported
                && let Err(error) = request(ReloadStep::Validate).await
            {
                info!(%group, resource, %error, "resource was not reloaded");
            } else {
                request(ReloadStep::Apply).await?;
            }
        }
        Ok(())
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

    /// Whether a member that has installed the newest revision runs what this one does. If that is
    /// not the revision's configuration, an operator has since edited all members by hand.
    async fn peers_run_this_configuration(self: &Arc<Self>, snapshot: &Snapshot) -> bool {
        let newest = snapshot.core.state().revisions.next_number() - 1;
        for peer in snapshot.peers().filter(|peer| snapshot.peer(*peer).digest == snapshot.digest()) {
            if let Ok(MemberReply::State(state)) = self.call(peer, MemberRequest::Inspect).await
                && (state.revision, state.running_digest) == (newest, snapshot.config().digest)
            {
                return true;
            }
        }
        false
    }

    /// Whether the configuration file has a revision's text, because the operator edited it in place.
    fn file_has(&self, revision: &Revision) -> bool {
        let text = self.bundles().get(&revision.bundle).map(|bundle| bundle.configuration).ok();
        text.is_some() && text == journal::split_file(&self.file).map(|(shared, _)| shared)
    }
}
