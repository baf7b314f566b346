//! Handles a start that the other members have rejected.

use std::{fs, path::Path, sync::Arc, time::Duration};

use anyhow::anyhow;
use tracing::warn;

use crate::fencing::network::records;
use baton_backplane::channel::Channel;
use baton_cluster::{
    ids::Incarnation,
    state::{Changes, REPLACEMENT_STEP, State},
};
use baton_config::Config;
use baton_host::files::AtomicFile;
use baton_quorum::{QuorumError, ensure_not_overruled, incarnation, prepare_resync};

/// The data directory is prepared for a start that will be accepted, so the agent restarts itself.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartAgain(pub String);

/// This file in `run_dir` says that the other node's log continues, and which changes this node loses.
const DEFEAT_FILE: &str = "overruled";
/// A node that gets no answer in this time starts with its own log, and meets the other one later.
const PARTNER_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes the next start set the log aside, if the other node is still alone then.
pub fn note_defeat(config: &Config, state: &State) {
    let own = state.alone.filter(|alone| alone.node == config.this.id);
    let changes = own.map(|alone| alone.changes).unwrap_or_default();
    if let Err(error) = fs::write(config.this.run_dir.join(DEFEAT_FILE), serde_json::json!(changes).to_string()) {
        warn!(%error, "cannot write to `run_dir`, so this node cannot rejoin the other one");
    }
}

/// Returns the changes from [`note_defeat`], once.
pub fn take_defeat(config: &Config) -> Option<Changes> {
    let path = config.this.run_dir.join(DEFEAT_FILE);
    let changes = serde_json::from_slice(&fs::read(&path).ok()?).ok();
    fs::remove_file(path).ok().and(changes)
}

/// Sets the log aside before it is opened, if the other node is still alone. This start can then copy that node's.
pub async fn give_way(
    config: &Config,
    channel: &Arc<Channel>,
    own: Incarnation,
    defeat: Option<Changes>,
) -> anyhow::Result<()> {
    let voters: Vec<_> = config.shared.voters.keys().copied().collect();
    let Err(error) = ensure_not_overruled(channel, config.this.id, &voters, PARTNER_TIMEOUT).await else {
        return Ok(());
    };
    let is_new_to_peer = matches!(error, QuorumError::Overruled { incarnation, .. } if incarnation < own);
    let next = prepare_next(config, own, defeat, error);
    if is_new_to_peer && next.is::<StartAgain>() { Ok(()) } else { Err(next) }
}

/// Prepares the data directory for the next start, and returns the error for the operator.
pub fn prepare_next(config: &Config, own: Incarnation, defeat: Option<Changes>, error: QuorumError) -> anyhow::Error {
    let dir = &config.this.data_dir;
    // Only a node of a pair can be overruled, even if the configuration already lists a third
    // member.
    let can_resync = config.shared.two_nodes || matches!(error, QuorumError::Overruled { .. });
    match error {
        QuorumError::DataLost { peer, incarnation, .. } | QuorumError::Overruled { peer, incarnation }
            if can_resync =>
        {
            let name = config.shared.name_of(peer);
            let is_lost = matches!(error, QuorumError::DataLost { .. });
            let moved = prepare_resync(dir, incarnation).map(|aside| if is_lost { None } else { aside });
            if let Ok(Some(aside)) = &moved {
                leave_marker(dir, aside, defeat);
            }
            match moved {
                Ok(aside) if config.shared.pair_fencing.uses_network => {
                    aside.iter().for_each(|aside| warn!(to = %aside.display(), "both nodes have run alone; moved this node's Raft log aside"));
                    StartAgain(format!("restarting to copy the Raft log from {name}")).into()
                }
                Ok(None) => anyhow!("this node's Raft log is missing; the next start copies it from {name}"),
                Ok(Some(aside)) => anyhow!(
                    "an operator started {name} alone while this node was down. The old state of this node was moved \
                     to {}, and the next start copies the Raft log from {name}",
                    aside.display()
                ),
                Err(error) => anyhow::Error::new(error).context("cannot move the outdated Raft log aside"),
            }
        }
        QuorumError::CreatedAlone { .. } => match records::leave_confirmation(&config.this.run_dir) {
            Ok(()) => StartAgain(error.to_string()).into(),
            Err(error) => anyhow::Error::new(error).context("cannot write to `run_dir`"),
        },
        // Only a replacement skips to such a number. The next start asks the members to confirm it.
        QuorumError::DataLost { incarnation, .. } if incarnation > own && incarnation % REPLACEMENT_STEP == 0 => {
            match incarnation::skip_past(dir, incarnation) {
                Ok(()) => StartAgain(
                    "the cluster has retired the previous machine with this member ID; restarting to replace it"
                        .to_owned(),
                )
                .into(),
                Err(error) => anyhow::Error::new(error).context("cannot write the start counter in `data_dir`"),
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

/// This file in `data_dir` contains the path of the old log, and on a second line its changes, if they are known.
pub const SET_ASIDE_MARKER: &str = "set-aside";

fn leave_marker(data_dir: &Path, old_log: &Path, changes: Option<Changes>) {
    let text = format!("{}\n{}", old_log.display(), serde_json::json!(changes));
    if let Err(error) = AtomicFile::durable(&data_dir.join(SET_ASIDE_MARKER)).write(text) {
        warn!(%error, "cannot note that the Raft log was set aside; `baton events` will not show it");
    }
}
