//! A restart, a stop, a crash and a hang each have their own consequences.

use std::{os::unix::net::UnixStream, thread::sleep, time::Duration};

use anyhow::{Result, ensure};
use baton_lab::booted_site::client::request;

use super::{Balancers, NGINX, changes::ACL};

/// Returns a notify script that runs a command on each new owner, once `/run/armed` exists.
pub(super) fn on_takeover(command: &str) -> String {
    let script = format!("[ $BATON_STATE = owner -a -e /run/armed ] || exit 0; {command}; echo done >>/run/armed");
    format!("[[group.notify]]\nname = 'restart'\ncommand = ['/bin/sh', '-c', '{script}']\n")
}

pub(super) fn assert_takeover_comes_to_rest(pair: &Balancers) -> Result<()> {
    let epoch = pair.epoch()?;
    pair.run_on_nodes("touch /run/armed")?;
    pair.run("lb1", "baton move web --no-drain")?;
    pair.await_output("lb2", "cat /run/armed", "done")?;
    pair.await_service("lb2")?;
    pair.await_health()?;
    pair.expect_epoch(epoch + 1)
}

fn assert_restarts_cost_nothing(pair: &Balancers, unit: &str) -> Result<()> {
    let epoch = pair.epoch()?;
    // This is more than `migration_threshold`.
    for _ in 0..4 {
        pair.run_on_nodes(&format!("systemctl reset-failed {unit}; systemctl restart {unit}"))?;
        pair.await_service("lb1")?;
        pair.await_health()?;
        // A check probes every second. Without a success in between, it could meet three restarts in a row.
        sleep(Duration::from_millis(1_500));
    }
    pair.expect_epoch(epoch)?;
    pair.expect("lb1", "baton events | grep -c ' failed'", 1, "0")
}

#[test]
fn restarts_and_a_stop_of_haproxy_leave_no_penalty() -> Result<()> {
    let pair = Balancers::haproxy("restart", super::README_CHECK)?;
    assert_restarts_cost_nothing(&pair, "haproxy")?;
    pair.run("lb1", "systemctl stop haproxy")?;
    pair.await_service("lb2")?;
    pair.await_status("Health: DEGRADED")?;
    pair.await_output("lb1", "baton events", "HAProxy was stopped")?;
    pair.expect("lb2", "baton move web lb1 --force", 3, "cannot move web to lb1")?;
    pair.run("lb1", "systemctl start haproxy")?;
    pair.await_health()?;
    pair.leave("lb2", "baton move web --no-drain", "web is running on lb1")
}

#[test]
fn restarts_of_nginx_by_an_operator_or_a_notify_script_leave_no_penalty() -> Result<()> {
    let sections = format!("{NGINX}on_failure = 'move'\n{}", on_takeover("systemctl restart nginx"));
    let pair = Balancers::nginx("restart-nginx", &sections)?;
    assert_restarts_cost_nothing(&pair, "nginx")?;
    assert_takeover_comes_to_rest(&pair)
}

#[test]
fn a_notify_script_that_stops_and_starts_haproxy_causes_no_loop() -> Result<()> {
    assert_takeover_comes_to_rest(&Balancers::haproxy(
        "notify",
        &on_takeover("systemctl stop haproxy; systemctl start haproxy"),
    )?)
}

/// A backoff that doubles from one second would exceed the lab's timeout.
fn assert_crashes_never_withhold_the_group(pair: &Balancers, unit: &str) -> Result<()> {
    let crash = format!("systemctl reset-failed {unit}; pkill -KILL -x {unit}");
    pair.run("lb1", &crash)?;
    pair.await_service("lb2")?;
    pair.await_output("lb2", "baton move web lb1 --dry-run --force", "has recently failed")?;
    pair.expect("lb2", "baton move web lb1", 3, "baton group cleanup web")?;
    pair.leave("lb2", "systemctl stop --no-block baton", "")?;
    pair.await_output("lb2", "systemctl is-active baton", "inactive")?;
    // The remaining node first elects itself.
    pair.await_status("lb1 is alone")?;
    pair.await_output("lb1", "baton status --json", "\"quorum\": true")?;
    for _ in 0..9 {
        let next = format!("\"epoch\": {},", pair.epoch()? + 1);
        pair.run("lb1", &crash)?;
        pair.await_output("lb1", "baton status --json", &next)?;
        pair.await_service("lb1")?;
    }
    Ok(())
}

#[test]
fn crashes_of_haproxy_never_withhold_the_group_from_the_last_node() -> Result<()> {
    let check = "[[group.resource]]\nname = 'ok'\nkind = 'check'\nscope = 'node'\nfile = '/etc/passwd'\n";
    assert_crashes_never_withhold_the_group(&Balancers::haproxy("crashes", check)?, "haproxy")
}

#[test]
fn crashes_of_nginx_never_withhold_the_group_from_the_last_node() -> Result<()> {
    assert_crashes_never_withhold_the_group(
        &Balancers::nginx("crashes-nginx", &format!("{NGINX}on_failure = 'move'"))?,
        "nginx",
    )
}

const CRASH: &str = "pkill -KILL -x haproxy";
const RESTART: &str = "systemctl restart --no-block haproxy";

/// Keeps the next HAProxy from starting while `/run/hold` exists.
fn install_hold(pair: &Balancers, node: &str) -> Result<()> {
    let unit = "[Unit]\nStartLimitIntervalSec=0\n[Service]\n\
                ExecStartPre=/bin/sh -c 'while [ -e /run/hold ]; do sleep 0.1; done'\n";
    pair.members[node].write("/etc/systemd/system/haproxy.service.d/hold.conf", 0o644, unit)?;
    pair.run(node, "systemctl daemon-reload").map(drop)
}

/// Blocks a new path at runtime and returns it, after ending HAProxy with the command `end`. The agent is frozen
/// until the unit has the state `seen`, so only systemd knows how the processes have ended.
fn end_unobserved(pair: &Balancers, node: &str, end: &str, seen: &str) -> Result<String> {
    let path = format!("/{seen}-{}", pair.worker(node)?);
    pair.api(node, &format!("add acl {ACL} {path}"))?;
    pair.await_output(node, "baton resource changes web haproxy", &path)?;

    let show = "systemctl show -p SubState haproxy";
    pair.run(node, &format!("touch /run/hold; systemctl kill --kill-who=main -s STOP baton; {end}"))?;
    pair.await_output(node, show, "start-pre")?;
    if seen == "running" {
        pair.run(node, "rm /run/hold")?;
        pair.await_output(node, show, "running")?;
    }
    pair.run(node, "systemctl kill --kill-who=main -s CONT baton")?;
    Ok(path)
}

#[test]
fn a_crash_is_told_from_a_restart_even_if_the_agent_misses_it() -> Result<()> {
    let pair = Balancers::haproxy("missed", "")?;
    install_hold(&pair, "lb2")?;
    // Each restart follows a crash, which systemd has counted.
    for (end, seen, crashes) in
        [(CRASH, "start-pre", 1), (RESTART, "start-pre", 1), (CRASH, "running", 2), (RESTART, "running", 2)]
    {
        let path = end_unobserved(&pair, "lb2", end, seen)?;
        let log = if end == RESTART && seen == "start-pre" {
            "journalctl -u baton | grep -q 'HAProxy is being restarted' && echo seen".to_owned()
        } else {
            format!("[ $(journalctl -u baton | grep -c 'HAProxy exited unexpectedly') = {crashes} ] && echo seen")
        };
        pair.await_output("lb2", &log, "seen")?;
        pair.run("lb2", "rm -f /run/hold; baton group cleanup web || true")?;

        // The owner's change shows that the new process has been synchronized.
        let from_owner = format!("{path}-owner");
        pair.api("lb1", &format!("add acl {ACL} {from_owner}"))?;
        pair.await_pattern("lb2", &from_owner)?;
        pair.await_health()?;
        pair.run("lb1", "baton move web lb2 --no-drain")?;
        pair.expect_codes(&[(&path, if end == CRASH { "403" } else { "200" }), (&from_owner, "403")])?;
        pair.run("lb2", "baton move web lb1 --no-drain")?;
        pair.await_health()?;
    }
    pair.expect("lb2", "journalctl -u baton | grep -c 'HAProxy exited unexpectedly'", 0, "2")
}

#[test]
fn an_owner_that_misses_a_crash_keeps_its_changes_and_leaves_only_if_haproxy_is_down() -> Result<()> {
    let pair = Balancers::haproxy("missed-owner", "")?;
    install_hold(&pair, "lb1")?;
    // The lease outlasts the time for which the agent is frozen.
    pair.edit(r#"sed -i "s/^lease = .*/lease = \"10s\"/""#)?;
    pair.await_health()?;

    let epoch = pair.epoch()?;
    for (end, code) in [(CRASH, "403"), (RESTART, "200")] {
        let path = end_unobserved(&pair, "lb1", end, "running")?;
        // The standby gets this change only after the agent has adopted the new process.
        pair.api("lb1", &format!("add acl {ACL} {path}-later"))?;
        pair.await_pattern("lb2", &format!("{path}-later"))?;
        pair.expect_codes(&[(&path, code)])?;
        pair.await_service("lb1")?;
        pair.await_health()?;
        pair.expect_epoch(epoch)?;
    }

    for end in [RESTART, CRASH] {
        let path = end_unobserved(&pair, "lb1", end, "start-pre")?;
        pair.await_service("lb2")?;
        pair.run("lb1", "rm /run/hold")?;
        if end == CRASH {
            pair.await_output("lb2", "baton move web lb1 --dry-run --force", "has recently failed")?;
            pair.run("lb2", "baton group cleanup web")?;
        }
        pair.await_health()?;
        pair.leave("lb2", "baton move web lb1 --no-drain", "web is running on lb1")?;
        if end == CRASH {
            pair.expect_codes(&[(&path, "403")])?;
        }
        pair.await_health()?;
    }
    Ok(())
}

#[test]
fn a_frozen_haproxy_loses_the_group_only_to_one_that_works() -> Result<()> {
    let pair = Balancers::haproxy("frozen", "")?;
    let first = pair.worker("lb1")?;
    let open = pair.connect("lb1")?;
    pair.run("lb1", &format!("kill -STOP {first}"))?;
    pair.await_service("lb2")?;
    let error = request(&open, "lb1").err().map(|error| error.to_string());
    ensure!(error.as_ref().is_some_and(|error| error.contains("reset")), "the old client sees {error:?}");
    pair.await_status("web/haproxy is hung on lb1")?;

    let epoch = pair.epoch()?;
    pair.run("lb2", &format!("kill -STOP {}", pair.worker("lb2")?))?;
    pair.await_status("Health: DOWN")?;
    pair.expect_epoch(epoch)?;
    pair.run("lb1", &format!("kill -CONT {first}"))?;
    pair.await_service("lb1")?;
    pair.run("lb2", "pkill -CONT -x haproxy")?;
    pair.await_health()?;

    // An operator may be faster than the detection.
    pair.expect(
        "lb1",
        &format!("kill -STOP {first}; baton move web --force --no-drain"),
        0,
        "skipped the newest runtime changes",
    )?;
    pair.await_service("lb2")
}

#[test]
fn a_full_stats_socket_is_not_a_hang() -> Result<()> {
    let pair = Balancers::haproxy("clogged", "")?;
    let epoch = pair.epoch()?;
    // HAProxy accepts 10 sessions, and closes them after 30 s.
    let _sessions: Vec<UnixStream> =
        (0..20).map(|_| UnixStream::connect(pair.socket("lb1"))).collect::<Result<_, _>>()?;
    pair.await_status("HAProxy on lb1 is working, but does not respond")?;
    sleep(Duration::from_secs(10));
    pair.expect_epoch(epoch)?;
    pair.expect("lb1", "baton move web --dry-run", 0, "would skip the newest runtime changes")?;
    pair.leave("lb1", "baton move web --no-drain", "skipped the newest runtime changes")
}

#[test]
fn the_children_that_an_agent_inherits_do_not_stay_as_zombies() -> Result<()> {
    let pair = Balancers::nginx("inherited", "")?;
    // The shell leaves children to the agent, as a restart in place does.
    let unit = "[Service]\nExecStart=\nExecStart=/bin/sh -c 'sleep 3 & sleep 0.1 & exec /usr/bin/baton agent'\n";
    pair.members["lb2"].write("/etc/systemd/system/baton.service.d/children.conf", 0o644, unit)?;
    pair.run("lb2", "systemctl daemon-reload; systemctl restart baton")?;
    pair.await_output("lb2", "pgrep -x sleep --parent $(systemctl show -P MainPID baton) || echo none", "none")
        .map(drop)
}
