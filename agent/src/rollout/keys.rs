//! Performs the steps of `baton key rotate` on this member's key file.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
};

use anyhow::{Context as _, Result, anyhow, bail};

use super::{Rollouts, blocking};
use baton_config::{ClusterKey, OtherKeyRole};
use baton_rollout::protocol::{KeyStep, MemberRequest, Secret};

/// Returns the path and the contents of a configuration's key file.
pub(super) fn read(file: &Path) -> Result<(PathBuf, ClusterKey)> {
    let text = baton_config::read(file).map_err(|error| anyhow!("{error:#}"))?;
    let path = baton_config::key_file_of(file, &text)
        .context("its configuration file is invalid; run `baton check` on that member")?;
    let key = ClusterKey::read(&path)?;
    Ok((path, key))
}

/// Returns the fingerprint of the key that a rotation in progress leads to.
pub(super) fn new_key(key: &ClusterKey, cluster: &str) -> Option<u32> {
    key.fingerprints(cluster).get(usize::from(key.other_role()? == OtherKeyRole::Next)).copied()
}

pub(super) async fn execute(rollouts: &Arc<Rollouts>, step: KeyStep) -> Result<()> {
    let (this, cluster) = (Arc::clone(rollouts), rollouts.store.config().shared.name.clone());
    if let KeyStep::Send { key: wanted, to } = step {
        let key = blocking(move || read(&this.file)).await?.1;
        let mut keys = key.other().into_iter().chain([key.without_other()]);
        let key = keys.find(|key| key.fingerprints(&cluster) == [wanted]).context("it does not have the new key")?;
        return rollouts.call(to, MemberRequest::Key(KeyStep::Accept(Secret(key.to_text())))).await.map(drop);
    }
    blocking(move || {
        let _guard = this.key_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let (path, key) = read(&this.file)?;
        advance(&key, &step, &cluster)?.map_or(Ok(()), |new| Ok(new.replace(&path)?))
    })
    .await
}

/// Returns the keys after a step, or `None` if the step was already taken.
fn advance(key: &ClusterKey, step: &KeyStep, cluster: &str) -> Result<Option<ClusterKey>> {
    let (have, role) = (key.fingerprints(cluster), key.other_role());
    let signs_with = |wanted: &u32| have.first() == Some(wanted);
    Ok(match step {
        KeyStep::Generate if role.is_none() => Some(key.with_next(&ClusterKey::random()?)),
        KeyStep::Generate | KeyStep::Send { .. } => None,
        KeyStep::Accept(Secret(text)) => {
            let next = ClusterKey::from_text(text).map_err(|_| anyhow!("the new key is invalid"))?.without_other();
            match role {
                _ if next.fingerprints(cluster).iter().all(|new| have.contains(new)) => None,
                None => Some(key.with_next(&next)),
                Some(_) => bail!("its key file already has another second key; see `baton key list`"),
            }
        }
        KeyStep::Switch(new) if signs_with(new) => None,
        KeyStep::Switch(new) if new_key(key, cluster) == Some(*new) => key.rotated(),
        KeyStep::Retire(new) if signs_with(new) && role != Some(OtherKeyRole::Next) => {
            role.map(|_| key.without_other())
        }
        KeyStep::Switch(_) | KeyStep::Retire(_) => {
            bail!("its key file is not ready for this step; see `baton key list`")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_taken_once_in_order_and_for_one_key() {
        let [mut key, new, other] = [1, 2, 3].map(|byte| ClusterKey::from_bytes([byte; 32]));
        let print = |key: &ClusterKey| key.fingerprints("c")[0];
        let steps = |key: &ClusterKey| {
            [KeyStep::Accept(Secret(key.to_text())), KeyStep::Switch(print(key)), KeyStep::Retire(print(key))]
        };
        for (at, step) in steps(&new).iter().enumerate() {
            assert!(steps(&new)[at + 1..].iter().all(|later| advance(&key, later, "c").is_err()));
            assert!(at == 0 || steps(&other).iter().all(|step| advance(&key, step, "c").is_err()));
            key = advance(&key, step, "c").unwrap().unwrap();
            assert!(steps(&new)[..=at].iter().all(|done| advance(&key, done, "c").unwrap().is_none()));
        }
        assert_eq!(key.fingerprints("c"), [print(&new)]);
    }
}
