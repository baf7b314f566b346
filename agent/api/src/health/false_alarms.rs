//! Names repeated false alarms, and the timing that would have avoided them.

use crate::status::{FalseAlarm, LeaseStatus};
use baton_config::{
    DEFAULT_CONNECTION_GRACE, LEASE_RANGE,
    duration::{brief, show},
};
use baton_protocol::adaptation::Limits;
use baton_types::{
    health::{Condition, Subject, catalog},
    timing::Timing,
};

/// The number of false alarms that is reported, as in `config/alerts.yml`.
const THRESHOLD: usize = 3;
const LISTED_MAX: usize = 5;

/// The problem is only a note, because the cluster is healthy between the pauses.
pub(super) fn problem(lease: &LeaseStatus, is_pair: bool, is_network_pair: bool) -> Option<Condition> {
    let alarms = &lease.false_alarms;
    if alarms.len() < THRESHOLD {
        return None;
    }
    let pause = |alarm: &FalseAlarm| format!("{} for {}", alarm.node, brief(alarm.away_ns));
    let pauses: Vec<String> = alarms.iter().rev().take(LISTED_MAX).map(pause).collect();
    let cause = format!(
        "{} failovers in 24 hours were false alarms, in which the owner was paused or disconnected ({})",
        alarms.len(),
        pauses.join(", ")
    );
    let longest = alarms.iter().map(|alarm| alarm.away_ns).max()?;
    let timing = Timing::tolerating(longest.min(60 * LEASE_RANGE.1));
    let mut next = "Check for snapshots, backups and live migrations".to_owned();
    if let Some(failover) = &lease.failover
        && let Some(limits) = Limits::for_cluster(is_pair, is_network_pair)
        && longest <= limits.ceiling
    {
        next += if failover.adaptive {
            "; the lease adapts to such pauses while they are frequent"
        } else {
            "; remove `profile`, `interval` and `lease` from [cluster] to let the lease adapt"
        };
    } else if is_pair && !is_network_pair {
        let tolerance = show(timing.lease_ns);
        next +=
            &format!("; `stall_tolerance = \"{tolerance}\"` would ride them out, but delay a real failover as long");
    } else if timing.lease_ns <= LEASE_RANGE.1 {
        let lease = show(timing.lease_ns);
        let hold = brief(if is_network_pair { baton_protocol::pair::takeover_ns(&timing) } else { timing.hold_ns() });
        next += &format!("; `lease = \"{lease}\"` would ride them out, but a real failover would then take {hold}");
    }
    if timing.lease_ns > DEFAULT_CONNECTION_GRACE {
        next += &format!("; `connection_grace = \"{}\"` would keep the connections", show(timing.lease_ns));
    }
    Some(catalog::FALSE_ALARMS.about(Subject::Cluster, cause).next(next))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::FailoverTiming;

    #[test]
    fn an_adaptive_lease_is_recommended_only_where_it_would_help() {
        let advice = |pause_ms: u64, is_pair, is_network_pair| {
            let mut lease = crate::fixture::healthy().lease;
            lease.false_alarms = vec![FalseAlarm { node: "v1".into(), away_ns: pause_ms * 1_000_000, age_ns: 0 }; 3];
            lease.failover = Some(FailoverTiming {
                time_ns: 1,
                adaptive: false,
                reason: String::new(),
                detail: String::new(),
                delays_ns: [].into(),
            });
            format!("{:?}", problem(&lease, is_pair, is_network_pair).unwrap())
        };
        let recommends = |pause_ms, is_pair, is_network| advice(pause_ms, is_pair, is_network).contains("lease adapt");
        let fenced = advice(2_000, true, false);
        assert!(fenced.contains("`stall_tolerance = ") && !fenced.contains("`lease = "), "{fenced}");
        assert!(recommends(300, false, false));
        assert!(recommends(300, true, true));
        assert!(!recommends(300, true, false));
        assert!(!recommends(2_000, false, false));
    }
}
