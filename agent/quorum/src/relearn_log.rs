//! One of two machines whose own log is of no use learns it anew from the one that is alone (docs/internals/safety.md, rule 12).
//!
//! Of three voters one that has forgotten what it promised may not vote again. Here it has no vote that counts before both are a pair again,
//! and there is no other number under which it could come back.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, sleep};

use super::{
    QuorumError, incarnation,
    wire::{self, WhoAmI, YouAre, method},
};
use baton_backplane::channel::Channel;
use baton_cluster::ids::{Incarnation, VoterId};

/// A machine that is alone by its log, and has booted, asks the other for so long whether it was overruled.
const ASKS_FOR: Duration = Duration::from_secs(5);
const DEADLINE: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(50);

/// Has the next start learn the log from the other. What is left of the one here goes aside; returns where.
///
/// # Errors
/// The file system's.
pub fn learn_anew(folder: &Path, known: Incarnation) -> io::Result<Option<PathBuf>> {
    let aside = folder.join(format!("overruled-{known}"));
    let mut moved = false;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_string_lossy().starts_with("log-") || name == "snapshot" {
            fs::create_dir_all(&aside)?;
            fs::rename(entry.path(), aside.join(&name))?;
            moved = true;
        }
    }
    // Whoever knows a later start refuses this one.
    incarnation::resume(folder, known)?;
    Ok(moved.then_some(aside))
}

/// Refuses a start from a log by which this machine is alone, when the other one is alone as well: an operator has started it so.
pub(super) async fn ask_whether_overruled(
    channel: &Arc<Channel>,
    me: VoterId,
    voters: &[VoterId],
) -> Result<(), QuorumError> {
    let question =
        wire::encode(&WhoAmI { voters: voters.to_vec() }).map_err(|source| QuorumError::Encoding { source })?;
    let began = Instant::now();
    while began.elapsed() < ASKS_FOR {
        for peer in voters.iter().copied().filter(|voter| *voter != me) {
            if let Ok(answer) = channel.call(peer, method::WHO_AM_I, question.clone(), DEADLINE).await {
                let answer: YouAre = wire::decode(&answer).map_err(|source| QuorumError::Encoding { source })?;
                let YouAre { incarnation, alone, .. } = answer;
                return if alone { Err(QuorumError::Overruled { peer, incarnation }) } else { Ok(()) };
            }
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_goes_aside_and_the_starts_count_on() {
        let folder = tempfile::tempdir().expect("a folder");
        let data = folder.path();
        assert_eq!(incarnation::advance(data).expect("first"), 1);
        for name in ["log-000000000000", "snapshot", "vips.json"] {
            fs::write(data.join(name), name).expect("written");
        }
        let aside = learn_anew(data, 7).expect("moved").expect("something");
        assert!(aside.join("snapshot").exists() && data.join("vips.json").exists() && !data.join("snapshot").exists());
        assert_eq!(incarnation::advance(data).expect("next"), 8);
        // A later start here than the other knows of.
        assert_eq!(learn_anew(data, 3).expect("nothing to move"), None);
        assert_eq!(incarnation::advance(data).expect("next"), 9);
    }
}
