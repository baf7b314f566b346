//! Tests the recorder with its threads and its file.

use std::{fs, io::Write as _, time::Instant};

use super::*;
use baton_protocol::{
    entry::AdminFlag,
    service::{Outage, ServiceState},
};
use baton_types::{ids::Epoch, time};

const A: VoterId = VoterId(1);
const B: VoterId = VoterId(2);

fn names() -> BTreeMap<VoterId, Arc<str>> {
    [(A, "lb1".into()), (B, "lb2".into())].into()
}

/// Waits for a condition. The long timeout allows for a stalled machine.
fn wait_for<T>(mut condition: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = condition() {
            return found;
        }
        assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting for the condition");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn owner_changed(epoch: u64) -> ClusterEvent {
    ClusterEvent::OwnerChanged {
        group: GroupId::new("web"),
        epoch,
        from: Some(A),
        to: Some(B),
        cause: Cause::Unreachable,
    }
}

#[test]
fn failover_reaches_memory_subscribers_and_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let history = History::open(dir.path()).unwrap();
    let mut subscription = history.subscribe();
    let recorder = Recorder::start(B, names(), history.clone(), false).unwrap();
    let group = GroupId::new("web");
    let now = clock::now();
    recorder.mark(now, Mark::LastHeartbeat { node: A });
    recorder.fact(now + 10, ClusterEvent::Unreachable(A));
    recorder.fact(now + 20, owner_changed(5));
    for mark in [
        Mark::GateOpen { group: group.clone(), epoch: 5 },
        Mark::Announced { group: group.clone(), epoch: 5 },
        Mark::Started { group: group.clone(), epoch: 5 },
        Mark::FirstPacket { group, epoch: 5 },
    ] {
        recorder.mark(now + 30, mark);
    }
    let event = wait_for(|| subscription.try_recv().ok());
    let record = event.failover().unwrap();
    assert_eq!(
        (record.seq, record.group.as_deref(), record.from.as_deref(), record.to.as_deref()),
        (1, Some("web"), Some("lb1"), Some("lb2"))
    );
    assert_eq!((record.total_ns, record.at(PhaseName::FailureDetected)), (30, Some(now + 10)));
    assert_eq!(history.since(0), std::slice::from_ref(&event));
    assert!(history.since(1).is_empty());
    let stats = history.stats();
    assert_eq!((stats.failovers[&Cause::Unreachable], stats.phases[&PhaseName::FailureDetected].count()), (1, 1));

    // A crash in the middle of a line must lose only that line, and the sequence numbers must
    // continue.
    let path = dir.path().join("failovers.jsonl");
    wait_for(|| fs::read_to_string(&path).ok().filter(|t| t.ends_with("}\n")));
    fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"seq\":9,\"rec").unwrap();
    let again = History::open(dir.path()).unwrap();
    assert_eq!(again.since(0)[0], event);
    again.add((*event).clone());
    wait_for(|| (History::open(dir.path()).unwrap().since(0).len() == 2).then_some(()));
    assert_eq!(History::open(dir.path()).unwrap().since(1)[0].seq(), 2);
}

#[test]
fn admin_flags_are_recorded_immediately_with_names() {
    let history = History::in_memory();
    let recorder = Recorder::start(B, names(), history.clone(), false).unwrap();
    recorder.fact(clock::now(), ClusterEvent::Standby(A, true));
    recorder.fact(clock::now(), ClusterEvent::AdminFlagChanged(AdminFlag::Stopped(GroupId::new("web")), true));
    recorder.notice(Notice::for_group(NoticeKind::CleanedUp, &GroupId::new("web"), "cleared 2 failures"));
    wait_for(|| (history.since(0).len() == 3).then_some(()));
    let lines: Vec<String> = history.since(0).iter().map(|event| event.render()).collect();
    assert!(lines[0].starts_with("lb2#1 20") && lines[0].ends_with("an operator put lb1 in standby mode"), "{lines:?}");
    assert!(lines[1].ends_with("an operator stopped web"), "{lines:?}");
    assert!(lines[2].ends_with("an operator cleaned up web on lb2: cleared 2 failures"), "{lines:?}");
}

#[test]
fn dropping_the_recorder_flushes_open_records() {
    let history = History::in_memory();
    let recorder = Recorder::start(B, names(), history.clone(), false).unwrap();
    recorder.fact(clock::now(), owner_changed(2));
    drop(recorder);
    wait_for(|| history.since(0).first().cloned());
}

#[test]
fn memory_stays_within_its_bound() {
    let history = History::in_memory();
    let recorder = Recorder::start(A, names(), history.clone(), false).unwrap();
    recorder.fact(clock::now(), owner_changed(1));
    let model = wait_for(|| history.since(0).first().cloned());
    for _ in 0..1_000 {
        history.add((*model).clone());
    }
    assert_eq!(history.since(0).len(), 256);
    assert_eq!(history.since(0).last().unwrap().seq(), 1_001);
    assert_eq!(history.stats().failovers[&Cause::Unreachable], 1_001, "evicted events stay counted");
}

/// A recorder on the arbiter, and an instant at which `web` was served in epoch 1.
fn observer() -> (History, Recorder, Nanos) {
    let history = History::in_memory();
    let recorder = Recorder::start(VoterId(3), names(), history.clone(), false).unwrap();
    let start = clock::now() - 1_000;
    recorder.service(GroupId::new("web"), Change::Standing(Standing::Served(1)));
    (history, recorder, start)
}

fn recovered(epoch: Epoch, downtime: Downtime) -> Change {
    let outage = Outage { previous_epoch: Some(1), epoch, downtime, cause: Some("no quorum".into()) };
    Change::Recovered(time::Instant::from_nanos(clock::now()), outage)
}

fn first_record(history: &History) -> FailoverRecord {
    wait_for(|| history.since(0).iter().find_map(|event| event.failover().cloned()))
}

fn moved(cause: Cause) -> ClusterEvent {
    ClusterEvent::OwnerChanged { group: GroupId::new("web"), epoch: 2, from: Some(A), to: Some(B), cause }
}

#[test]
fn a_failover_reports_the_downtime_since_the_resource_failed() {
    let ((history, recorder, _), web) = (observer(), GroupId::new("web"));
    recorder.service(web.clone(), Change::Failed(1, ServiceState::Failed("web/app: exit code 1".into())));
    recorder.fact(clock::now(), moved(Cause::Resource));
    recorder.service(web, recovered(2, Downtime::SinceDetection(Duration::from_nanos(700))));
    let record = first_record(&history);
    assert_eq!((record.downtime_ns, record.error.as_deref()), (Some(700), Some("web/app: exit code 1")));
    assert_eq!(history.stats().downtime["web"], 700);
    history.track_groups([&GroupId::new("web")]);
    assert_eq!(history.stats().downtime["web"], 700, "a reload keeps the counter");
}

#[test]
fn a_lossless_move_has_no_downtime_and_names_the_operator() {
    let ((history, recorder, _), group) = (observer(), GroupId::new("web"));
    recorder.request(MoveRequest { operator: "root on lb1".into(), group: Some(group.clone()), standby: None });
    let reason = MoveReason::Requested;
    let moving = ClusterEvent::Moving { group: group.clone(), epoch: 1, to: B, ready: false, steers: true, reason };
    recorder.fact(clock::now(), moving);
    recorder.fact(clock::now(), moved(Cause::Request));
    recorder.service(group, recovered(2, Downtime::NONE));
    let head = first_record(&history).headline();
    assert!(head.ends_with("switchover web@2: lb1 -> lb2, no downtime, because root on lb1 requested it"), "{head}");
}

#[test]
fn a_request_that_arrives_after_its_move_still_names_the_operator() {
    let ((history, recorder, _), group) = (observer(), GroupId::new("web"));
    let reason = MoveReason::Requested;
    let moving = ClusterEvent::Moving { group: group.clone(), epoch: 1, to: B, ready: false, steers: true, reason };
    recorder.fact(clock::now(), moving);
    recorder.fact(clock::now(), moved(Cause::Request));
    recorder.request(MoveRequest { operator: "root on lb1".into(), group: Some(group.clone()), standby: None });
    recorder.service(group, recovered(2, Downtime::NONE));
    assert_eq!(first_record(&history).operator.as_deref(), Some("root on lb1"));
}

#[test]
fn a_failed_start_is_a_failure_on_every_member() {
    let (history, recorder, start) = observer();
    recorder.fact(clock::now(), moved(Cause::Unreachable));
    recorder.service(GroupId::new("web"), Change::Failed(2, ServiceState::StartFailed("no disk".into())));
    let since = time::Instant::from_nanos(start + 100);
    recorder.service(GroupId::new("web"), Change::Standing(Standing::Down { since }));
    let record = first_record(&history);
    assert!(record.is_failure() && record.ongoing && record.outcome() == "start failed", "{record:?}");
    assert!(history.stats().downtime["web"] >= 900, "the current outage is counted");
}

#[test]
fn an_outage_without_a_failover_is_an_event() {
    let ((history, recorder, _), web) = (observer(), GroupId::new("web"));
    recorder.service(web, recovered(1, Downtime::Measured(Duration::from_secs(5))));
    let line = wait_for(|| history.since(0).first().map(|event| event.render()));
    assert!(line.ends_with("service restored for web, downtime 5 s: no quorum"), "{line}");
}

#[test]
fn an_outage_during_a_trial_is_labelled() {
    let history = History::in_memory();
    let recorder = Recorder::start(B, names(), history.clone(), true).unwrap();
    recorder.service(GroupId::new("web"), recovered(1, Downtime::Measured(Duration::from_secs(5))));
    let line = wait_for(|| history.since(0).first().map(|event| event.render()));
    assert!(line.ends_with("no quorum; only simulated in the trial"), "{line}");
}

#[test]
fn an_escape_from_a_failing_check_is_a_failover_with_unknown_downtime() {
    let ((history, recorder, _), group) = (observer(), GroupId::new("web"));
    let reason = MoveReason::Checks;
    let moving = ClusterEvent::Moving { group: group.clone(), epoch: 1, to: B, ready: false, steers: true, reason };
    recorder.fact(clock::now(), moving);
    recorder.service(group.clone(), Change::Failed(1, ServiceState::Failed("nginx".into())));
    recorder.fact(clock::now(), moved(Cause::Request));
    recorder.service(group, recovered(2, Downtime::SinceDetection(Duration::ZERO)));
    let head = first_record(&history).headline();
    let expected = "failover web@2: lb1 -> lb2, downtime unknown, because a check failed on the owner (nginx)";
    assert!(head.ends_with(expected), "{head}");
    assert_eq!(history.stats().failovers[&Cause::Resource], 1);
}
