//! Decides from the gate's counters when a drain may be over.

use baton_ebpf::steering::FLOW_AGE_NS;

use super::COUNT_SHARE;
use baton_cluster::{
    entry::DrainSummary,
    ids::{MILLISECOND, Nanos},
};

/// A drain lasts until no new flow has arrived for this long. Neighbors learn the new owner's MAC
/// address during this time.
const QUIET_PERIOD: Nanos = 1_000 * MILLISECOND;

/// The gate's counters for the draining group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    /// New flows that arrived here and were steered to the new owner.
    pub new_flows: u64,
    /// Packets of draining flows that have no local socket.
    pub packets: u64,
    pub last_packet_at: Nanos,
}

#[derive(Debug)]
pub(super) struct Progress {
    began: Nanos,
    timeout: Nanos,
    initial: Counters,
    initial_connections: usize,
    /// The number of new flows at the last check.
    new_flows: u64,
    /// Until then, new flows or connectionless flows from before the move keep the drain open.
    busy_until: Nanos,
    /// The earliest time to count the connections again, which is slow if there are many.
    count_at: Nanos,
}

impl Progress {
    /// `last_flow` is when a connectionless flow was last active before the move.
    pub fn new(
        now: Nanos,
        timeout: Nanos,
        initial: Counters,
        initial_connections: usize,
        last_flow: Option<Nanos>,
    ) -> Self {
        let busy_until = last_flow.map_or(0, |last| last.saturating_add(FLOW_AGE_NS)).max(now + QUIET_PERIOD);
        Self {
            began: now,
            timeout,
            initial,
            initial_connections,
            new_flows: initial.new_flows,
            busy_until,
            count_at: now,
        }
    }

    pub fn is_overdue(&self, now: Nanos) -> bool {
        now >= self.began.saturating_add(self.timeout)
    }

    /// Returns whether the drain now depends only on the number of TCP connections.
    pub fn should_count(&mut self, now: Nanos, counters: Counters) -> bool {
        if std::mem::replace(&mut self.new_flows, counters.new_flows) != counters.new_flows {
            self.busy_until = self.busy_until.max(now + QUIET_PERIOD);
        }
        let last_packet = counters.last_packet_at;
        let has_flows = last_packet >= self.began && now < last_packet.saturating_add(FLOW_AGE_NS);
        self.is_overdue(now) || (!has_flows && now >= self.busy_until.max(self.count_at))
    }

    /// Records how long a count of the connections took.
    pub fn counted(&mut self, began: Nanos, ended: Nanos) {
        self.count_at = ended.saturating_add(ended.saturating_sub(began).saturating_mul(COUNT_SHARE));
    }

    pub fn summary(&self, now: Nanos, counters: Counters, reset: u64) -> DrainSummary {
        DrainSummary {
            kept: self.initial_connections as u64,
            reset,
            forwarded: counters.new_flows.saturating_sub(self.initial.new_flows),
            packets: counters.packets.saturating_sub(self.initial.packets),
            lasted_ns: now.saturating_sub(self.began),
        }
    }
}
