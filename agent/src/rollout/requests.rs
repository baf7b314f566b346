//! Authenticates and executes the requests of commands and of other members.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{FutureExt as _, future::BoxFuture};
use tokio::time::timeout;

use super::{Rollouts, is_node, is_ready};
use crate::{lifecycle::blocked_threads::write_in_time, migration::Migration};
use baton_cluster::{ids::VoterId, protocol::Protocol};
use baton_rollout::{
    bundle::{Bundle, FileEntry, FileVersion},
    document, install,
    protocol::{MemberReply, MemberRequest, MemberState},
};
use baton_serving::{
    groups::{replica_log::LocalServer, runtime_changes},
    health::target_probes,
    member_calls::Requests,
};

/// How long an agent that has just started may take to rejoin.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The context of a sealed request. That of a reply is its request, so that none can be replayed.
const REQUEST: &str = "request";

impl Requests for Rollouts {
    fn send(self: Arc<Self>, to: VoterId, request: MemberRequest) -> BoxFuture<'static, Result<MemberReply>> {
        async move { self.call(to, request).await }.boxed()
    }

    fn answer(self: Arc<Self>, from: VoterId, request: MemberRequest) -> BoxFuture<'static, Result<MemberReply>> {
        async move { self.receive(from, request).await }.boxed()
    }
}

impl Rollouts {
    /// Executes a request on any member. The future is boxed because requests cause further ones.
    pub fn call(self: &Arc<Self>, member: VoterId, request: MemberRequest) -> BoxFuture<'_, Result<MemberReply>> {
        async move {
            let config = self.store.config();
            if member == config.this.id {
                return self.execute(member, request).await;
            }
            let needs_key = is_node(&config, member) && !request.is_unprivileged();
            let key = if needs_key { self.blocking(Self::admin_key).await? } else { None };
            let Some(key) = key else { return self.node.exchange.call(&self.node, member, request).await };
            // An agent that cannot decode a sealed request would blame the key.
            let protocol = self.node.latest().and_then(|snapshot| Some(snapshot.core.report_of(member)?.protocol));
            ensure!(
                protocol.is_none_or(|protocol| protocol >= request.protocol()),
                "it runs an older version of Baton; upgrade it first"
            );
            let sealed = key.seal(&request, REQUEST)?;
            match self.node.exchange.call(&self.node, member, MemberRequest::Sealed(sealed.clone())).await? {
                MemberReply::Sealed(reply) => {
                    key.open::<Result<_, String>>(&reply, &sealed)?.map_err(anyhow::Error::msg)
                }
                _ => bail!("its reply is not encrypted with the admin key"),
            }
        }
        .boxed()
    }

    /// Handles a request that has arrived over the backplane.
    async fn receive(self: &Arc<Self>, from: VoterId, request: MemberRequest) -> Result<MemberReply> {
        let protocol = self.node.latest().and_then(|snapshot| Some(snapshot.core.report_of(from)?.protocol));
        ensure!(
            protocol.is_none_or(|protocol| protocol >= Protocol::OPERATIONS),
            "it runs a newer version of Baton; upgrade all members first"
        );
        if request.is_unprivileged() {
            return self.execute(from, request).await;
        }
        match (self.blocking(Self::admin_key).await?, request) {
            (Some(key), MemberRequest::Sealed(sealed)) => {
                let reply = self.execute(from, key.open(&sealed, REQUEST)?).await;
                key.seal(&reply.map_err(|error| format!("{error:#}")), &sealed).map(MemberReply::Sealed)
            }
            (Some(_), _) => bail!("it accepts changes only with the admin key; run this command on a node"),
            (None, request) => self.execute(from, request).await,
        }
    }

    async fn execute(self: &Arc<Self>, from: VoterId, request: MemberRequest) -> Result<MemberReply> {
        let config = self.store.config();
        if request.needs_opt_in()
            && let Some(refusal) = config.this.refusal_of_changes()
        {
            bail!(refusal);
        }
        match request {
            MemberRequest::Inspect => {
                timeout(REJOIN_TIMEOUT, self.node.wait_for(is_ready))
                    .await
                    .ok()
                    .context("it has not joined the cluster; see `baton status`")?;
                self.blocking(|this| Ok(MemberReply::State(this.inspect()))).await
            }
            MemberRequest::Observe { group, resource, detach } => {
                let is_current = self.node.latest().is_some_and(|last| last.supports(from, Protocol::DATABASE_COPIES));
                LocalServer::find(&config, from, &group, &resource)?.describe(detach, is_current).await
            }
            MemberRequest::Copy { group, resource, request } => {
                LocalServer::find(&config, from, &group, &resource)?.copy(request).await
            }
            MemberRequest::Probe(groups) => Ok(MemberReply::FailedProbes(target_probes::run(&config, &groups).await)),
            MemberRequest::Rehearse(groups) => {
                Ok(MemberReply::Rehearsals(target_probes::rehearse(&self.node, groups).await))
            }
            MemberRequest::OfferChanges { resource, page } => {
                self.blocking(move |_| runtime_changes::accept(&config, from, &resource, &page)).await
            }
            MemberRequest::ListChanges { resource } => {
                self.blocking(move |_| runtime_changes::list(&config, from, &resource)).await
            }
            MemberRequest::Capture { like } => self.capture(like).await.map(MemberReply::Bundle),
            MemberRequest::Fetch { bundle } => self.fetch_bundle(&bundle).await.map(|_| MemberReply::Done),
            MemberRequest::Read { object, offset } => {
                self.blocking(move |this| this.read_chunk(is_node(&config, from), &object, offset)).await
            }
            MemberRequest::Validate { bundle, previous } => {
                self.fetch_own_part(&previous).await?;
                self.validate_bundle(self.fetch_own_part(&bundle).await?).await.map(MemberReply::Valid)
            }
            MemberRequest::GenerateKey => self.blocking(Self::generate_key).await.map(|()| MemberReply::Done),
            MemberRequest::ReadKey(wanted) => {
                self.blocking(move |this| this.read_key(wanted)).await.map(MemberReply::Key)
            }
            MemberRequest::Migration { report, survey } => {
                Ok(MemberReply::Migration(self.migration()?.exchange(from, report, survey).await))
            }
            MemberRequest::Cutover(order) => self.migration()?.begin(&order).await.map(MemberReply::Cutover),
            MemberRequest::Drill(request) => self.drills.execute(request).await,
            MemberRequest::DeliveredAlerts(receiver) => {
                self.blocking(move |this| Ok(MemberReply::Delivered(this.reports.delivered_alerts(receiver)))).await
            }
            MemberRequest::TestAlerts => Ok(MemberReply::AlertTests(self.reports.test_alerts().await)),
            MemberRequest::AdminKeyFingerprint => {
                self.blocking(Self::admin_key_fingerprint).await.map(MemberReply::AdminKeyFingerprint)
            }
            MemberRequest::Authorize => Ok(MemberReply::Done),
            MemberRequest::Sealed(_) => bail!("its configuration has no `admin_key_file`"),
        }
    }

    fn migration(&self) -> Result<&Arc<Migration>> {
        self.migration.as_ref().context("it did not start as a trial")
    }

    fn inspect(&self) -> MemberState {
        let (config, progress) = (self.store.config(), self.journal.get());
        let in_file = baton_config::read_with_local(&self.file).ok().and_then(|text| self.parse(&text).ok());
        MemberState {
            refusal: config.this.refusal_of_changes(),
            running_digest: config.digest,
            has_local_edit: in_file.is_some_and(|file| file.this != config.this),
            revision: if progress.installation.is_loaded { progress.installation.number } else { 0 },
            bundle: progress.bundle,
            new_key: self.new_key(),
        }
    }

    async fn capture(self: &Arc<Self>, like: Option<String>) -> Result<String> {
        let (store, mut found) = (self.bundles(), Bundle::of_configuration(document::split(&self.running().text.0)?.0));
        if let Some(like) = like
            && self.is_node()
        {
            for (path, _) in self.fetch_bundle(&like).await?.named() {
                let (store, file) = (store.clone(), path.clone());
                let keep = move || -> Result<Option<FileVersion>> {
                    let Some(install::Found { version, contents }) = install::read(&file)? else { return Ok(None) };
                    store.put_contents(&version, &contents)?;
                    Ok(Some(FileVersion {
                        is_secret: version.is_secret || install::is_in_closed_dir(&file),
                        ..version
                    }))
                };
                found.files.insert(
                    path.clone(),
                    FileEntry::managed(0, write_in_time(keep).await.map_err(anyhow::Error::msg)??),
                );
            }
        }
        write_in_time(move || store.put(&found)).await.map_err(anyhow::Error::msg)?
    }
}
