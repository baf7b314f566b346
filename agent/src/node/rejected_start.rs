//! Handles a start that the other members have rejected.

use anyhow::anyhow;
use tracing::warn;

use baton_cluster::ids::Incarnation;
use baton_config::Config;
use baton_quorum::{QuorumError, incarnation, prepare_resync};

/// Prepares the data directory for the next start, and returns the error for the operator.
pub fn prepare_next(config: &Config, own: Incarnation, error: QuorumError) -> anyhow::Error {
    let dir = &config.this.data_dir;
    // Only a node of a pair can be overruled, even if the configuration already lists a third
    // member.
    let can_resync = config.shared.two_nodes || matches!(error, QuorumError::Overruled { .. });
    match error {
        QuorumError::DataLost { peer, incarnation, .. } | QuorumError::Overruled { peer, incarnation }
            if can_resync =>
        {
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
