//! The metrics of connection tracking and of the resets after a failover.

use std::{fmt, time::Duration};

use prometheus_client::registry::Unit;

use super::{FamilyEncoder, flag};

#[derive(Clone, Debug, Default)]
pub struct ConnectionMetrics {
    /// Whether connections are found by periodic scans instead of kernel events.
    pub polled: bool,
    /// The number of times that a connection did not fit into a table.
    pub overflows: u64,
    /// The groups whose connections this node tracks.
    pub groups: Vec<GroupConnections>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupConnections {
    pub name: String,
    pub tracked: usize,
    pub replicated: usize,
    pub resets: ResetTotals,
}

/// The connections of previous owners that this node has dealt with since the agent started.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResetTotals {
    pub reset: u64,
    pub alive: u64,
    pub unanswered: u64,
    pub last_duration: Option<Duration>,
}

impl ConnectionMetrics {
    pub(super) fn encode(&self, out: &mut FamilyEncoder<'_>) -> fmt::Result {
        let groups = || self.groups.iter();
        let by = |f: fn(&GroupConnections) -> usize| groups().map(move |g| ([("group", &*g.name)], f(g) as f64));
        out.gauges("connections_tracked", "TCP connections of the group on this node", None, by(|g| g.tracked))?;
        out.gauges(
            "connections_replicated",
            "TCP connections that this node would reset if it took the group over",
            None,
            by(|g| g.replicated),
        )?;
        out.gauge("connections_polled", "Whether connections are tracked by periodic scans", flag(self.polled))?;
        out.counter("connection_overflows", "Number of times a connection did not fit into a table", self.overflows)?;
        let results = groups().flat_map(|g| {
            [("reset", g.resets.reset), ("alive", g.resets.alive), ("unanswered", g.resets.unanswered)]
                .map(|(result, count)| ([("group", &*g.name), ("result", result)], count))
        });
        out.counters("failover_connections", "TCP connections of previous owners of the group, by result", results)?;
        out.gauges(
            "failover_reset_duration",
            "Time that this node needed to reset the connections after it last took the group over",
            Some(Unit::Seconds),
            groups().filter_map(|g| Some(([("group", &*g.name)], g.resets.last_duration?.as_secs_f64()))),
        )
    }
}
