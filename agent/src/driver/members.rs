//! raft's own members follow the voters of the log: the leader's driver changes them, one step at a time.

use std::time::Duration;

use tracing::{info, warn};

use super::{Driver, Input};
use baton_cluster::ids::VoterId;
use baton_host::clock;

/// After a step that failed, somebody else may lead, or a majority be gone.
const PAUSE: Duration = Duration::from_millis(200);

impl Driver {
    /// Takes the next step, unless one is under way.
    pub(super) fn follow_members(&mut self) {
        if self.raft.changing_members || !self.core.is_started() {
            return;
        }
        let (voters, seat) = self.core.raft_members();
        let heard = |peer: &VoterId| self.backplane.pulse.live_links(*peer) != 0;
        let reached = self.facts.peers.iter().copied().filter(heard).collect();
        let Some(step) = self.raft.quorum.next_membership_change(&voters, seat, &reached) else {
            return;
        };
        // A step is retried five times per second while there is no quorum.
        let is_logged = self.waiting.log_throttle.is_due(clock::now(), "Raft membership".to_owned());
        if is_logged {
            info!("updating Raft membership");
        }
        self.raft.changing_members = true;
        let (quorum, sender) = (std::sync::Arc::clone(&self.raft.quorum), self.sender.clone());
        tokio::task::spawn_local(async move {
            if let Err(error) = quorum.change_membership(step).await {
                if is_logged {
                    warn!(%error, "cannot update Raft membership; retrying");
                }
                tokio::time::sleep(PAUSE).await;
            }
            // The driver ends before its tasks only at a stop.
            drop(sender.send(Input::MembersChanged));
        });
    }
}
