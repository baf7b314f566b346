//! Checks a device's claim that a node is off against that node's heartbeats.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use baton_types::ids::{Incarnation, VoterId};

/// How long a machine may keep running after its device has reported it as off.
const POWER_DOWN_GRACE: Duration = Duration::from_millis(1_000);
/// How long heartbeats are observed after the grace period.
const OBSERVATION_WINDOW: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node's most recent heartbeat.
#[derive(Clone, Copy, Debug)]
pub struct Heartbeat {
    /// The incarnation of the agent that sent the heartbeat.
    pub incarnation: Incarnation,
    /// The time since the heartbeat arrived.
    pub age: Duration,
    /// How often heartbeats are sent.
    pub interval: Duration,
}

/// Returns a node's most recent heartbeat, if there has been one. This machine's own is always new.
pub type Heartbeats = Arc<dyn Fn(VoterId) -> Option<Heartbeat> + Send + Sync>;

/// Returns whether a node that a device has just reported as off keeps sending heartbeats. Returns
/// immediately if they have already stopped, which is the usual case in a failover.
pub(super) async fn still_runs(heartbeats: &Heartbeats, node: VoterId) -> bool {
    let Some(first) = heartbeats(node) else { return false };
    let mut waited = Duration::ZERO;
    loop {
        let Some(last) = heartbeats(node) else { return false };
        // A new incarnation means that the machine has booted in the meantime.
        if last.incarnation != first.incarnation || last.age > (4 * last.interval).max(2 * POLL_INTERVAL) {
            return false;
        }
        if waited >= POWER_DOWN_GRACE + OBSERVATION_WINDOW && last.age < waited - POWER_DOWN_GRACE {
            return true;
        }
        sleep(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
    }
}
