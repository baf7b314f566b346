//! Tests of adding, changing and removing groups in a running executor.

use std::net::IpAddr;

use super::{scripted::*, *};

fn check(name: &'static str, settings: &str, machine: &SharedMachine) -> Slot {
    Slot { is_check: true, settings: settings.into(), ..Scripted::new(name, machine).on(&[]) }
}

/// Returns a stack of "db", the given checks, and VIPs that record their calls as `version`.
fn site(machine: &SharedMachine, checks: Vec<Slot>, version: &'static str) -> Stack {
    let mut slots = vec![Scripted::new("db", machine).on(&[])];
    slots.extend(checks);
    let vip = Scripted { label: Some("vip"), ..Scripted::new(version, machine) };
    let requires: Vec<usize> = (0..slots.len()).collect();
    slots.push(Slot { name: "vip".to_owned(), carries_addresses: true, ..vip.on(&requires) });
    let machine = Arc::clone(machine);
    let source: AddressSource = Box::new(move |withheld| {
        lock(&machine).calls.push(format!("build {version} without {}", withheld.len()));
        Ok(Box::new(Scripted { label: Some("vip"), ..Scripted::new(version, &machine) }))
    });
    Stack { address_source: Some(source), ..stack(slots) }
}

fn reconfigure(executor: &mut Executor, stack: Option<Stack>) {
    let (done, applied) = oneshot::channel();
    executor.reconfigure(group(), stack, done);
    applied.blocking_recv().unwrap();
}

fn start_running(machine: &SharedMachine, stack: Stack) -> (Executor, UnboundedReceiver<Report>) {
    let (executor, mut reports) = start(stack);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    lock(machine).calls.clear();
    (executor, reports)
}

fn withhold_one(executor: &Executor) {
    executor.publish(&group(), |desired| desired.withheld.replace([IpAddr::from([192, 0, 2, 1])].into()).is_none());
}

#[test]
fn changed_checks_and_vips_leave_other_resources_untouched() {
    let machine = SharedMachine::default();
    let checks = ["kept", "changed", "removed"].map(|name| check(name, "old", &machine));
    let (mut executor, mut reports) = start_running(&machine, site(&machine, checks.into(), "v1"));
    executor.send(Job::Died(group(), "kept".into(), "killed".into()));
    wait_for_run(&mut reports, |run| {
        run.resources[1].failures == 1 && run.resources.iter().all(|r| r.state == RunState::Running)
    });
    lock(&machine).calls.clear();

    let checks = [("added", "new"), ("kept", "old"), ("changed", "new")].map(|(name, to)| check(name, to, &machine));
    reconfigure(&mut executor, Some(site(&machine, checks.into(), "v2")));
    wait_for_run(&mut reports, |run| {
        let failures = run.resources.iter().map(|r| (r.name.as_str(), r.failures));
        failures.eq([("db", 0), ("added", 0), ("kept", 1), ("changed", 0), ("vip", 0)])
            && run.resources.iter().all(|r| r.state == RunState::Running)
    });
    assert_eq!(lock(&machine).calls, ["start v2", "stop removed", "stop changed", "start added", "start changed"]);
}

#[test]
fn reconfigured_standby_starts_nothing() {
    let machine = SharedMachine::default();
    let (mut executor, mut reports) = start(site(&machine, Vec::new(), "v1"));
    reconfigure(&mut executor, Some(site(&machine, vec![check("added", "", &machine)], "v2")));
    assert_eq!(lock(&machine).calls, [""; 0]);
    request_start(&executor, &group(), 1, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 1)));
    assert_eq!(lock(&machine).calls, ["start db", "start added", "start v2"]);
}

#[test]
fn withheld_vips_are_rebuilt_from_the_new_configuration() {
    let machine = SharedMachine::default();
    let (mut executor, _reports) = start_running(&machine, site(&machine, Vec::new(), "v1"));
    withhold_one(&executor);
    wait_for_call(&machine, "start v1");
    reconfigure(&mut executor, Some(site(&machine, Vec::new(), "v2")));
    assert_eq!(lock(&machine).calls, ["build v1 without 1", "start v1", "start v2"]);
    withhold_one(&executor);
    wait_for_call(&machine, "build v2 without 1");
}

#[test]
fn removed_group_stops_with_its_standby_instances_and_can_be_added_again() {
    let machine = SharedMachine::default();
    let stack = || stack(vec![Scripted { strict: true, ..Scripted::new("proxy", &machine) }.on(&[])]);
    let (mut executor, mut reports) = start_running(&machine, stack());
    reconfigure(&mut executor, None);
    assert_eq!(lock(&machine).calls, ["stop proxy", "stop standby proxy"]);
    assert!(matches!(next(&mut reports), Report::Stopped(_, 1)));
    request_start(&executor, &group(), 2, None);
    assert!(matches!(next(&mut reports), Report::StartFailed(_, 2, why) if why.contains("not in this node's")));

    reconfigure(&mut executor, Some(stack()));
    request_start(&executor, &group(), 3, None);
    assert!(matches!(next(&mut reports), Report::Started(_, 3)));
}

#[test]
fn removal_waits_for_a_failing_stop() {
    let resource = Stubborn { broken: false, stops_to_fail: 1, hold: None, resyncs: Arc::default() };
    let (mut executor, mut reports) = executor(resource);
    reconfigure(&mut executor, None);
    assert!(blocked(&mut reports).contains("it will not"));
    assert!(matches!(next(&mut reports), Report::Stopped(_, 0)));
}

#[test]
fn removal_leaves_an_unmanaged_resource_running() {
    let machine = SharedMachine::default();
    let (mut executor, _reports) = start_running(&machine, site(&machine, Vec::new(), "v1"));
    set_mode(&executor, false, &["db"]);
    reconfigure(&mut executor, None);
    assert_eq!(lock(&machine).running, BTreeSet::from(["db"]));
}
