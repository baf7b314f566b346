//! Lets a node of a pair discard an unusable log and copy it from the node that runs alone
//! (docs/internals/safety.md, rule 12).
//!
//! With three voters, a voter that has forgotten its promises must never vote again. In a pair, its
//! vote does not count until both nodes are a pair again, and there is no other ID with which it
//! could rejoin.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::{
    QuorumError, incarnation,
    rpc::wire::{self, IdentityQuery, IdentityResponse, method},
};
use baton_backplane::channel::Channel;
use baton_types::ids::{Incarnation, VoterId};

/// How long a rebooted node that is alone according to its log tries to ask its peer whether it was
/// overruled.
pub(crate) const OVERRULE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Makes the next start copy the log from the other node. Moves the local log and snapshot to a
/// backup directory, and returns that directory if there were any.
pub fn prepare_resync(dir: &Path, known: Incarnation) -> io::Result<Option<PathBuf>> {
    let backup_dir = dir.join(format!("overruled-{known}"));
    let mut moved = false;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with("log-") || name == "snapshot" {
            fs::create_dir_all(&backup_dir)?;
            #[expect(clippy::disallowed_methods, reason = "moves existing files to a backup")]
            fs::rename(entry.path(), backup_dir.join(&name))?;
            moved = true;
        }
    }
    // A peer that knows a newer incarnation would reject the next start.
    incarnation::skip_past(dir, known)?;
    Ok(moved.then_some(backup_dir))
}

/// Fails if the other node also runs alone, which means that this node has been overruled.
pub async fn ensure_not_overruled(
    channel: &Arc<Channel>,
    me: VoterId,
    voters: &[VoterId],
    timeout: Duration,
) -> Result<(), QuorumError> {
    let query = wire::encode(&IdentityQuery { voters: voters.to_vec(), has_log: true })
        .map_err(|source| QuorumError::Encoding { source })?;
    let began = Instant::now();
    while began.elapsed() < timeout {
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            if let Ok(answer) = channel.call(peer, method::IDENTITY, query.clone(), QUERY_TIMEOUT).await {
                let answer: IdentityResponse =
                    wire::decode(&answer).map_err(|source| QuorumError::Encoding { source })?;
                let IdentityResponse { incarnation, alone, .. } = answer;
                return if alone { Err(QuorumError::Overruled { peer, incarnation }) } else { Ok(()) };
            }
        }
        sleep(RETRY_DELAY).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resync_moves_the_log_away_and_keeps_counting_incarnations() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let data = dir.path();
        assert_eq!(incarnation::advance(data).expect("first"), 1);
        for name in ["log-000000000000", "snapshot", "vips.json"] {
            fs::write(data.join(name), name).expect("written");
        }
        let backup_dir = prepare_resync(data, 7).expect("moved").expect("backup directory");
        assert!(
            backup_dir.join("snapshot").exists() && data.join("vips.json").exists() && !data.join("snapshot").exists()
        );
        assert_eq!(incarnation::advance(data).expect("next"), 8);
        // The local incarnation is newer than the one that the peer knows.
        assert_eq!(prepare_resync(data, 3).expect("nothing to move"), None);
        assert_eq!(incarnation::advance(data).expect("next"), 9);
    }
}
