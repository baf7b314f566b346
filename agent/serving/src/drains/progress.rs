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
    /// Whether packets keep the drain open, and not only connections.
    watches_packets: bool,
    /// Whether packets without a socket may be those of translated connections, which are counted.
    pub has_translations: bool,
    /// The packets up to this time were.
    explained_until: Nanos,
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
            watches_packets: true,
            has_translations: false,
            explained_until: 0,
        }
    }

    /// Returns a drain that ends with its last TCP connection. The retransmissions of clients whose
    /// sockets are gone must not delay their resets.
    pub fn by_connections(now: Nanos, timeout: Nanos, initial: Counters, connections: usize) -> Self {
        Self { watches_packets: false, ..Self::new(now, timeout, initial, connections, None) }
    }

    /// Makes the drain overdue.
    pub fn expire(&mut self) {
        self.timeout = 0;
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
        let has_flows = self.is_unexplained(last_packet) && now < last_packet.saturating_add(FLOW_AGE_NS);
        let is_busy = self.watches_packets && (has_flows || now < self.busy_until);
        self.is_overdue(now) || (!is_busy && now >= self.count_at)
    }

    /// Whether packets without a socket have stopped, and may have been those of translated connections.
    pub fn has_packets_to_explain(&self, now: Nanos, counters: Counters) -> bool {
        let last_packet = counters.last_packet_at;
        self.has_translations && self.is_unexplained(last_packet) && now >= last_packet + QUIET_PERIOD
    }

    /// Records that only connectionless flows, the last of which was active at `last_flow`, cannot be counted.
    pub fn explain_packets(&mut self, counters: Counters, last_flow: Option<Nanos>) {
        self.explained_until = counters.last_packet_at;
        self.busy_until = self.busy_until.max(last_flow.map_or(0, |last| last.saturating_add(FLOW_AGE_NS)));
    }

    const fn is_unexplained(&self, packet_at: Nanos) -> bool {
        packet_at >= self.began && packet_at > self.explained_until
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::components::testing::SECOND;

    const START: Nanos = 1_000 * SECOND;
    const TIMEOUT: Nanos = 300 * SECOND;
    /// The counters that earlier drains have left.
    const INITIAL: Counters = Counters { new_flows: 5, packets: 70, last_packet_at: START - 1 };

    fn drain(last_flow: Option<Nanos>) -> Progress {
        Progress::new(START, TIMEOUT, INITIAL, 3, last_flow)
    }

    /// Asserts that the connections are counted at `at`, and no earlier.
    #[track_caller]
    fn assert_counts_from(progress: &mut Progress, at: Nanos, counters: Counters) {
        assert_eq!([at - 1, at].map(|now| progress.should_count(now, counters)), [false, true]);
    }

    #[test]
    fn an_idle_drain_lasts_for_the_quiet_period() {
        assert_counts_from(&mut drain(None), START + QUIET_PERIOD, INITIAL);
    }

    #[test]
    fn a_new_flow_restarts_the_quiet_period() {
        let (mut progress, counters) = (drain(None), Counters { new_flows: 6, ..INITIAL });
        assert!(!progress.should_count(START + 5 * SECOND, counters));
        assert_counts_from(&mut progress, START + 5 * SECOND + QUIET_PERIOD, counters);
    }

    #[test]
    fn a_connectionless_flow_from_before_the_move_keeps_the_drain_open_until_it_expires() {
        let (mut progress, counters) = (drain(Some(START - SECOND)), Counters { new_flows: 6, ..INITIAL });
        assert!(!progress.should_count(START, counters), "a new flow must not shorten the wait");
        assert_counts_from(&mut progress, START - SECOND + FLOW_AGE_NS, counters);
        assert_counts_from(&mut drain(Some(START - FLOW_AGE_NS)), START + QUIET_PERIOD, INITIAL);
    }

    #[test]
    fn a_connectionless_packet_during_the_drain_extends_it() {
        let counters = Counters { last_packet_at: START + SECOND, ..INITIAL };
        assert_counts_from(&mut drain(None), START + SECOND + FLOW_AGE_NS, counters);
    }

    #[test]
    fn packets_of_translated_connections_extend_the_drain_only_beside_a_connectionless_flow() {
        let counters = Counters { last_packet_at: START + SECOND, ..INITIAL };
        let (mut progress, quiet_at) = (drain(None), START + SECOND + QUIET_PERIOD);
        assert!(!progress.has_packets_to_explain(quiet_at, counters), "another balancer in the kernel may have them");
        progress.has_translations = true;
        assert_eq!([quiet_at - 1, quiet_at].map(|now| progress.has_packets_to_explain(now, counters)), [false, true]);
        progress.explain_packets(counters, None);
        assert!(progress.should_count(quiet_at, counters) && !progress.has_packets_to_explain(quiet_at, counters));
        progress.explain_packets(counters, Some(START));
        assert_counts_from(&mut progress, START + FLOW_AGE_NS, counters);
    }

    #[test]
    fn a_slow_count_delays_the_next_one() {
        let mut progress = drain(None);
        progress.counted(START + SECOND, START + 2 * SECOND);
        assert_counts_from(&mut progress, START + (2 + COUNT_SHARE) * SECOND, INITIAL);
    }

    #[test]
    fn the_timeout_ends_a_drain_that_is_still_busy() {
        let (mut progress, end) = (drain(None), START + TIMEOUT);
        assert_counts_from(&mut progress, end, Counters { new_flows: 9, packets: 99, last_packet_at: end - 1 });
        assert_eq!([end - 1, end].map(|now| progress.is_overdue(now)), [false, true]);
    }

    #[test]
    fn the_summary_covers_only_this_drain() {
        let summary = drain(None).summary(START + SECOND, Counters { new_flows: 7, packets: 100, ..INITIAL }, 1);
        assert_eq!(summary, DrainSummary { kept: 3, reset: 1, forwarded: 2, packets: 30, lasted_ns: SECOND });
    }
}
