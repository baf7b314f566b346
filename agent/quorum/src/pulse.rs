//! Sends Raft's heartbeats frequently only while the cluster is changing.
//!
//! They tell a member that returns about the leader and the commit index, and reveal a newer term to
//! a leader that was partitioned. In an idle cluster they carry no information, but each one wakes
//! the real-time thread of every member.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{sync::Notify, time::sleep};

use super::types::Raft;

const INTERVAL: Duration = Duration::from_millis(100);
/// The number of heartbeats after a change. openraft's own tick continues afterwards.
const BURST: usize = 20;

#[derive(Debug, Default)]
pub(super) struct Pulse {
    changed: Notify,
    is_paused: AtomicBool,
}

impl Pulse {
    /// Starts a burst of heartbeats, or appends one to the current burst.
    pub fn burst(&self) {
        self.changed.notify_one();
    }

    /// Stops or resumes all heartbeats, including those of openraft's tick.
    pub fn set_paused(&self, raft: &Raft, is_paused: bool) {
        self.is_paused.store(is_paused, Relaxed);
        raft.runtime_config().heartbeat(!is_paused);
    }

    /// Runs until the task is aborted or Raft has stopped. Raft ignores the trigger unless it leads.
    pub async fn run(self: Arc<Self>, raft: Raft) {
        loop {
            for _ in 0..BURST {
                sleep(INTERVAL).await;
                if !self.is_paused.load(Relaxed) && raft.trigger().heartbeat().await.is_err() {
                    return;
                }
            }
            self.changed.notified().await;
        }
    }
}
