//! Performs the steps of a key rotation on this member's key file.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context as _, Result, bail, ensure};
use baton_host::lock;

use super::Rollouts;
use baton_cluster::{entry::Rotation, rollout::KeyPhase};
use baton_config::{ClusterKey, OtherKeyRole};
use baton_rollout::{
    admin_key::Permit,
    protocol::{MemberReply, MemberRequest, Secret},
};

impl Rollouts {
    /// Returns the fingerprint of the key that an unfinished rotation leads to.
    pub(super) fn new_key(&self) -> Option<u32> {
        let running = self.store.config();
        // The file may have taken the last step before the agent did.
        let key = self
            .key_file()
            .ok()
            .map(|(_, key)| key)
            .filter(|key| key.other_role().is_some())
            .unwrap_or(running.key.clone());
        key.fingerprints(&running.shared.name).get(usize::from(key.other_role()? == OtherKeyRole::Next)).copied()
    }

    pub(super) fn generate_key(&self) -> Result<()> {
        self.change_key(|key| {
            Ok(if key.other_role().is_none() { key.with_next(&ClusterKey::random()?) } else { key.clone() })
        })
    }

    pub(super) fn read_key(&self, wanted: u32) -> Result<Secret> {
        let (key, config) = (self.key_file()?.1, self.store.config());
        // A key that an operator copies by hand must never be available to a holder of the old one.
        let rotation = self.node.latest().and_then(|snapshot| snapshot.core.state().revisions.rotation.clone());
        let rotation =
            rotation.filter(|rotation| rotation.key == wanted).context("it knows no rotation to this key")?;
        self.check_permission(|admin| admin.verify(&Permit::Rotation { key: wanted }, rotation.signature.as_deref()))?;
        let found = key
            .other()
            .into_iter()
            .chain([key.without_other()])
            .find(|key| key.fingerprints(&config.shared.name) == [wanted]);
        Ok(Secret(found.context("it does not have the new key")?.to_text()))
    }

    /// Restarts with the running configuration, so that an edit of the file is neither loaded nor lost.
    pub(super) async fn advance_key(self: &Arc<Self>, rotation: Rotation, phase: KeyPhase) -> Result<()> {
        let Rotation { key: wanted, signature } = rotation;
        self.blocking(move |this| {
            this.check_permission(|admin| admin.verify(&Permit::Rotation { key: wanted }, signature.as_deref()))
        })
        .await?;
        let (new, running) = (self.find_key(wanted).await?, self.store.config());
        self.blocking(move |this| this.change_key(|_| advance(&running.key, &new, phase))).await?;
        self.restart_with(self.running()).await
    }

    async fn find_key(self: &Arc<Self>, wanted: u32) -> Result<ClusterKey> {
        let config = self.store.config();
        let members: Vec<_> = [config.this.id].into_iter().chain(config.peers().map(|peer| peer.id)).collect();
        for member in members {
            if let Ok(MemberReply::Key(Secret(text))) = self.call(member, MemberRequest::ReadKey(wanted)).await
                && let Ok(key) = ClusterKey::from_text(&text)
                && key.fingerprints(&config.shared.name) == [wanted]
            {
                return Ok(key);
            }
        }
        bail!("no member has the new key; run `baton key rotate` again")
    }

    fn key_file(&self) -> Result<(PathBuf, ClusterKey)> {
        let path = baton_config::key_file_of(&self.file, &self.running().text.0).context("`key_file` is not set")?;
        let key = ClusterKey::read(&path)?;
        Ok((path, key))
    }

    fn change_key(&self, change: impl FnOnce(&ClusterKey) -> Result<ClusterKey>) -> Result<()> {
        let _guard = lock(&self.key_lock);
        let (path, key) = self.key_file()?;
        Ok(change(&key)?.replace(&path)?)
    }
}

/// Returns the keys of the phase that follows that of the running keys.
fn advance(running: &ClusterKey, new: &ClusterKey, phase: KeyPhase) -> Result<ClusterKey> {
    ensure!(
        running.other().is_none_or(|other| other == *new || running.without_other() == *new),
        "it already uses another second key; see `baton key list`"
    );
    match phase {
        KeyPhase::Lacks | KeyPhase::Accepts => Ok(running.with_next(new)),
        KeyPhase::Signs => running.rotated().context("it does not accept the new key yet"),
        KeyPhase::Done => Ok(new.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_reaches_its_phase_and_two_rotations_do_not_mix() {
        let [mut key, new, other] = [1, 2, 3].map(|byte| ClusterKey::from_bytes([byte; 32]));
        for phase in [KeyPhase::Accepts, KeyPhase::Signs, KeyPhase::Done] {
            assert_eq!(advance(&key, &other, KeyPhase::Accepts).is_ok(), phase == KeyPhase::Accepts);
            key = advance(&key, &new, phase).unwrap();
            assert_eq!(KeyPhase::of(&key.fingerprints("c"), new.fingerprints("c")[0]), phase);
        }
    }
}
