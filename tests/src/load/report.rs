//! Statistics for a time window, computed from a client's records.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use anyhow::{Result, bail};
use baton_types::ids::Nanos;
use hdrhistogram::Histogram;

use super::{
    netstat::TcpCounters,
    record::{Event, Kind, Reason, Record, UNKNOWN_NODE},
};

const SECOND: Nanos = 1_000_000_000;
const MICROSECOND: Nanos = 1_000;
/// The histogram's upper bound of one hour. Longer latencies are clamped to it.
const HIGHEST_US: u64 = 3_600_000_000;

/// The statistics of one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SecondStats {
    /// The number of requests that were answered.
    pub answered: u64,
    /// The number of requests that failed.
    pub failed: u64,
    /// The number of connections that broke.
    pub broken: u64,
    /// The latency of the slowest answered request.
    pub slowest_ns: Nanos,
}

/// The statistics of a time window.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of requests that were answered.
    pub answered: u64,
    /// The number of requests with a missing or invalid response, including single-request
    /// connections that could not be established.
    pub failed: u64,
    /// The number of established connections that were reset, timed out, or closed during a
    /// request.
    pub broken: u64,
    pub failed_connects: u64,
    /// The number of idle connections that the server closed gracefully, but without
    /// `Connection: close`.
    pub idle_closed: u64,
    /// The number of connections that were reopened after `Connection: close`.
    pub reopened: u64,
    /// The number of connections that were established.
    pub opened: u64,
    /// The reasons for failed requests and broken connections, with their counts.
    pub reasons: BTreeMap<Reason, u64>,
    /// The latency of the slowest answered request on a persistent connection.
    pub slowest_persistent_ns: Nanos,
    /// The latency of the slowest answered request on a new connection, including connect(2).
    pub slowest_new_ns: Nanos,
    /// The time from the start of the window until the slowest request was answered.
    pub slowest_after_ns: Nanos,
    /// The longest time without any response, including the start and end of the window.
    pub gap_ns: Nanos,
    pub latency_us: Histogram<u64>,
    pub seconds: Vec<SecondStats>,
    /// The number of responses per kind of connection and node.
    pub by_node: BTreeMap<(Kind, u8), u64>,
    /// The increase of the client's TCP counters in the window.
    pub tcp: TcpCounters,
    /// The longest delay of the load's own thread in sending a request. Latencies of this order may
    /// be caused by the client.
    pub late_ns: Nanos,
}

impl Report {
    /// Computes the report for the window `from..to`.
    pub fn of(records: &[Record], from: Nanos, to: Nanos) -> Result<Self> {
        let mut report = Self::empty()?;
        let mut last = from;
        for record in records.iter().filter(|r| (from..to).contains(&r.at)) {
            let second = ((record.at - from) / SECOND) as usize;
            if report.seconds.len() <= second {
                report.seconds.resize(second + 1, SecondStats::default());
            }
            let slowest = report.slowest_ns();
            report.add(record, second);
            if report.slowest_ns() > slowest {
                report.slowest_after_ns = record.at - from;
            }
            if matches!(record.event, Event::Answered { .. }) {
                report.gap_ns = report.gap_ns.max(record.at.saturating_sub(last));
                last = last.max(record.at);
            }
        }
        report.gap_ns = report.gap_ns.max(to.saturating_sub(last));
        Ok(report)
    }

    fn empty() -> Result<Self> {
        Ok(Self {
            answered: 0,
            failed: 0,
            broken: 0,
            failed_connects: 0,
            idle_closed: 0,
            reopened: 0,
            opened: 0,
            reasons: BTreeMap::new(),
            slowest_persistent_ns: 0,
            slowest_new_ns: 0,
            slowest_after_ns: 0,
            gap_ns: 0,
            latency_us: Histogram::new_with_bounds(1, HIGHEST_US, 3)?,
            seconds: Vec::new(),
            by_node: BTreeMap::new(),
            tcp: TcpCounters::default(),
            late_ns: 0,
        })
    }

    fn add(&mut self, record: &Record, second: usize) {
        match record.event {
            Event::Opened => self.opened += 1,
            Event::ConnectFailed(reason) => {
                self.failed_connects += 1;
                *self.reasons.entry(reason).or_default() += 1;
            }
            Event::Answered { took_ns, by } => {
                self.answered += 1;
                self.latency_us.saturating_record((took_ns / MICROSECOND).max(1));
                let slowest = match record.kind {
                    Kind::Persistent => &mut self.slowest_persistent_ns,
                    Kind::New => &mut self.slowest_new_ns,
                };
                *slowest = (*slowest).max(took_ns);
                *self.by_node.entry((record.kind, by)).or_default() += 1;
                self.seconds[second].answered += 1;
                self.seconds[second].slowest_ns = self.seconds[second].slowest_ns.max(took_ns);
            }
            Event::Failed(reason) => {
                self.failed += 1;
                self.seconds[second].failed += 1;
                *self.reasons.entry(reason).or_default() += 1;
            }
            Event::Broken(reason) => {
                self.broken += 1;
                self.seconds[second].broken += 1;
                *self.reasons.entry(reason).or_default() += 1;
            }
            Event::IdleClosed => self.idle_closed += 1,
            Event::Reopened => self.reopened += 1,
        }
    }

    /// Returns the number of requests that were answered or failed.
    pub fn requests(&self) -> u64 {
        self.answered + self.failed
    }

    /// Returns the number of connections that broke or were closed without notice.
    pub fn lost(&self) -> u64 {
        self.broken + self.idle_closed
    }

    /// Returns the latency of the slowest answered request.
    pub fn slowest_ns(&self) -> Nanos {
        self.slowest_persistent_ns.max(self.slowest_new_ns)
    }

    /// Returns the nodes that responded on connections of this kind.
    pub fn nodes(&self, kind: Kind) -> BTreeSet<usize> {
        let nodes = self.by_node.keys().filter(|(k, by)| *k == kind && *by != UNKNOWN_NODE);
        nodes.map(|(_, by)| usize::from(*by)).collect()
    }

    /// Fails if any request, connection or SYN was lost, or if no request was answered.
    pub fn ensure_no_loss(&self) -> Result<()> {
        let lost = self.failed + self.lost() + self.failed_connects + self.tcp.syn_retransmits;
        if lost > 0 || self.answered == 0 {
            bail!("the client lost requests or connections: {self}");
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |ns: Nanos| ns as f64 / 1e6;
        write!(
            f,
            "{} requests answered, {} failed; {} connections opened, {} broken, {} failed to open, {} closed idle, {} reopened; \
             {} SYNs and {} segments retransmitted; slowest {:.1} ms persistent, {:.1} ms new, answered after {:.0} ms; p50 {:.2} ms, p99 {:.2} ms; gap \
             {:.1} ms; client scheduling delay {:.1} ms",
            self.answered,
            self.failed,
            self.opened,
            self.broken,
            self.failed_connects,
            self.idle_closed,
            self.reopened,
            self.tcp.syn_retransmits,
            self.tcp.retransmits,
            ms(self.slowest_persistent_ns),
            ms(self.slowest_new_ns),
            ms(self.slowest_after_ns),
            self.latency_us.value_at_quantile(0.5) as f64 / 1e3,
            self.latency_us.value_at_quantile(0.99) as f64 / 1e3,
            ms(self.gap_ns),
            ms(self.late_ns)
        )?;
        for (reason, count) in &self.reasons {
            write!(f, "; {reason}: {count}")?;
        }
        for ((kind, by), count) in &self.by_node {
            let kind = if *kind == Kind::Persistent { "persistent" } else { "new" };
            write!(f, "; {kind} by node {by}: {count}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Nanos = 1_000_000;

    fn record(ms: Nanos, event: Event) -> Record {
        Record { at: ms * MS, kind: Kind::Persistent, event }
    }

    fn answered(ms: Nanos, took: Nanos) -> Record {
        record(ms, Event::Answered { took_ns: took * MS, by: 1 })
    }

    #[test]
    fn report_counts_only_records_in_the_window() {
        let records = [
            answered(1, 900),
            answered(10, 2),
            answered(20, 5),
            record(21, Event::Broken(Reason::Reset)),
            record(21, Event::Failed(Reason::Reset)),
            answered(1_100, 3),
        ];
        let report = Report::of(&records, 5 * MS, 1_200 * MS).unwrap();
        assert_eq!((report.answered, report.failed, report.broken, report.requests()), (3, 1, 1, 4));
        assert_eq!((report.slowest_ns(), report.gap_ns), (5 * MS, 1_080 * MS));
        assert_eq!(report.slowest_after_ns, 15 * MS);
        assert_eq!(report.seconds.len(), 2);
        assert_eq!(
            (report.seconds[0].answered, report.seconds[1].answered, report.seconds[1].slowest_ns),
            (2, 1, 3 * MS)
        );
        assert_eq!(report.nodes(Kind::Persistent), BTreeSet::from([1]));
        assert_eq!(report.latency_us.len(), 3);
        let message = report.ensure_no_loss().unwrap_err().to_string();
        assert!(message.contains("1 failed") && message.contains("reset: 2"), "{message}");
    }

    #[test]
    fn window_without_responses_is_a_gap_and_fails() {
        let report = Report::of(&[], 0, 7 * MS).unwrap();
        assert_eq!(report.gap_ns, 7 * MS);
        assert!(report.ensure_no_loss().is_err());
        assert!(Report::of(&[answered(3, 1)], 0, 7 * MS).unwrap().ensure_no_loss().is_ok());
        let mut resent = Report::of(&[answered(3, 1)], 0, 7 * MS).unwrap();
        resent.tcp.syn_retransmits = 1;
        assert!(resent.ensure_no_loss().is_err());
    }
}
