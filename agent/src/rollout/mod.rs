//! The agent's part in changing the configuration and the key of all members from one machine.
//! [`baton_rollout`] describes the steps.

mod candidate;
pub mod exchange;
mod installer;
mod keys;

use std::{
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::{FutureExt as _, future::BoxFuture};
use tokio::{sync::mpsc, task::spawn_blocking};

use self::exchange::Exchange;
use crate::{
    admin::in_time,
    lifecycle::{
        active_config::ConfigStore,
        blocked_threads::write_in_time,
        executable::Executable,
        reload::{self, DEFAULT_TIMEOUT, Method, ReloadRequest},
    },
    node::{NodeHandle, Snapshot},
};
use baton_cluster::{
    entry::{Entry, RevisionEntry},
    ids::VoterId,
    protocol::Protocol,
};
use baton_config::Config;
use baton_rollout::{
    bundle::{self, Bundle, CarriedFile, Store},
    document,
    protocol::{MemberReply, MemberRequest, MemberState, Record, Secret},
};

/// The size of the parts in which a bundle travels, so that it delays no other message for long.
const CHUNK_BYTES: usize = 64 << 10;
const RESTART: Method = Method::Restart { timeout: DEFAULT_TIMEOUT, exit: false };

pub struct Rollouts {
    pub store: ConfigStore,
    pub node: NodeHandle,
    pub executable: Executable,
    /// The configuration file, as an absolute path.
    pub file: PathBuf,
    pub is_privileged: bool,
    pub reloads: mpsc::UnboundedSender<ReloadRequest>,
    pub exchange: Exchange,
    /// The shared text of the running configuration. An operator may have edited the file since.
    pub running_text: Mutex<Option<String>>,
    /// Held while the key file is read and replaced.
    pub key_lock: Mutex<()>,
}

/// Runs file I/O off the main thread.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    spawn_blocking(work).await?
}

/// Whether the agent has applied the whole log since it started, so that its state is current.
fn is_ready(snapshot: &Snapshot) -> bool {
    let is_current = snapshot.core.is_started() || baton_node::has_no_vote(&snapshot.core, snapshot.view.raft);
    is_current && !snapshot.lifecycle.is_adopting() && !snapshot.lifecycle.is_exiting()
}

impl Rollouts {
    fn bundles(&self) -> Store {
        Store::in_data_dir(&self.store.config().this.data_dir)
    }

    pub fn record(&self, snapshot: &Snapshot) -> Record {
        let state = snapshot.core.state();
        let members = state.revisions.newest().into_iter().flat_map(|newest| newest.members.iter().copied());
        Record {
            history: state.revisions.history.clone(),
            pending: members.filter(|member| state.revisions.pending_for(*member).is_some()).collect(),
            former: state.former.keys().copied().collect(),
            vacant: state.replaced.keys().copied().filter(|member| state.is_vacant(*member)).collect(),
            being_replaced: state.being_replaced(),
            file: self.file.clone(),
            store: self.bundles(),
        }
    }

    /// Appends an entry, and returns when this member has applied it.
    pub async fn propose(&self, entry: RevisionEntry) -> Result<()> {
        let snapshot = in_time(self.node.snapshot()).await?;
        let is_old =
            |peer: &VoterId| snapshot.core.report_of(*peer).is_some_and(|report| report.protocol < Protocol::REVISIONS);
        if let Some(old) = snapshot.peers().find(is_old).filter(|_| matches!(entry, RevisionEntry::Commit(_))) {
            bail!("{} runs an older version of Baton; upgrade it first", snapshot.name(old));
        }
        let index = in_time(self.node.propose(Entry::Revision(entry))).await?.map_err(|error| anyhow!(error))?;
        let mut snapshots = self.node.subscribe();
        in_time(snapshots.wait_for(|last| last.as_ref().is_some_and(|it| it.core.state().applied >= index))).await??;
        Ok(())
    }

    /// Executes a request on any member. The future is boxed because requests cause further ones.
    pub fn call(self: &Arc<Self>, member: VoterId, request: MemberRequest) -> BoxFuture<'_, Result<MemberReply>> {
        if member == self.store.config().this.id {
            self.handle(request).boxed()
        } else {
            self.exchange.call(&self.node, member, request).boxed()
        }
    }

    async fn handle(self: &Arc<Self>, request: MemberRequest) -> Result<MemberReply> {
        let (this, bundles) = (Arc::clone(self), self.bundles());
        if let Some(refusal) =
            self.store.config().this.refusal_of_changes().filter(|_| request != MemberRequest::Inspect)
        {
            bail!(refusal);
        }
        match request {
            MemberRequest::Inspect => {
                let is_ready = self.node.latest().is_some_and(|snapshot| is_ready(&snapshot));
                blocking(move || this.inspect(is_ready).map(MemberReply::State)).await
            }
            MemberRequest::Capture { files } => {
                write_in_time(move || this.capture(files)).await.map_err(anyhow::Error::msg)?.map(MemberReply::Bundle)
            }
            MemberRequest::Fetch { bundle } => self.fetch(&bundle).await.map(|_| MemberReply::Done),
            MemberRequest::Read { bundle, offset } => {
                let encoded = blocking(move || bundles.get_encoded(&bundle)).await?;
                let rest = encoded.get(offset..).context("invalid offset")?;
                Ok(MemberReply::Chunk(Secret(rest[..rest.floor_char_boundary(CHUNK_BYTES)].to_owned())))
            }
            MemberRequest::Validate { bundle } => {
                let restarts = candidate::validate(self, self.fetch(&bundle).await?).await?;
                Ok(MemberReply::Valid { restarts })
            }
            MemberRequest::Key(step) => keys::execute(self, step).await.map(|()| MemberReply::Done),
            MemberRequest::LoadKeys => {
                // A repeated request must not restart this member while the rotation restarts the next.
                let state = blocking(move || this.inspect(true)).await?;
                if state.running_keys != state.file_keys {
                    reload::request(&self.reloads, RESTART).await?;
                }
                Ok(MemberReply::Done)
            }
        }
    }

    fn inspect(&self, is_ready: bool) -> Result<MemberState> {
        let config = self.store.config();
        let (key, cluster) = (keys::read(&self.file)?.1, &config.shared.name);
        let in_file = self.read().and_then(|text| self.parse(&text)).ok();
        Ok(MemberState {
            file_digest: in_file.as_ref().map(|file| file.digest),
            running_digest: config.digest,
            has_local_edit: in_file.is_some_and(|file| file.this != config.this),
            refusal: config.this.refusal_of_changes(),
            is_ready,
            file_keys: key.fingerprints(cluster),
            running_keys: config.key.fingerprints(cluster),
            new_key: keys::new_key(&key, cluster),
        })
    }

    /// Reads this member's configuration, including its local file.
    fn read(&self) -> Result<String> {
        baton_config::read_with_local(&self.file).map_err(|error| anyhow!("{error:#}"))
    }

    /// Validates a text as this member.
    fn parse(&self, text: &str) -> Result<Config> {
        let running = self.store.config();
        let name = Some(&*running.this.name);
        let loaded = baton_config::check_text(&self.file, text, name, &running.key, baton_resources::KINDS);
        loaded.map(|loaded| loaded.config).map_err(|error| anyhow!("{error:#}"))
    }

    /// Remembers the file's text if it is the running configuration.
    fn remember_running_text(&self) -> Result<()> {
        let text = self.read()?;
        if self.parse(&text)?.digest == self.store.config().digest {
            *self.running_text.lock().unwrap_or_else(PoisonError::into_inner) = Some(document::split(&text)?.0);
        }
        Ok(())
    }

    fn capture(&self, paths: Vec<PathBuf>) -> Result<String> {
        let running = self.running_text.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let configuration = running.map_or_else(|| anyhow::Ok(document::split(&self.read()?)?.0), Ok)?;
        let files =
            paths.into_iter().filter(|path| path.exists()).map(|path| Ok((path.clone(), CarriedFile::read(&path)?)));
        if let Some(snapshot) = self.node.latest().filter(|snapshot| is_ready(snapshot)) {
            self.bundles().prune(&snapshot.core.state().revisions.history);
        }
        self.bundles().put(&Bundle { configuration, files: files.collect::<Result<_>>()? })
    }

    /// Returns a bundle, after downloading it if necessary.
    async fn fetch(self: &Arc<Self>, name: &str) -> Result<Bundle> {
        let get = || {
            let (bundles, name) = (self.bundles(), name.to_owned());
            blocking(move || bundles.get(&name))
        };
        if let Ok(bundle) = get().await {
            return Ok(bundle);
        }
        let peers: Vec<VoterId> = self.store.config().peers().map(|peer| peer.id).collect();
        for peer in peers {
            if let Ok(encoded) = self.download(peer, name).await {
                let bundles = self.bundles();
                write_in_time(move || bundles.put_encoded(&encoded)).await.map_err(anyhow::Error::msg)??;
                return get().await;
            }
        }
        bail!("no reachable member has the files of this revision; start the members that are down")
    }

    async fn download(self: &Arc<Self>, peer: VoterId, name: &str) -> Result<String> {
        let mut encoded = String::new();
        loop {
            match self.call(peer, MemberRequest::Read { bundle: name.to_owned(), offset: encoded.len() }).await? {
                MemberReply::Chunk(Secret(chunk)) if !chunk.is_empty() && encoded.len() < bundle::BYTES_MAX => {
                    encoded += &chunk
                }
                _ => break,
            }
        }
        ensure!(bundle::hash(&encoded) == name, "the files do not match their hash");
        Ok(encoded)
    }
}
