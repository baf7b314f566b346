//! The time line of a failover as bars on one scale: which stretch of it each phase took, and what that time was spent on.
//!
//! The page, the command line and the pictures of `baton timeline` all draw these.

use super::record::{PhaseName, Record};
use baton_cluster::ids::Nanos;

/// What the time of a failover is spent on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Until the owner is found silent, or a resource has failed.
    Detection,
    /// Until a majority has agreed on the next owner.
    Agreement,
    /// Until the target of a planned move can receive, and the old owner has let go.
    Handover,
    /// Until the old owner can write no more.
    Fencing,
    /// Until the new owner answers for the VIPs.
    Addresses,
    /// Until its resources run.
    Resources,
    /// Until a client's packet came.
    Client,
}

impl Stage {
    /// All of them, in the order in which they most often come.
    pub const ALL: [Self; 7] = [
        Self::Detection,
        Self::Agreement,
        Self::Handover,
        Self::Fencing,
        Self::Addresses,
        Self::Resources,
        Self::Client,
    ];

    /// A word for legends.
    pub const fn word(self) -> &'static str {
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

impl PhaseName {
    /// What the time before this phase was spent on.
    pub const fn stage(self) -> Stage {
        match self {
            Self::LastBeat | Self::Silent | Self::ResourceFailed => Stage::Detection,
            Self::Round | Self::FloorRaised | Self::Promised | Self::Proposed | Self::Released | Self::Committed => {
                Stage::Agreement
            }
            Self::Prepared
            | Self::Ready
            | Self::Diverted
            | Self::GateClosed
            | Self::Draining
            | Self::ResourceDemoted
            | Self::ResourceSent
            | Self::Stopped => Stage::Handover,
            Self::FenceAwaited | Self::Fenced => Stage::Fencing,
            Self::GateOpen | Self::AddressAdded | Self::Announced => Stage::Addresses,
            Self::ResourceStarted | Self::ResourcePromoted | Self::Started | Self::StartFailed => Stage::Resources,
            Self::FirstPacket | Self::Watched | Self::Seen | Self::Unseen => Stage::Client,
        }
    }
}

/// The stretch of a failover that ended with a phase. Times count from the first phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bar<'a> {
    /// The phase.
    pub phase: PhaseName,
    /// When the phase before it was reached.
    pub from_ns: Nanos,
    /// When it was.
    pub to_ns: Nanos,
    /// Who promised, which resource, why it failed; often empty.
    pub detail: &'a str,
}

impl Bar<'_> {
    /// The phase and its detail.
    pub fn label(&self) -> String {
        let phase = self.phase.sentence();
        if self.detail.is_empty() { phase.to_owned() } else { format!("{phase} ({})", self.detail) }
    }

    /// How long it took; `None` for the first phase, which nothing comes before, and for what another machine found when all was over.
    pub const fn took(&self) -> Option<Nanos> {
        let took = self.to_ns - self.from_ns;
        if self.to_ns == 0 || self.phase.is_afterwards() { None } else { Some(took) }
    }
}

impl Record {
    /// Its time line, in order. What another machine finds when all is over stands at the end: it would stretch the scale.
    pub fn bars(&self) -> Vec<Bar<'_>> {
        // A journal that was damaged has any numbers.
        let shown = || self.phases.iter().filter(|phase| !phase.phase.is_internal());
        let start = shown().next().map_or(0, |first| first.at_ns);
        let mut before = 0;
        shown()
            .map(|phase| {
                let at = if phase.phase.is_afterwards() { before } else { phase.at_ns.saturating_sub(start) };
                let to_ns = at.max(before);
                let bar = Bar { phase: phase.phase, from_ns: before, to_ns, detail: &phase.detail };
                before = to_ns;
                bar
            })
            .collect()
    }

    /// How much of the time went into each stage, in their order; those that took none are left out.
    pub fn stages(&self) -> Vec<(Stage, Nanos)> {
        let bars = self.bars();
        let spent = |stage| bars.iter().filter(|b| b.phase.stage() == stage).map(|b| b.to_ns - b.from_ns).sum();
        Stage::ALL.into_iter().map(|stage| (stage, spent(stage))).filter(|(_, nanos)| *nanos > 0).collect()
    }
}

/// Records that are one event to people, such as all groups of a node that died: the longest speaks for them.
#[derive(Clone, Debug)]
pub struct Together<'a> {
    /// The longest.
    pub record: &'a Record,
    /// How many there are.
    pub count: usize,
}

/// Puts records together that have one cause, one old and one new owner, and began within a second of each other. The newest comes first.
pub fn together<'a>(records: impl DoubleEndedIterator<Item = &'a Record>) -> Vec<Together<'a>> {
    /// The wall clock, in nanoseconds.
    const APART: u64 = 1_000_000_000;
    let mut found: Vec<Together<'a>> = Vec::new();
    for record in records.rev() {
        let alike = |other: &Record| {
            (other.cause, &other.from, &other.to) == (record.cause, &record.from, &record.to)
                && other.group.is_some() == record.group.is_some()
                && other.is_failure() == record.is_failure()
                && other.wall_ns.abs_diff(record.wall_ns) < APART
        };
        match found.iter_mut().rev().take(4).find(|t| alike(t.record)) {
            Some(known) => {
                known.count += 1;
                if (record.downtime_ns, record.total_ns) > (known.record.downtime_ns, known.record.total_ns) {
                    known.record = record;
                }
            }
            None => found.push(Together { record, count: 1 }),
        }
    }
    found
}

/// Round instants that divide a time line into a few parts.
pub fn ticks(whole: Nanos) -> impl Iterator<Item = Nanos> {
    let wanted = (whole / 4).max(1);
    let unit = 10u64.saturating_pow(wanted.ilog10());
    let step = [1, 2, 5, 10].into_iter().map(|n| n * unit).find(|step| *step >= wanted).unwrap_or(wanted);
    // What stands too near to the end would go over it.
    (0..=whole / step).map(move |n| n * step).filter(move |tick| *tick == 0 || *tick < whole / 100 * 88)
}

#[cfg(test)]
mod tests {
    use baton_cluster::entry::{Cause, MoveReason};

    use super::*;
    use crate::record::Phase;

    fn record(group: &str, wall_ns: u64, phases: &[(PhaseName, Nanos)]) -> Record {
        let phase = |(phase, at_ns): &(PhaseName, Nanos)| Phase {
            phase: *phase,
            at_ns: *at_ns,
            took_ns: 0,
            detail: String::new(),
        };
        Record {
            seq: 0,
            recorded_by: "lb2".into(),
            group: Some(group.into()),
            epoch: 1,
            cause: Cause::Silent,
            reason: MoveReason::Unsaid,
            from: Some("lb1".into()),
            to: Some("lb2".into()),
            wall_ns,
            total_ns: phases.last().map_or(0, |last| last.1 - phases[0].1),
            phases: phases.iter().map(phase).collect(),
            downtime_ns: None,
            ongoing: false,
            error: None,
            operator: None,
        }
    }

    #[test]
    fn bars_follow_one_another_and_what_comes_afterwards_stretches_nothing() {
        use PhaseName::{Announced, Committed, LastBeat, Seen, Silent};
        let record =
            record("web", 0, &[(LastBeat, 100), (Silent, 160), (Committed, 165), (Announced, 170), (Seen, 900)]);
        let bars: Vec<_> = record.bars().iter().map(|b| (b.phase, b.from_ns, b.to_ns)).collect();
        assert_eq!(bars, [(LastBeat, 0, 0), (Silent, 0, 60), (Committed, 60, 65), (Announced, 65, 70), (Seen, 70, 70)]);
        assert_eq!(record.bars()[4].took(), None);
        assert_eq!(record.stages(), [(Stage::Detection, 60), (Stage::Agreement, 5), (Stage::Addresses, 5)]);
    }

    #[test]
    fn the_groups_of_one_machine_are_one_event() {
        use PhaseName::{Announced, LastBeat};
        let (early, late) = (10_000_000_000, 60_000_000_000);
        let records = [
            record("a", early, &[(LastBeat, 1), (Announced, 5)]),
            record("b", early + 1_000, &[(LastBeat, 1), (Announced, 9)]),
            record("c", late, &[(LastBeat, 1), (Announced, 2)]),
        ];
        let found = together(records.iter());
        let found: Vec<_> = found.iter().map(|t| (t.record.group.as_deref().unwrap(), t.count)).collect();
        assert_eq!(found, [("c", 1), ("b", 2)]);
    }
}
