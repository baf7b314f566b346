//! The key that only nodes have. It signs revisions and encrypts the requests between nodes,
//! because anyone with the cluster key can write to the Raft log and pose as a node.

use std::path::Path;

use anyhow::{Context as _, Result};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use chacha20poly1305::{AeadInOut as _, KeyInit as _, XChaCha20Poly1305};
use rand::{TryRng as _, rngs::SysRng};
use serde::{Serialize, de::DeserializeOwned};

use baton_config::{ClusterKey, Config};
use baton_protocol::entry::Revision;
use baton_types::ids::Role;

pub struct AdminKey(XChaCha20Poly1305);

/// What a signature permits.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Permit<'a> {
    Revision { number: u64, bundle: &'a str },
    Rotation { key: u32 },
}

impl AdminKey {
    pub fn new(key: &ClusterKey, cluster: &str) -> Self {
        Self(XChaCha20Poly1305::new(&key.admin_key(cluster).into()))
    }

    /// Reads the key of a node, unless its cluster has none. `file` is the configuration file.
    pub fn read_file(config: &Config, file: &Path) -> Result<Option<ClusterKey>> {
        let is_node = config.me().is_some_and(|me| me.role == Role::Node);
        if !is_node {
            return Ok(None);
        }
        let Some(path) = config.admin_key_path(file) else { return Ok(None) };
        let key = ClusterKey::read(&path).context("the admin key is unusable; copy it from another node")?;
        anyhow::ensure!(
            key.without_other() != config.key.without_other(),
            "the admin key must differ from the cluster key"
        );
        Ok(Some(key))
    }

    pub fn read(config: &Config, file: &Path) -> Result<Option<Self>> {
        Ok(Self::read_file(config, file)?.map(|key| Self::new(&key, &config.shared.name)))
    }

    /// Identifies the key of a node without revealing it.
    pub fn fingerprint(config: &Config, file: &Path) -> Result<Option<u32>> {
        Ok(Self::read_file(config, file)?.and_then(|key| key.fingerprints(&config.shared.name).first().copied()))
    }

    /// Encrypts a value. It can be opened only with the same context.
    pub fn seal(&self, value: &impl Serialize, context: &str) -> Result<String> {
        let (mut nonce, mut bytes) = ([0; 24], serde_json::to_vec(value)?);
        SysRng.try_fill_bytes(&mut nonce)?;
        let tag = self
            .0
            .encrypt_inout_detached(&nonce.into(), context.as_bytes(), bytes.as_mut_slice().into())
            .ok()
            .context("cannot encrypt")?;
        Ok(STANDARD.encode([&nonce[..], &tag, &bytes].concat()))
    }

    pub fn open<T: DeserializeOwned>(&self, sealed: &str, context: &str) -> Result<T> {
        let open = || {
            let mut bytes = STANDARD.decode(sealed).ok()?;
            let (nonce, rest) = bytes.split_first_chunk_mut::<24>()?;
            let (tag, text) = rest.split_first_chunk_mut::<16>()?;
            self.0
                .decrypt_inout_detached(&(*nonce).into(), context.as_bytes(), (&mut *text).into(), &(*tag).into())
                .ok()?;
            serde_json::from_slice(text).ok()
        };
        open().context("the admin keys of the nodes differ; copy one of them to all nodes")
    }

    pub fn sign(&self, permit: &Permit<'_>) -> Result<String> {
        self.seal(&(), &serde_json::to_string(permit)?)
    }

    pub fn verify_revision(&self, revision: &Revision) -> Result<()> {
        let plan = revision.plan.clone().unwrap_or_default();
        self.verify(
            &Permit::Revision { number: revision.number, bundle: &revision.bundle },
            plan.signature.as_deref(),
        )?;
        let Some(bundle) = &revision.previous else { return Ok(()) };
        self.verify(
            &Permit::Revision { number: revision.number.saturating_add(1), bundle },
            plan.revert_signature.as_deref(),
        )
    }

    pub fn verify(&self, permit: &Permit<'_>, signature: Option<&str>) -> Result<()> {
        let opened = self.open(signature.unwrap_or_default(), &serde_json::to_string(permit)?);
        opened.ok().context("the change is not signed with this node's admin key; apply it again on a node")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_valid_for_one_key_number_and_bundle() {
        let [key, other] = [1, 2].map(|byte| AdminKey::new(&ClusterKey::from_bytes([byte; 32]), "c"));
        let permit = |number, bundle| Permit::Revision { number, bundle };
        let signature = key.sign(&permit(1, "a")).unwrap();
        let cases = [(&key, permit(1, "a")), (&key, permit(2, "a")), (&key, permit(1, "b")), (&other, permit(1, "a"))];
        assert_eq!(
            cases.map(|(key, permit)| key.verify(&permit, Some(&signature)).is_ok()),
            [true, false, false, false]
        );
        assert!(key.verify(&permit(1, "a"), None).is_err());
    }
}
