//! Adds the first packet after a takeover to the failover record. The gate has stored its time.

use std::{sync::Arc, time::Duration};

use baton_cluster::ids::{Epoch, GroupId};
use baton_kernel::Tables;
use baton_telemetry::{mark::Mark, recorder::Recorder};

/// The delays between the checks, in milliseconds. The record is complete after the last one.
const DELAYS_MS: [u64; 5] = [5, 20, 100, 500, 1_500];

pub async fn record(tables: Arc<Tables>, recorder: Recorder, group: GroupId, slot: u32, epoch: Epoch) {
    for delay in DELAYS_MS {
        tokio::time::sleep(Duration::from_millis(delay)).await;
        if let Some(tenure) = tables.tenures().get(slot, epoch).filter(|tenure| tenure.first_flow != 0) {
            return recorder.mark(tenure.first_flow, Mark::FirstPacket { group, epoch });
        }
    }
}
