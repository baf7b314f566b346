//! Copies bundles and files between the stores of the members. An arbiter never gets a file.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom},
    sync::Arc,
};

use anyhow::{Result, anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::{Rollouts, is_node};
use crate::lifecycle::blocked_threads::write_in_time;
use baton_cluster::ids::VoterId;
use baton_rollout::{
    bundle::Bundle,
    protocol::{self, MemberReply, MemberRequest},
    store::{BYTES_MAX, Object},
};

/// The size of the parts in which an object travels, so that it delays no other message for long.
const CHUNK_BYTES: usize = 48 << 10;
const CONCURRENT_DOWNLOADS: usize = 4;

impl Rollouts {
    /// Returns as much of a bundle as this member installs.
    pub(super) async fn fetch_own_part(self: &Arc<Self>, name: &str) -> Result<Bundle> {
        if self.is_node() {
            return self.fetch_bundle(name).await;
        }
        let name = name.to_owned();
        self.fetch(Object::Configuration(name.clone())).await?;
        self.blocking(move |this| this.bundles().configuration(&name).map(Bundle::of_configuration)).await
    }

    /// Returns a bundle. A node also fetches its files.
    pub(super) async fn fetch_bundle(self: &Arc<Self>, name: &str) -> Result<Bundle> {
        let name = name.to_owned();
        self.fetch(Object::Bundle(name.clone())).await?;
        let bundle = self.blocking(move |this| this.bundles().get(&name)).await?;
        if self.is_node() {
            let hashes: BTreeSet<String> = bundle.versions().map(|version| version.hash.clone()).collect();
            stream::iter(hashes)
                .map(Ok)
                .try_for_each_concurrent(CONCURRENT_DOWNLOADS, |hash| self.fetch(Object::File(hash)))
                .await?;
        }
        Ok(bundle)
    }

    async fn fetch(self: &Arc<Self>, object: Object) -> Result<()> {
        let wanted = object.clone();
        if self.blocking(move |this| this.bundles().retain(&wanted)).await.is_ok() {
            return Ok(());
        }
        let config = self.store.config();
        let mut peers: Vec<VoterId> = config.peers().map(|peer| peer.id).collect();
        peers.sort_by_key(|peer| !is_node(&config, *peer));
        let mut causes = Vec::new();
        for peer in peers {
            match self.download(peer, &object).await {
                Ok(bytes) => {
                    // With an admin key, an arbiter may describe its own configuration, and nothing more.
                    let is_trusted = is_node(&config, peer) || config.shared.admin_key_file.is_none();
                    if !is_trusted
                        && !serde_json::from_slice::<Bundle>(&bytes).is_ok_and(|bundle| bundle.files.is_empty())
                    {
                        continue;
                    }
                    let store = self.bundles();
                    return write_in_time(move || store.write(&object, &bytes)).await.map_err(anyhow::Error::msg)?;
                }
                Err(error) => causes.push(format!("{}: {error}", config.shared.name_of(peer))),
            }
        }
        Err(anyhow!("no member has sent the files of this revision ({})", causes.join("; ")))
    }

    async fn download(self: &Arc<Self>, peer: VoterId, object: &Object) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while bytes.len() <= BYTES_MAX {
            let request = MemberRequest::Read { object: object.clone(), offset: bytes.len() as u64 };
            let MemberReply::Chunk(chunk) = self.call(peer, request).await? else { break };
            let chunk = protocol::decode(&chunk)?;
            bytes.extend(&chunk);
            if chunk.len() < CHUNK_BYTES {
                return Ok(bytes);
            }
        }
        bail!("its reply is too large or malformed")
    }

    pub(super) fn read_chunk(&self, is_for_node: bool, object: &Object, offset: u64) -> Result<MemberReply> {
        let (store, mut chunk) = (self.bundles(), Vec::new());
        ensure!(is_for_node || !store.reveals_files(object), "only nodes receive files");
        if offset == 0 {
            // If this copy is damaged, the caller turns to another member.
            store.retain(object)?;
        }
        let mut file = File::open(store.path(object)?)?;
        file.seek(SeekFrom::Start(offset))?;
        file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        Ok(MemberReply::Chunk(protocol::encode(&chunk)))
    }
}
