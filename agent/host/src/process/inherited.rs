//! Reaps the children that the agent's previous program has left to it in a restart in place.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{Process, children_of};

/// The time in which a resource that has adopted a child can read its exit status. The kernel reports it only once.
const ADOPTER_DELAY: Duration = Duration::from_secs(1);

/// The inherited children that were still running.
#[derive(Debug)]
pub struct Inherited(Vec<Process>);

impl Inherited {
    /// Reaps those that have exited. Must be called before this program starts a child of its own.
    pub fn find() -> Self {
        let pids = children_of(std::process::id()).unwrap_or_default();
        let children = pids.into_iter().filter_map(|pid| Process::child(pid).ok());
        Self(children.filter(|child| child.exit_status().is_none()).collect())
    }

    /// Returns when all have exited.
    pub async fn reap(self) {
        join_all(self.0.into_iter().map(async |child| {
            if child.exited().await.is_ok() {
                sleep(ADOPTER_DELAY).await;
                child.exit_status();
            }
        }))
        .await;
    }
}
