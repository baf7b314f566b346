//! The bars, stages and ticks of a failover's timeline.
//!
//! The status page, the CLI and the pictures of `baton timeline` all draw these bars.

use super::record::{FailoverRecord, PhaseName};
use baton_types::ids::Nanos;

/// A category of the time that a failover takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Until the owner is detected as unreachable, or a resource has failed.
    Detection,
    /// Until a majority has agreed on the next owner.
    Agreement,
    /// Until the target of a planned move is ready and the old owner has released the group.
    Handover,
    /// Until the old owner can no longer write.
    Fencing,
    /// Until the new owner responds for the VIPs.
    Addresses,
    /// Until the resources are running.
    Resources,
    /// Until the first client packet arrives.
    Client,
}

impl Stage {
    /// All stages, in their usual order.
    pub const ALL: [Self; 7] = [
        Self::Detection,
        Self::Agreement,
        Self::Handover,
        Self::Fencing,
        Self::Addresses,
        Self::Resources,
        Self::Client,
    ];

    /// The label for legends.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Detection => "detection",
            Self::Agreement => "vote and commit",
            Self::Handover => "handover",
            Self::Fencing => "fencing",
            Self::Addresses => "VIPs and gratuitous ARP",
            Self::Resources => "start",
            Self::Client => "first packet",
        }
    }
}

/// The interval of a failover that ends with a phase. Times are relative to the first phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bar<'a> {
    pub phase: PhaseName,
    /// The time of the previous phase.
    pub from_ns: Nanos,
    /// The time of this phase.
    pub to_ns: Nanos,
    /// The promising voter, the resource or the error, depending on the phase. Often empty.
    pub detail: &'a str,
}

impl Bar<'_> {
    /// The phase and its detail.
    pub fn label(&self) -> String {
        let phase = self.phase.description();
        if self.detail.is_empty() { phase.to_owned() } else { format!("{phase} ({})", self.detail) }
    }

    /// Returns the duration, or `None` for the first phase and for probe results.
    pub const fn took(&self) -> Option<Nanos> {
        let took = self.to_ns - self.from_ns;
        if self.to_ns == 0 || self.phase.is_probe_result() { None } else { Some(took) }
    }
}

/// Records that are shown as one event, such as those of all groups of a failed node.
#[derive(Clone, Debug)]
pub struct RecordBatch<'a> {
    /// The record with the longest downtime, which represents the batch.
    pub record: &'a FailoverRecord,
    /// The number of records.
    pub count: usize,
}

pub const BATCH_WINDOW_NS: u64 = 1_000_000_000;

/// Batches records that have the same cause, old owner and new owner, and began within a second of
/// each other. The newest batch comes first.
pub fn batch_records<'a>(records: impl DoubleEndedIterator<Item = &'a FailoverRecord>) -> Vec<RecordBatch<'a>> {
    let mut found: Vec<RecordBatch<'a>> = Vec::new();
    for record in records.rev() {
        let alike = |other: &FailoverRecord| {
            (other.underlying_cause(), &other.from, &other.to) == (record.underlying_cause(), &record.from, &record.to)
                && other.group.is_some() == record.group.is_some()
                && other.is_failure() == record.is_failure()
                && other.wall_ns.abs_diff(record.wall_ns) < BATCH_WINDOW_NS
        };
        match found.iter_mut().rev().take(4).find(|t| alike(t.record)) {
            Some(known) => {
                known.count += 1;
                // A downtime that was not measured may be the longest.
                let rank = |it: &FailoverRecord| (it.downtime_bounds.is_some(), it.downtime_ns, it.total_ns);
                if rank(record) > rank(known.record) {
                    known.record = record;
                }
            }
            None => found.push(RecordBatch { record, count: 1 }),
        }
    }
    found
}

/// Returns a few round tick positions for a timeline of length `total`.
pub fn ticks(total: Nanos) -> impl Iterator<Item = Nanos> {
    let wanted = (total / 4).max(1);
    let unit = 10u64.saturating_pow(wanted.ilog10());
    let step = [1, 2, 5, 10].into_iter().map(|n| n * unit).find(|step| *step >= wanted).unwrap_or(wanted);
    // The label of a tick that is too close to the end would overflow the chart.
    (0..=total / step).map(move |n| n * step).filter(move |tick| *tick == 0 || *tick < total / 100 * 88)
}

#[cfg(test)]
mod tests {
    use baton_protocol::entry::{Cause, MoveReason};

    use super::*;
    use crate::record::Phase;

    fn record(group: &str, wall_ns: u64, phases: &[(PhaseName, Nanos)]) -> FailoverRecord {
        let phase = |(phase, at_ns): &(PhaseName, Nanos)| Phase {
            phase: *phase,
            at_ns: *at_ns,
            took_ns: 0,
            detail: String::new(),
        };
        FailoverRecord {
            seq: 0,
            recorded_by: "lb2".into(),
            group: Some(group.into()),
            epoch: 1,
            cause: Cause::Unreachable,
            reason: MoveReason::Unspecified,
            from: Some("lb1".into()),
            to: Some("lb2".into()),
            wall_ns,
            total_ns: phases.last().map_or(0, |last| last.1 - phases[0].1),
            phases: phases.iter().map(phase).collect(),
            downtime_ns: None,
            downtime_bounds: None,
            ongoing: false,
            error: None,
            operator: None,
            old_owner: None,
            trial: false,
        }
    }

    #[test]
    fn bars_are_contiguous_and_probe_results_add_no_time() {
        use PhaseName::{Announced, Committed, FailureDetected, LastBeat, ProbeSucceeded};
        let record = record(
            "web",
            0,
            &[(LastBeat, 100), (FailureDetected, 160), (Committed, 165), (Announced, 170), (ProbeSucceeded, 900)],
        );
        let bars: Vec<_> = record.bars().iter().map(|b| (b.phase, b.from_ns, b.to_ns)).collect();
        assert_eq!(
            bars,
            [
                (LastBeat, 0, 0),
                (FailureDetected, 0, 60),
                (Committed, 60, 65),
                (Announced, 65, 70),
                (ProbeSucceeded, 70, 70)
            ]
        );
        assert_eq!(record.bars()[4].took(), None);
        assert_eq!(record.stages(), [(Stage::Detection, 60), (Stage::Agreement, 5), (Stage::Addresses, 5)]);
    }

    #[test]
    fn simultaneous_failovers_are_batched() {
        use PhaseName::{Announced, LastBeat};
        let (early, late) = (10_000_000_000, 60_000_000_000);
        let records = [
            record("a", early, &[(LastBeat, 1), (Announced, 5)]),
            record("b", early + 1_000, &[(LastBeat, 1), (Announced, 9)]),
            record("c", late, &[(LastBeat, 1), (Announced, 2)]),
        ];
        let found = batch_records(records.iter());
        let found: Vec<_> = found.iter().map(|t| (t.record.group.as_deref().unwrap(), t.count)).collect();
        assert_eq!(found, [("c", 1), ("b", 2)]);
    }
}
