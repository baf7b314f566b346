//! The downtime that `baton events` reports matches what a client sees, and all members agree on
//! it.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::Machine,
    trial::Fault,
    wait,
};
use baton_protocol::service::Downtime;
use baton_telemetry::{event::Event, notice::NoticeKind, record::FailoverRecord};

use super::{
    MILLISECOND, STEADY_WINDOW, TIMEOUT, assert_not_served, default_agents, scene, wait_for_events, wait_until_serving,
};

/// The allowed difference between a reported downtime and the client's longest gap.
const TOLERANCE: u64 = 400 * MILLISECOND;

/// Fails on a node that has an interface named `sick`.
const CHECK: &str = r#"
[[group.resource]]
name = "alive"
kind = "check"
command = ["/bin/sh", "-c", "! grep -q sick /proc/net/dev"]
interval = "100ms"
scope = "node"
"#;

/// How long the whole cluster is killed or paused.
const BLACKOUT: Duration = Duration::from_secs(3);

const WEIGHTED_CHECK: &str = r#"
[[group.track]]
name = "nginx"
command = ["/bin/sh", "-c", "! grep -q sick /proc/net/dev"]
interval = "100ms"
weight = 1000
"#;

fn events(scene: &Scene, machine: &Machine, scope: &str) -> Result<Vec<Event>> {
    let text = Baton::command(&scene.lab, machine, &["events", "--json", scope])?;
    text.lines().map(|line| serde_json::from_str(line).with_context(|| format!("invalid event: {line}"))).collect()
}

/// Waits for a member's record of a change that gave the group to a node and ended an outage, or
/// had none.
fn record(scene: &Scene, machine: &Machine, owner: usize) -> Result<FailoverRecord> {
    wait::until_some(TIMEOUT, &format!("a record with a downtime on {}", machine.name), || {
        let events = events(scene, machine, "--local")?;
        // A record is written when it is complete, which may be after that of the next epoch.
        let records = events.iter().filter_map(Event::failover).filter(|record| record.group.is_some());
        let last = records.max_by_key(|record| record.epoch);
        let is_final = |record: &&FailoverRecord| record.downtime().is_some() && !record.ongoing;
        Ok(last.filter(is_final).filter(|record| record.to.as_ref() == Some(&scene.lab.nodes[owner].name)).cloned())
    })
}

/// The client's longest time without a response since `from`.
fn gap_since(scene: &Scene, from: u64) -> u64 {
    let to = clock::now();
    // The last responses may still be in flight.
    thread::sleep(Duration::from_nanos(STEADY_WINDOW));
    scene.probe.report(from, to).gap_ns
}

fn matches_client(downtime: Option<u64>, gap: u64) -> Result<()> {
    let downtime = downtime.context("no downtime is recorded")?;
    let [reported, seen] = [downtime, gap].map(|nanos| nanos / MILLISECOND);
    ensure!(downtime.abs_diff(gap) <= TOLERANCE, "{reported} ms are reported, but the client saw {seen} ms");
    Ok(())
}

#[test]
fn a_move_has_no_downtime_and_one_identity_on_all_members() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-move", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, target, from) = (&scene.lab.nodes[owner], 1 - owner, clock::now());
    Baton::move_group(&scene.lab, node, GROUP, &scene.lab.nodes[target].name, &[])?;
    wait_until_serving(&scene, target)?;
    matches_client(Some(0), gap_since(&scene, from))?;

    let id = record(&scene, node, target)?.id();
    for member in scene.lab.voters() {
        let record = record(&scene, member, target)?;
        ensure!(record.id() == id && record.outcome() == "no downtime", "{record:?}");
        let by_operator = record.operator.as_ref().is_some_and(|who| who.ends_with(&format!(" on {}", node.name)));
        ensure!(by_operator, "{record:?}");
    }
    let merged = events(&scene, node, "--cluster")?;
    let copies: Vec<&FailoverRecord> =
        merged.iter().filter_map(Event::failover).filter(|record| record.id() == id).collect();
    ensure!(copies.len() == 1 && copies[0].recorded_by == scene.lab.nodes[target].name, "{copies:?}");
    Ok(())
}

#[test]
fn a_crash_counts_from_the_last_heartbeat_and_the_dead_member_is_named() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-crash", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let from = clock::now();
    Fault::CutOff.apply(&mut scene, owner)?;
    wait_until_serving(&scene, 1 - owner)?;
    let gap = gap_since(&scene, from);

    let (dead, survivor) = (&scene.lab.nodes[owner].name, &scene.lab.nodes[1 - owner]);
    let id = record(&scene, survivor, 1 - owner)?.id();
    for member in scene.lab.voters().filter(|member| member.name != *dead) {
        let record = record(&scene, member, 1 - owner)?;
        ensure!(record.id() == id, "{record:?}");
        matches_client(record.downtime_ns, gap)?;
    }
    let output = Baton::build_command(&scene.lab, survivor, &["events"])?.output()?;
    let warning = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && warning.contains(&format!("events of {dead} are missing")), "{warning}");
    Ok(())
}

#[test]
fn a_failed_resource_counts_until_another_node_serves() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-check", default_agents().with_resources(CHECK))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, standby, from) = (&scene.lab.nodes[owner], &scene.lab.nodes[1 - owner], clock::now());
    standby.ns.ip("link add name sick type bridge\n")?;
    wait_for_events(&scene, 1 - owner, &[&format!("health check {GROUP}/alive failed on {}", standby.name)])?;
    node.ns.ip("link add name sick type bridge\n")?;
    assert_not_served(&scene)?;
    standby.ns.ip("link delete sick\n")?;
    wait_until_serving(&scene, 1 - owner)?;
    let gap = gap_since(&scene, from);

    for member in scene.lab.voters() {
        matches_client(record(&scene, member, 1 - owner)?.downtime_ns, gap)?;
        let events = events(&scene, member, "--local")?;
        let errors = events.iter().filter_map(|event| event.failover()?.error.as_ref());
        ensure!(errors.filter(|error| error.contains("/alive")).count() > 0, "the check is not named: {events:?}");
    }
    Ok(())
}

#[test]
fn a_loss_of_quorum_is_recorded_with_its_downtime() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-quorum", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, from) = (scene.lab.nodes[owner].clone(), clock::now());
    for member in scene.lab.voters().filter(|member| member.name != node.name) {
        scene.lab.network_faults().cut_off(&member.name, &scene.lab.backplanes())?;
    }
    assert_not_served(&scene)?;
    scene.lab.network_faults().heal()?;
    scene.wait_until_steady(TIMEOUT)?;
    let gap = gap_since(&scene, from);

    // The group may resume on its owner or fail over, so either kind of event may have the
    // downtime.
    let downtime = |event: &Event| match event {
        Event::Notice(notice) => notice.downtime_ns,
        Event::Failover(record) => record.downtime_ns.filter(|_| !record.ongoing),
    };
    let longest = wait::until_some(TIMEOUT, "the outage to be recorded", || {
        Ok(events(&scene, &node, "--local")?.iter().filter_map(downtime).max().filter(|nanos| *nanos > TOLERANCE))
    })?;
    matches_client(Some(longest), gap)?;
    let events = events(&scene, &node, "--local")?;
    for what in [NoticeKind::QuorumLost, NoticeKind::QuorumRestored] {
        let is_recorded = events.iter().any(|event| matches!(event, Event::Notice(notice) if notice.kind == what));
        ensure!(is_recorded, "{what:?} is missing: {events:?}");
    }
    Ok(())
}

/// Waits until a member has recorded the end of an outage after its event number `after`, and returns
/// the downtimes.
fn downtimes_after(scene: &Scene, machine: &Machine, after: u64) -> Result<Vec<Downtime>> {
    let downtime = |event: &Event| match event {
        Event::Notice(notice) => notice.downtime(),
        Event::Failover(record) if record.ongoing => None,
        Event::Failover(record) => record.downtime(),
    };
    wait::until_some(TIMEOUT, &format!("an outage in the events of {}", machine.name), || {
        let found: Vec<_> = events(scene, machine, &format!("--since={after}"))?.iter().filter_map(downtime).collect();
        Ok(if found.is_empty() { None } else { Some(found) })
    })
}

/// Interrupts all members, and checks that the next owner reports no less downtime than that.
fn reports_a_blackout(name: &str, interrupt: impl Fn(&mut Scene) -> Result<()>) -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene(name, default_agents())?;
    scene.wait_until_steady(TIMEOUT)?;
    let mut before = Vec::new();
    for node in &scene.lab.nodes {
        before.push(events(&scene, node, "--local")?.last().map_or(0, Event::seq));
    }
    let began = std::time::Instant::now();
    interrupt(&mut scene)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let longest_possible = began.elapsed();

    let downtimes = downtimes_after(&scene, &scene.lab.nodes[owner], before[owner])?;
    let covers = |it: &Downtime| it.at_most().is_none_or(|limit| limit + Duration::from_nanos(TOLERANCE) >= BLACKOUT);
    ensure!(downtimes.iter().any(covers), "too little is reported: {downtimes:?}");
    ensure!(downtimes.iter().all(|it| it.at_least() <= longest_possible), "too much is reported: {downtimes:?}");
    Ok(())
}

#[test]
fn a_start_after_all_agents_died_is_not_reported_as_the_downtime() -> Result<()> {
    reports_a_blackout("downtime-dead", |scene| {
        scene.system.arbiter_process().context("no arbiter is running")?.kill()?;
        scene.system.kill(0)?;
        scene.system.kill(1)?;
        thread::sleep(BLACKOUT);
        scene.system.start(&scene.lab)
    })
}

#[test]
fn a_pause_of_all_agents_is_reported() -> Result<()> {
    reports_a_blackout("downtime-paused", |scene| {
        scene.system.arbiter_process().context("no arbiter is running")?.pause()?;
        scene.pause(0)?;
        scene.pause(1)?;
        // The gate stays open until the lease expires, which takes up to a second.
        thread::sleep(Duration::from_secs(1) + BLACKOUT);
        scene.system.resume(0)?;
        scene.system.resume(1)?;
        scene.system.arbiter_process().context("no arbiter is running")?.resume()
    })
}

#[test]
fn a_reload_is_no_outage_and_keeps_the_age_of_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-reload", default_agents())?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    wait_for_events(&scene, owner, &[", started, "])?;
    let began = clock::now();
    for member in scene.lab.voters() {
        Baton::command(&scene.lab, member, &["restart"])?;
    }
    thread::sleep(Duration::from_secs(1));
    let node = &scene.lab.nodes[owner];
    let text = Baton::command(&scene.lab, node, &["events", "--since", "1h"])?;
    ensure!(!text.contains("downtime"), "{text}");
    let passed = clock::now() - began;
    let status = Baton::status(&scene.lab, node)?.context("the agent does not respond")?;
    ensure!(status["groups"][0]["since_ns"].as_u64() >= Some(passed), "{status:#}");
    Ok(())
}

#[test]
fn a_move_away_from_a_failing_weighted_check_is_a_failover_that_names_it() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("downtime-weight", default_agents().with_resources(WEIGHTED_CHECK))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    scene.lab.nodes[owner].ns.ip("link add name sick type bridge\n")?;
    wait_until_serving(&scene, 1 - owner)?;
    for member in scene.lab.voters() {
        let record = record(&scene, member, 1 - owner)?;
        ensure!(record.kind() == "failover" && record.outcome() == "downtime unknown", "{}", record.headline());
        ensure!(record.explanation().contains("nginx"), "{}", record.headline());
    }
    Ok(())
}

#[test]
fn all_members_report_the_state_that_only_the_owner_can_see() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene(
        "downtime-state",
        default_agents().with_resources(&CHECK.replace("scope = \"node\"", "scope = \"group\"")),
    )?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = &scene.lab.nodes[owner];
    Baton::command(&scene.lab, node, &["maintenance", "on"])?;
    node.ns.ip("link add name sick type bridge\n")?;
    for member in scene.lab.voters() {
        Baton::wait_for_status(&scene.lab, member, "the failure", |status| {
            status["health"]["groups"][0]["state"] == "failed"
        })?;
    }
    Ok(())
}
