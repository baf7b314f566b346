//! Logs changes of the membership, and counts rejected log entries.

use tracing::{debug, info, warn};

use baton_cluster::{
    command::ClusterEvent,
    entry::{TieBreakerEntry, VotersEntry},
};
use baton_serving::components::{Component, Context, Event};

#[derive(Debug, Default)]
pub struct ClusterLog {
    rejected_entries: u64,
}

impl ClusterLog {
    pub fn rejected_entries(&self) -> u64 {
        self.rejected_entries
    }
}

impl Component for ClusterLog {
    fn on_event(&mut self, event: &Event, context: &mut Context<'_>) {
        let Event::Cluster(event) = event else { return };
        match event {
            ClusterEvent::EntryRejected(entry) => {
                self.rejected_entries += 1;
                debug!(entry, "Raft entry rejected by compare-and-set");
            }
            ClusterEvent::TieBreaker(TieBreakerEntry::Alone { node, other, left: false, .. })
                if context.snapshot.config().shared.pair_fencing.uses_network =>
            {
                warn!(node = %node.name(), unreachable = %other.name(), "continuing with one node");
            }
            ClusterEvent::TieBreaker(TieBreakerEntry::Alone { node, other, left: false, .. }) => {
                warn!(node = %node.name(), fenced = %other.name(), "continuing with one node after fencing");
            }
            ClusterEvent::TieBreaker(TieBreakerEntry::Alone { node, other, left: true, .. }) => {
                info!(node = %node.name(), stopped = %other.name(), "continuing with one node after a clean shutdown");
            }
            ClusterEvent::TieBreaker(TieBreakerEntry::Pair) => info!("both nodes are in the cluster again"),
            ClusterEvent::Voters(VotersEntry::Both) => {
                info!("membership change in progress")
            }
            ClusterEvent::Voters(VotersEntry::Settled) => {
                info!("membership or lease change is in effect on all members")
            }
            _ => {}
        }
    }
}
