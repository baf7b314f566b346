//! Looks for the first packet that the gate let through after a takeover, for the flight recorder. Off the critical path: the gate
//! itself has stamped the instant.

use std::{sync::Arc, time::Duration};

use tokio::sync::mpsc;

use baton_cluster::ids::{Epoch, GroupId};
use baton_kernel::Tables;
use baton_telemetry::{mark::Mark, recorder::Recorder};

/// When to look, after the start; a client that comes later than the last one opens no failover's record any more.
const CHECK_DELAYS: [Duration; 5] = [
    Duration::from_millis(5),
    Duration::from_millis(20),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_millis(1_500),
];

/// A group that has just started here.
#[derive(Debug)]
pub struct Started {
    /// The group.
    pub group: GroupId,
    /// Its row in the gate.
    pub slot: u32,
    /// Its epoch.
    pub epoch: Epoch,
}

/// Follows the starts until the sender is gone.
pub async fn run(tables: Arc<Tables>, recorder: Recorder, mut starts: mpsc::UnboundedReceiver<Started>) {
    while let Some(started) = starts.recv().await {
        tokio::spawn(record_first_packet(Arc::clone(&tables), recorder.clone(), started));
    }
}

async fn record_first_packet(tables: Arc<Tables>, recorder: Recorder, started: Started) {
    for pause in CHECK_DELAYS {
        tokio::time::sleep(pause).await;
        if let Some(tenure) = tables.tenures().get(started.slot, started.epoch)
            && tenure.first_flow != 0
        {
            let Started { group, epoch, .. } = started;
            return recorder.mark(tenure.first_flow, Mark::FirstPacket { group, epoch });
        }
    }
}
