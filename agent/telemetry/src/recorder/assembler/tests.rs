//! Tests the assembly of records from the facts and marks that the core and the executor send.

use super::*;

const A: VoterId = VoterId(1);
const B: VoterId = VoterId(2);
const C: VoterId = VoterId(3);

fn web() -> GroupId {
    GroupId::new("web")
}

fn owner_changed(epoch: Epoch, from: Option<VoterId>, to: Option<VoterId>, cause: Cause) -> ClusterEvent {
    ClusterEvent::OwnerChanged { group: web(), epoch, from, to, cause }
}

fn add_fact(story: &mut RecordAssembler, at: Nanos, fact: ClusterEvent) {
    story.add_fact(at, &fact, |v| format!("v{v}"));
}

fn phases(draft: &Draft) -> Vec<(PhaseName, Nanos)> {
    draft.steps.iter().map(|s| (s.phase, s.at)).collect()
}

#[test]
fn failover_is_one_record_from_last_heartbeat_to_first_packet() {
    let mut s = RecordAssembler::new(B);
    s.add_mark(100, &Mark::LastHeartbeat { node: A });
    add_fact(&mut s, 200, ClusterEvent::Unreachable(A));
    add_fact(&mut s, 210, ClusterEvent::RoundBegan(A, Cause::Unreachable));
    add_fact(&mut s, 220, ClusterEvent::FloorRaised(A));
    add_fact(&mut s, 230, ClusterEvent::Promised(A, B));
    add_fact(&mut s, 240, ClusterEvent::Promised(A, C));
    add_fact(&mut s, 250, ClusterEvent::ConclusionProposed(A));
    // The mark for the gate may arrive before the fact about the change of owner.
    s.add_mark(301, &Mark::GateOpen { group: web(), epoch: 8 });
    add_fact(&mut s, 300, owner_changed(8, Some(A), Some(B), Cause::Unreachable));
    add_fact(&mut s, 300, ClusterEvent::Concluded(A));
    s.add_mark(310, &Mark::AddressesAdded { group: web(), epoch: 8, count: 2 });
    s.add_mark(320, &Mark::Announced { group: web(), epoch: 8 });
    s.add_mark(330, &Mark::Started { group: web(), epoch: 8 });
    assert!(s.take_finished(400).is_empty(), "the first packet is still awaited");
    s.add_mark(340, &Mark::FirstPacket { group: web(), epoch: 8 });
    let finished = s.take_finished(500);
    assert_eq!(finished.len(), 1);
    let record = &finished[0];
    assert_eq!((record.epoch, record.from, record.to, record.cause), (8, Some(A), Some(B), Cause::Unreachable));
    use PhaseName as P;
    let expected = [
        (P::LastBeat, 100),
        (P::FailureDetected, 200),
        (P::Round, 210),
        (P::FloorRaised, 220),
        (P::Promised, 230),
        (P::Promised, 240),
        (P::Proposed, 250),
        (P::Committed, 300),
        (P::GateOpen, 301),
        (P::AddressAdded, 310),
        (P::Announced, 320),
        (P::Started, 330),
        (P::FirstPacket, 340),
    ];
    assert_eq!(phases(record), expected);
    assert!(s.take_finished(500 + ROUND_NS).is_empty(), "the round has no separate record");
    assert!(!s.has_pending());
}

#[test]
fn the_end_of_a_drain_does_not_keep_a_record_open() {
    let mut s = RecordAssembler::new(B);
    add_fact(&mut s, 100, owner_changed(5, Some(A), Some(B), Cause::Unreachable));
    s.add_mark(110, &Mark::GateOpen { group: web(), epoch: 5 });
    s.add_mark(120, &Mark::Started { group: web(), epoch: 5 });
    s.add_mark(130, &Mark::GateOpen { group: web(), epoch: 5 });
    assert_eq!(s.take_finished(120 + SETTLE_NS).len(), 1);
}

#[test]
fn slow_start_is_recorded_completely() {
    let started = |s: &mut RecordAssembler, at, name: &str| {
        s.add_mark(at, &Mark::ResourceStarted { group: web(), epoch: 5, resource: name.into() });
    };
    let mut s = RecordAssembler::new(B);
    add_fact(&mut s, 100, owner_changed(5, Some(A), Some(B), Cause::Request));
    s.add_mark(110, &Mark::GateOpen { group: web(), epoch: 5 });
    started(&mut s, 120, "data");
    let late = 10 * SETTLE_NS;
    assert!(s.take_finished(late).is_empty(), "the database recovers");
    started(&mut s, late, "database");
    s.add_mark(late + 1, &Mark::Started { group: web(), epoch: 5 });
    assert!(s.take_finished(late + 2).is_empty(), "the first packet is still awaited");
    let finished = s.take_finished(late + 1 + SETTLE_NS);
    use PhaseName as P;
    let expected = [
        (P::Committed, 100),
        (P::GateOpen, 110),
        (P::ResourceStarted, 120),
        (P::ResourceStarted, late),
        (P::Started, late + 1),
    ];
    assert_eq!(finished.iter().map(phases).collect::<Vec<_>>(), [expected]);

    // A start that is abandoned ends with its epoch.
    add_fact(&mut s, late, owner_changed(7, Some(A), Some(B), Cause::Request));
    s.add_mark(late, &Mark::GateOpen { group: web(), epoch: 7 });
    s.add_mark(late + 1, &Mark::GateClosed { group: web(), epoch: 7 });
    assert_eq!(s.take_finished(late + SETTLE_NS).len(), 1);
    assert!(s.starting.is_empty());
}

#[test]
fn a_release_and_its_assignment_are_one_record() {
    let mut s = RecordAssembler::new(A);
    s.add_mark(90, &Mark::GateClosed { group: web(), epoch: 4 });
    add_fact(&mut s, 100, owner_changed(4, Some(A), None, Cause::InterfaceDown));
    add_fact(&mut s, 150, owner_changed(5, None, Some(B), Cause::InterfaceDown));
    assert!(s.take_finished(160).is_empty(), "its own stop is still awaited");
    s.add_mark(170, &Mark::Stopped { group: web(), epoch: 4 });
    let finished = s.take_finished(180);
    assert_eq!(finished.len(), 1);
    assert_eq!((finished[0].epoch, finished[0].from, finished[0].to), (5, Some(A), Some(B)));
    use PhaseName as P;
    assert_eq!(phases(&finished[0]), [(P::GateClosed, 90), (P::Released, 100), (P::Committed, 150), (P::Stopped, 170)]);
}

/// At startup, the agent stops whatever its predecessor left and reports epoch 0. That is unrelated
/// to the first release.
#[test]
fn startup_cleanup_is_not_part_of_the_first_failover() {
    let mut s = RecordAssembler::new(A);
    s.add_mark(50, &Mark::Stopped { group: web(), epoch: 0 });
    s.add_mark(50, &Mark::GateClosed { group: web(), epoch: 0 });
    assert!(!s.has_pending());
    s.add_mark(240, &Mark::GateClosed { group: web(), epoch: 1 });
    add_fact(&mut s, 250, owner_changed(1, Some(A), None, Cause::InterfaceDown));
    s.add_mark(255, &Mark::Stopped { group: web(), epoch: 1 });
    add_fact(&mut s, 260, owner_changed(2, None, Some(B), Cause::InterfaceDown));
    let finished = s.take_finished(270);
    assert_eq!(finished.len(), 1);
    use PhaseName as P;
    assert_eq!(
        phases(&finished[0]),
        [(P::GateClosed, 240), (P::Released, 250), (P::Stopped, 255), (P::Committed, 260)]
    );
}

/// A node that regains a group stops the earlier epoch first (rule 8). That stop belongs to another
/// record.
#[test]
fn stop_of_an_earlier_epoch_is_not_part_of_a_release() {
    let mut s = RecordAssembler::new(A);
    s.add_mark(90, &Mark::Stopped { group: web(), epoch: 3 });
    add_fact(&mut s, 100, owner_changed(4, Some(A), None, Cause::Shutdown));
    add_fact(&mut s, 150, owner_changed(5, None, Some(B), Cause::Shutdown));
    s.add_mark(170, &Mark::Stopped { group: web(), epoch: 4 });
    let finished = s.take_finished(180);
    use PhaseName as P;
    assert_eq!(phases(&finished[0]), [(P::Released, 100), (P::Committed, 150), (P::Stopped, 170)]);
}

/// Taking a group away without a new owner begins a new epoch, and the old owner stops the previous
/// one.
#[test]
fn old_owner_records_its_stop_while_the_group_is_unowned() {
    let mut s = RecordAssembler::new(A);
    add_fact(&mut s, 100, owner_changed(4, Some(A), None, Cause::NoLease));
    s.add_mark(110, &Mark::GateClosed { group: web(), epoch: 3 });
    s.add_mark(120, &Mark::Stopped { group: web(), epoch: 3 });
    add_fact(&mut s, 200, owner_changed(5, None, Some(B), Cause::NoLease));
    let finished = s.take_finished(300);
    use PhaseName as P;
    let expected = [(P::Committed, 100), (P::GateClosed, 110), (P::Stopped, 120)];
    assert_eq!(phases(&finished[0]), expected, "the commit is recorded once");
}

#[test]
fn group_left_without_an_owner_is_recorded() {
    let mut s = RecordAssembler::new(B);
    add_fact(&mut s, 100, ClusterEvent::RoundBegan(A, Cause::Hung));
    add_fact(&mut s, 200, owner_changed(4, Some(A), None, Cause::Hung));
    assert!(s.take_finished(300).is_empty());
    let finished = s.take_finished(200 + SETTLE_NS);
    assert_eq!((finished.len(), finished[0].to), (1, None));
}

#[test]
fn round_without_a_move_is_recorded_but_a_brief_timeout_is_not() {
    let mut s = RecordAssembler::new(B);
    add_fact(&mut s, 100, ClusterEvent::Unreachable(A));
    add_fact(&mut s, 900, ClusterEvent::Unreachable(A));
    add_fact(&mut s, 910, ClusterEvent::RoundBegan(A, Cause::Unreachable));
    add_fact(&mut s, 950, ClusterEvent::Concluded(A));
    let finished = s.take_finished(950 + ROUND_NS);
    assert_eq!(finished.len(), 1);
    assert_eq!((finished[0].group.clone(), finished[0].from), (None, Some(A)));
    assert_eq!(phases(&finished[0]), [(PhaseName::FailureDetected, 900), (PhaseName::Round, 910)]);

    add_fact(&mut s, 5_000, ClusterEvent::Unreachable(C));
    assert!(s.take_finished(5_000 + STALE_NS).is_empty());
    assert!(!s.has_pending());
}

#[test]
fn the_second_failover_does_not_inherit_the_first_ones_round() {
    let mut s = RecordAssembler::new(C);
    add_fact(&mut s, 100, ClusterEvent::Unreachable(A));
    add_fact(&mut s, 110, ClusterEvent::RoundBegan(A, Cause::Unreachable));
    add_fact(&mut s, 120, owner_changed(2, Some(A), Some(B), Cause::Unreachable));
    add_fact(&mut s, 120, ClusterEvent::Concluded(A));
    assert_eq!(s.take_finished(130).len(), 1, "an observer waits for nothing");
    add_fact(&mut s, 200, ClusterEvent::Unreachable(B));
    add_fact(&mut s, 220, owner_changed(3, Some(B), Some(A), Cause::Unreachable));
    let finished = s.take_finished(230);
    assert_eq!(phases(&finished[0]), [(PhaseName::FailureDetected, 200), (PhaseName::Committed, 220)]);
}

#[test]
fn a_flood_of_marks_and_changes_stays_within_bounds() {
    let mut s = RecordAssembler::new(B);
    for epoch in 0..5_000 {
        s.add_mark(epoch, &Mark::GateOpen { group: web(), epoch: epoch + 100_000 });
        add_fact(&mut s, epoch, owner_changed(epoch + 1, Some(A), Some(B), Cause::Request));
        s.add_mark(epoch, &Mark::ResourceStarted { group: web(), epoch: 5_000, resource: format!("r{epoch}") });
    }
    assert!(s.open.len() <= OPEN_MAX && s.early.len() <= EARLY_MAX);
    assert!(s.take_finished(SETTLE_NS * 2).iter().all(|d| d.steps.len() <= STEPS_MAX));
}

#[test]
fn planned_move_records_its_reason() {
    for (from, reason, finished) in [
        (Some(A), MoveReason::Failback, MoveReason::Failback),
        (Some(A), MoveReason::Unspecified, MoveReason::Unspecified),
        (None, MoveReason::Unspecified, MoveReason::Requested),
    ] {
        let mut s = RecordAssembler::new(C);
        if from.is_some() {
            let (group, epoch) = (web(), 4);
            add_fact(&mut s, 90, ClusterEvent::Moving { group, epoch, to: B, ready: false, steers: false, reason });
        }
        add_fact(&mut s, 100, owner_changed(5, from, Some(B), Cause::Request));
        let records = s.take_finished(u64::MAX / 2);
        assert_eq!(records.iter().map(|r| r.reason).collect::<Vec<_>>(), [finished]);
    }
}

#[test]
fn old_timeout_is_not_part_of_a_later_failover() {
    let (mut s, later) = (RecordAssembler::new(C), 28_000 * MILLISECOND);
    s.add_mark(100, &Mark::LastHeartbeat { node: A });
    add_fact(&mut s, 200, ClusterEvent::Unreachable(A));
    add_fact(&mut s, later, ClusterEvent::RoundBegan(A, Cause::Hung));
    add_fact(&mut s, later + 1, owner_changed(5, Some(A), Some(B), Cause::Hung));
    assert_eq!(phases(&s.take_finished(later + 2)[0]), [(PhaseName::Round, later), (PhaseName::Committed, later + 1)]);
}
