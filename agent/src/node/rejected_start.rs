//! A start that the other voters have refused.

use anyhow::anyhow;
use tracing::warn;

use baton_cluster::ids::Incarnation;
use baton_config::Config;
use baton_quorum::{QuorumError, incarnation, prepare_resync};

/// Leaves behind what the next start needs, and says what is wrong.
pub fn prepare_next(config: &Config, own: Incarnation, error: QuorumError) -> anyhow::Error {
    let dir = &config.this.data_dir;
    // Only one of two machines can be overruled, also where the configuration names a third one already.
    let relearns = config.shared.two_nodes || matches!(error, QuorumError::Overruled { .. });
    match error {
        QuorumError::DataLost { peer, incarnation, .. } | QuorumError::Overruled { peer, incarnation } if relearns => {
            let name = config.shared.name_of(peer);
            match prepare_resync(dir, incarnation) {
                Ok(None) => anyhow!("this node's Raft log is missing; the next start copies it from {name}"),
                Ok(Some(aside)) => anyhow!(
                    "an operator started {name} alone while this node was down. The old state of this node was moved \
                     to {}, and the next start copies the Raft log from {name}",
                    aside.display()
                ),
                Err(error) => anyhow::Error::new(error).context("cannot move the outdated Raft log aside"),
            }
        }
        QuorumError::DataLost { .. } => {
            if let Err(error) = incarnation::reset(dir, own) {
                warn!(%error, "cannot reset the start counter; a restored `data_dir` may be rejected");
            }
            error.into()
        }
        error => error.into(),
    }
}
