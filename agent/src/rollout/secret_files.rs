//! Reports an unusable admin key before a change needs it, and passwords that every user can read.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, sync::Arc, time::Duration};

use anyhow::Result;
use futures::future::join_all;
use tokio::time::timeout;

use super::{Rollouts, is_node};
use baton_cluster::{health::catalog, ids::VoterId};
use baton_host::{files::parent_dir, workers};
use baton_rollout::{
    admin_key::AdminKey,
    install,
    protocol::{MemberReply, MemberRequest},
};
use baton_serving::health::local::LocalHealth;

const INTERVAL: Duration = Duration::from_secs(10);

struct PeerKey {
    node: String,
    fingerprint: u32,
}

impl Rollouts {
    /// Runs until the agent exits.
    pub async fn watch_secret_files(self: Arc<Self>, health: Arc<LocalHealth>) {
        let mut examined = None;
        self.node.snapshot().await;
        loop {
            health.set(&catalog::ADMIN_KEY_UNUSABLE, workers::step(workers::IO_LIMIT, self.admin_key_problem()).await);
            // A large configuration is too expensive to parse every time.
            let changed = self.blocking(|this| Ok(change_times(&this.file))).await.ok();
            if changed != examined
                && let Ok(problem) = self.blocking(|this| Ok(password_problem(&this.file))).await
            {
                health.set(&catalog::PASSWORD_EXPOSED, problem);
                examined = changed;
            }
            workers::ticks(INTERVAL).await;
        }
    }

    pub(super) fn admin_key_fingerprint(&self) -> Result<Option<u32>> {
        AdminKey::fingerprint(&self.store.config(), &self.file)
    }

    async fn admin_key_problem(self: &Arc<Self>) -> Option<String> {
        let config = self.store.config();
        config.shared.admin_key_file.as_ref()?;
        let own = match self.blocking(Self::admin_key_fingerprint).await {
            Ok(fingerprint) => fingerprint?,
            Err(error) => return Some(format!("{error:#}")),
        };
        let queries: Vec<_> = config.peers().map(|peer| self.peer_key(peer.id)).collect();
        let peers: Vec<PeerKey> = join_all(queries).await.into_iter().flatten().collect();
        describe_mismatch(own, &peers)
    }

    /// Returns `None` if there is nothing to compare. A node without a usable key reports that itself.
    async fn peer_key(self: &Arc<Self>, peer: VoterId) -> Option<PeerKey> {
        let snapshot = self.node.latest()?;
        let request = MemberRequest::AdminKeyFingerprint;
        // While the configurations differ, a revision may be replacing the key.
        let is_comparable = is_node(snapshot.config(), peer) && snapshot.peer(peer).digest == snapshot.digest();
        if !is_comparable || !snapshot.supports(peer, request.protocol()) {
            return None;
        }
        match timeout(INTERVAL, self.call(peer, request)).await {
            Ok(Ok(MemberReply::AdminKeyFingerprint(Some(fingerprint)))) => {
                Some(PeerKey { node: snapshot.name(peer), fingerprint })
            }
            _ => None,
        }
    }
}

/// Names the nodes with another key, unless most nodes have this one's.
fn describe_mismatch(own: u32, peers: &[PeerKey]) -> Option<String> {
    let differing: Vec<&str> = peers.iter().filter(|peer| peer.fingerprint != own).map(|peer| &*peer.node).collect();
    let agreeing = 1 + peers.len() - differing.len();
    if agreeing > differing.len() {
        return None;
    }
    Some(format!("the admin key differs from that of {}; copy one key to all nodes", differing.join(", ")))
}

/// Returns when the contents or the modes of the configuration files and their directory last changed.
fn change_times(file: &Path) -> [Option<i128>; 3] {
    [file, &baton_config::local_file_of(file), parent_dir(file)].map(|path| {
        let metadata = fs::metadata(path).ok()?;
        Some(i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec()))
    })
}

fn password_problem(file: &Path) -> Option<String> {
    let exposed = install::files_exposing_passwords(file).pop()?;
    Some(format!("every user can read a password in {0}; run `chmod o= {0}`", exposed.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{add_key, cluster, config};

    #[test]
    fn a_node_reports_its_key_unless_most_nodes_share_it() {
        let peer = |node: &str, fingerprint| PeerKey { node: node.to_owned(), fingerprint };
        assert_eq!(describe_mismatch(1, &[]), None);
        assert_eq!(describe_mismatch(1, &[peer("b", 1), peer("c", 2)]), None);
        assert!(describe_mismatch(1, &[peer("b", 2)]).unwrap().contains("that of b;"));
    }

    #[test]
    fn a_missing_key_is_a_problem_only_if_it_is_configured() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("baton.toml");
        assert_eq!(AdminKey::fingerprint(&config(&cluster()), &file).unwrap(), None);
        let with_key = config(&add_key(&cluster(), "test", "admin_key_file = 'admin.key'"));
        assert!(AdminKey::fingerprint(&with_key, &file).unwrap_err().to_string().contains("admin key"));
    }
}
