//! Installs the newest revision when it is this member's turn, and reverts one that has failed or
//! was not confirmed.
//!
//! Progress is recorded only in the Raft log, and every step can be repeated. An agent that was
//! killed or has restarted in place therefore begins again and completes what is missing.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{RESTART, Rollouts, blocking, candidate, is_ready};
use crate::{
    admin::AdminService,
    lifecycle::reload::{self, Method},
    node::Snapshot,
};
use baton_api::{Backend as _, resource_request::ResourceRequest};
use baton_cluster::{
    entry::{Revision, RevisionEntry},
    ids::VoterId,
};
use baton_host::clock;
use baton_resources::ReloadStep;
use baton_rollout::{bundle::Bundle, document, effects, install::install};

/// How long an installation may keep failing, or a member be down in its turn, before the revert.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a member waits for each running member before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(120);
/// A revision that is older than this is in use, and is not reverted for a member that returns.
const REVERT_AGE_MAX_SECONDS: u64 = 1_200;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LATE_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Longer than any heartbeat interval.
const DIGEST_DELAY: Duration = Duration::from_secs(2);

/// How long something has been the case.
#[derive(Debug)]
struct Timer<K>(Option<(K, Instant)>);

impl<K: PartialEq> Timer<K> {
    fn elapsed(&mut self, key: K) -> Duration {
        self.0.take_if(|(known, _)| *known != key);
        self.0.get_or_insert((key, Instant::now())).1.elapsed()
    }
}

impl Rollouts {
    /// Keeps the text of the running configuration up to date, until the agent exits.
    pub async fn follow_reloads(self: Arc<Self>) {
        let mut changes = self.store.subscribe();
        loop {
            let this = Arc::clone(&self);
            // Without the text, a revert restores the file as it is when the change begins.
            drop(blocking(move || this.remember_running_text()).await);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Follows the revisions in the log until the agent exits.
    pub async fn follow_revisions(self: Arc<Self>, service: Arc<AdminService>) {
        let (mut snapshots, mut waiting, mut failing) = (self.node.subscribe(), Timer(None), Timer(None));
        while snapshots.changed().await.is_ok() {
            let Some(snapshot) = snapshots.borrow_and_update().clone().filter(|it| is_ready(it)) else { continue };
            let revisions = &snapshot.core.state().revisions;
            let Some(newest) = revisions.newest() else { continue };
            let (number, me) = (newest.number, snapshot.me());
            let trial = newest.trial_ends.map(|_| {
                format!("revision {number} of the configuration is on trial; keep it with `baton config confirm`")
            });
            service.health.set("trial", trial);
            if newest.trial_ends.is_some_and(|end| clock::unix_time() >= end) {
                self.revert(newest, "it was not confirmed in time").await;
            } else if revisions.pending_for(me).is_none() {
                service.health.set("revision", None);
            } else if let Some(earlier) = blocker(&snapshot, newest, &mut waiting) {
                if let Err(reason) = earlier {
                    self.revert(newest, &reason).await;
                }
            } else if let Err(error) = self.install(&snapshot, newest, &service).await {
                let (error, failed_for) = (format!("{error:#}"), failing.elapsed(number));
                if failed_for < FAILURE_TIMEOUT {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
                warn!(revision = number, error, "cannot install the configuration");
                // The status page is public, and the error may quote the files.
                let problem = format!(
                    "{} cannot install revision {number} of the configuration; see its agent log",
                    snapshot.name(me)
                );
                service.health.set("revision", Some(problem.clone()));
                if may_revert(newest) && newest.validated_by.contains(&me) {
                    self.revert(newest, &problem).await;
                } else {
                    let is_superseded = |last: &Option<Arc<Snapshot>>| {
                        last.as_ref().is_some_and(|last| last.core.state().revisions.next_number() > number + 1)
                    };
                    drop(timeout(LATE_RETRY_INTERVAL, snapshots.wait_for(is_superseded)).await);
                }
            }
        }
    }

    async fn revert(&self, revision: &Revision, reason: &str) {
        let Some(entry) = baton_rollout::revert(revision, self.store.config().this.name.to_string(), reason) else {
            return;
        };
        match self.propose(entry).await {
            Ok(()) => warn!(revision = revision.number, reason, "reverting the configuration"),
            // Another member came first, or there is no quorum.
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }

    async fn install(self: &Arc<Self>, snapshot: &Snapshot, newest: &Revision, service: &AdminService) -> Result<()> {
        let (me, running) = (snapshot.me(), self.store.config());
        if let Some(refusal) = running.this.refusal_of_changes() {
            bail!(refusal);
        }
        let mut bundle = self.missed_files(snapshot).await?;
        if self.is_edited_since(&bundle, newest).await? {
            let this = Arc::clone(self);
            bundle.configuration = blocking(move || Ok(document::split(&this.read()?)?.0)).await?;
        } else if !newest.validated_by.contains(&me) {
            candidate::validate(self, bundle.clone()).await?;
        }
        let (this, files) = (Arc::clone(self), bundle.clone());
        let new = blocking(move || {
            install(&files, &this.file)?;
            this.remember_running_text()?;
            this.parse(&this.read()?)
        });
        let new = new.await?;
        if new.digest != running.digest && reload::request(&self.reloads, Method::InProcess).await.is_err() {
            reload::request(&self.reloads, RESTART).await?;
            // The next agent continues from here.
            return std::future::pending().await;
        }
        let latest = self.node.snapshot().await;
        for group in new.shared.groups.values().filter(|group| group.nodes.contains(&me)) {
            let (settings, files) = (group.clone(), bundle.clone());
            let resources = blocking(move || Ok(effects::reloaded_resources(&settings, &files))).await?;
            let runs = |name: &String| group.runs_on_standbys(name) || latest.owned_epoch(&group.id).is_some();
            for resource in resources.into_iter().filter(runs) {
                let request = |step| ResourceRequest::Reload {
                    group: group.id.clone(),
                    resource: resource.clone(),
                    node: me,
                    step,
                };
                match service.resource_request(request(ReloadStep::Validate)).await {
                    Ok(_) => drop(service.resource_request(request(ReloadStep::Apply)).await?),
                    Err(error) if resource == baton_config::HAPROXY => return Err(error.into()),
                    // Most services have no reload, and read the file at their next start.
                    Err(error) => info!(group = %group.id, resource, %error, "resource was not reloaded"),
                }
            }
        }
        self.propose(RevisionEntry::Installed { number: newest.number, member: me }).await?;
        info!(revision = newest.number, "configuration installed");
        Ok(())
    }

    /// Returns the newest configuration, with the files of all revisions that this member has missed.
    async fn missed_files(self: &Arc<Self>, snapshot: &Snapshot) -> Result<Bundle> {
        let (revisions, mut merged) = (&snapshot.core.state().revisions, Bundle::default());
        let installed = revisions.installed.get(&snapshot.me()).copied().unwrap_or(0);
        for revision in
            revisions.history.iter().filter(|it| it.number > installed && it.members.contains(&snapshot.me()))
        {
            let bundle = self.fetch(&revision.bundle).await?;
            merged.configuration = bundle.configuration;
            merged.files.extend(bundle.files);
        }
        Ok(merged)
    }

    /// Whether an operator has edited the files by hand since the revision: a member that has
    /// installed it now runs the same configuration as this one, and that is not the revision's.
    async fn is_edited_since(self: &Arc<Self>, bundle: &Bundle, revision: &Revision) -> Result<bool> {
        let agrees = async || {
            let snapshot = self.node.snapshot().await;
            let installed = &snapshot.core.state().revisions.installed;
            snapshot.peers().any(|peer| {
                installed.get(&peer) == Some(&revision.number)
                    && snapshot.receives_heartbeats(peer)
                    && snapshot.peer(peer).digest == snapshot.digest()
            })
        };
        let (this, shared) = (Arc::clone(self), bundle.configuration.clone());
        let parsed = blocking(move || this.parse(&document::join(&shared, &document::split(&this.read()?)?.1)));
        if parsed.await?.digest == self.store.config().digest || !agrees().await {
            return Ok(false);
        }
        sleep(DIGEST_DELAY).await;
        Ok(agrees().await)
    }
}

fn may_revert(revision: &Revision) -> bool {
    revision.previous.is_some() && clock::unix_time().saturating_sub(revision.time) < REVERT_AGE_MAX_SECONDS
}

/// Returns `Some` while an earlier member has its turn. The error is the reason to revert: that
/// member may be down because of the revision, and the next one must not follow it.
fn blocker(
    snapshot: &Snapshot,
    revision: &Revision,
    timer: &mut Timer<(u64, VoterId, bool)>,
) -> Option<Result<(), String>> {
    let earlier = revision.members.iter().copied().take_while(|member| *member != snapshot.me());
    let mut pending = earlier.filter(|member| snapshot.core.state().revisions.pending_for(*member).is_some());
    let is_awaited = |member: &VoterId| {
        revision.validated_by.contains(member) && (may_revert(revision) || snapshot.receives_heartbeats(*member))
    };
    let member = pending.find(is_awaited)?;
    let is_up = snapshot.receives_heartbeats(member);
    if timer.elapsed((revision.number, member, is_up)) < if is_up { TURN_TIMEOUT } else { FAILURE_TIMEOUT } {
        return Some(Ok(()));
    }
    may_revert(revision).then(|| Err(format!("{} did not install it in time", snapshot.name(member))))
}
