//! The timeline of one change of owner, built from the agents' records and the client's probe.
//!
//! All machines of a lab share one `CLOCK_BOOTTIME`, so the timestamps of different agents, their
//! gates and the client's kernel are comparable.

use baton_cluster::ids::{Epoch, Nanos};
use baton_telemetry::record::{FailoverRecord, PhaseName};

/// A measured interval, from the decision to the named phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Span {
    /// The new owner has applied the decision.
    Applied,
    /// The new owner's gate is open.
    GateOpen,
    /// All VIPs are assigned to their interfaces.
    Added,
    /// All VIPs are announced.
    Announced,
    /// The gate has accepted a packet from a client.
    FirstPacket,
    /// The client's kernel has received a response from the new owner.
    FirstResponse,
}

impl Span {
    /// All spans, in the order in which they normally end.
    pub const ALL: [Self; 6] =
        [Self::Applied, Self::GateOpen, Self::Added, Self::Announced, Self::FirstPacket, Self::FirstResponse];

    /// Returns the name used in JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Applied => "known_to_the_new_owner",
            Self::GateOpen => "gate_open",
            Self::Added => "addresses_added",
            Self::Announced => "announced",
            Self::FirstPacket => "first_packet",
            Self::FirstResponse => "first_answer",
        }
    }

    /// Returns the name used in the table.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Applied => "decision applied",
            Self::GateOpen => "gate open",
            Self::Added => "addresses added",
            Self::Announced => "gratuitous ARPs sent",
            Self::FirstPacket => "first packet accepted",
            Self::FirstResponse => "first response at client",
        }
    }
}

/// The time at which each phase was reached, in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    /// The earliest time at which any voter saw the change committed.
    pub decided: Nanos,
    reached: Vec<(Span, Nanos)>,
}

impl Timeline {
    /// Builds the timeline of `epoch` from the records of all voters. `answered` is the time at
    /// which the client's kernel received the new owner's first response.
    ///
    /// Returns `None` if the new owner has not yet published a record that contains the commit.
    pub fn from_records(
        records: &[FailoverRecord],
        epoch: Epoch,
        new_owner: &str,
        answered: Option<Nanos>,
    ) -> Option<Self> {
        let about = || records.iter().filter(|r| r.epoch == epoch && r.to.as_deref() == Some(new_owner));
        let own = about().find(|r| r.recorded_by == new_owner)?;
        let committed = own.at(PhaseName::Committed)?;
        let decided = about().filter_map(|r| r.at(PhaseName::Committed)).min()?;
        let phases = [
            (Span::GateOpen, PhaseName::GateOpen),
            (Span::Added, PhaseName::AddressAdded),
            (Span::Announced, PhaseName::Announced),
            (Span::FirstPacket, PhaseName::FirstPacket),
        ];
        let recorded = phases.into_iter().filter_map(|(span, phase)| Some((span, own.at(phase)?)));
        let mut reached: Vec<_> = [(Span::Applied, committed)].into_iter().chain(recorded).collect();
        reached.extend(answered.map(|at| (Span::FirstResponse, at)));
        Some(Self { decided, reached })
    }

    /// Removes the spans that end with a client's packet.
    pub fn without_clients(mut self) -> Self {
        self.reached.retain(|(span, _)| !matches!(span, Span::FirstPacket | Span::FirstResponse));
        self
    }

    /// Returns the length of `span` in nanoseconds, if its phase was reached.
    pub fn since_decision(&self, span: Span) -> Option<Nanos> {
        self.reached.iter().find(|(s, _)| *s == span).map(|(_, at)| at.saturating_sub(self.decided))
    }

    /// Returns the time of the last phase.
    pub fn end(&self) -> Nanos {
        self.reached.iter().map(|(_, at)| *at).max().unwrap_or(self.decided)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_cluster::entry::Cause;
    use baton_telemetry::record::Phase;

    fn record(by: &str, epoch: Epoch, phases: &[(PhaseName, Nanos)]) -> FailoverRecord {
        let phase = |(phase, at_ns): &(PhaseName, Nanos)| Phase {
            phase: *phase,
            at_ns: *at_ns,
            took_ns: 0,
            detail: String::new(),
        };
        FailoverRecord {
            reason: baton_cluster::entry::MoveReason::default(),
            seq: 1,
            recorded_by: by.into(),
            group: Some("web".into()),
            epoch,
            cause: Cause::Unreachable,
            from: Some("lb1".into()),
            to: Some("lb2".into()),
            wall_ns: 0,
            total_ns: 0,
            downtime_ns: None,
            downtime_bounds: None,
            ongoing: false,
            error: None,
            operator: None,
            phases: phases.iter().map(phase).collect(),
            old_owner: None,
            trial: false,
        }
    }

    #[test]
    fn decision_is_the_earliest_commit_of_the_epoch() {
        use PhaseName::{AddressAdded, Announced, Committed, FirstPacket, GateOpen};
        let own = [(Committed, 130), (GateOpen, 140), (AddressAdded, 160), (Announced, 170), (FirstPacket, 250)];
        let records = [
            record("arb", 7, &[(Committed, 5)]),
            record("arb", 8, &[(Committed, 100)]),
            record("lb1", 8, &[(Committed, 9_000)]),
            record("lb2", 8, &own),
        ];
        let line = Timeline::from_records(&records, 8, "lb2", Some(300)).unwrap();
        let spans = Span::ALL.map(|span| line.since_decision(span).unwrap());
        assert_eq!((line.decided, spans, line.end()), (100, [30, 40, 60, 70, 150, 200], 300));
    }

    #[test]
    fn unreached_phase_has_no_span() {
        let records = [record("lb2", 8, &[(PhaseName::Committed, 130)])];
        let line = Timeline::from_records(&records, 8, "lb2", None).unwrap();
        assert_eq!((line.since_decision(Span::Applied), line.since_decision(Span::FirstResponse)), (Some(0), None));
        assert_eq!(line.end(), 130);
    }

    #[test]
    fn timeline_requires_the_new_owners_record() {
        let records = [record("arb", 8, &[(PhaseName::Committed, 100)]), record("lb2", 8, &[])];
        assert_eq!(Timeline::from_records(&records, 8, "lb2", None), None);
        assert_eq!(Timeline::from_records(&records[..1], 8, "lb2", None), None);
        assert_eq!(Timeline::from_records(&records, 8, "lb1", None), None);
    }
}
