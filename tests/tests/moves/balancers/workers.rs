//! Makes each of the agent's workers panic, return and hang.

use std::{thread::sleep, time::Duration};

use anyhow::{Result, ensure};
use baton_host::workers::{self, Need, Worker, faults::VARIABLE};
use baton_lab::booted_site::{
    NODES, VIP,
    client::{Client, request},
};

use super::Balancers;

const FILE: &str = "/run/baton/faults";
const HTTP: &str = "curl -s --noproxy '*' -m 3 http://127.0.0.1:9420";
const SECTIONS: &str = "[[group.track]]\nname = 'flag'\nweight = 200\ninterval = '200ms'\n\
                        command = ['/bin/sh', '-c', 'test ! -e /run/bad']\n\
                        [[group.notify]]\nname = 'state'\ncommand = ['/bin/sh', '-c', 'echo $BATON_STATE >/run/state']\n";

fn start(name: &str, sections: &str) -> Result<Balancers> {
    let pair = Balancers::with_haproxy_installed(name)?;
    for node in NODES {
        let unit = format!("[Service]\nEnvironment={VARIABLE}={FILE}\nRestart=no\nLimitCORE=0\n");
        pair.members[node].write("/etc/systemd/system/baton.service.d/faults.conf", 0o644, unit)?;
    }
    pair.run_on_nodes("systemctl daemon-reload")?;
    pair.form("--haproxy", sections)
}

fn inject(pair: &Balancers, node: &str, workers: &[&Worker], fault: &str) -> Result<()> {
    let lines: String = workers.iter().map(|worker| format!("{} {fault}\n", worker.name)).collect();
    pair.run(node, &format!("printf '{lines}' >{FILE}"))?;
    pair.await_output(node, &format!("test -e {FILE} || echo read"), "read").map(drop)
}

fn with_need(need: Need) -> impl Iterator<Item = &'static Worker> {
    workers::ALL.iter().copied().filter(move |worker| worker.need == need)
}

/// A member that takes no commands still responds over HTTP.
fn await_report(pair: &Balancers, worker: &Worker, state: &str) -> Result<()> {
    let command = format!("timeout 2 baton status --json || {HTTP}/status");
    let text = format!("worker {} {state}", worker.name);
    NODES.iter().rev().try_for_each(|node| pair.await_output(node, &command, &text).map(drop))
}

#[test]
fn each_optional_worker_that_ends_is_reported_and_starts_again() -> Result<()> {
    let pair = start("workers-end", SECTIONS)?;
    let epoch = pair.epoch()?;
    let client = Client::start(&pair, VIP, "lb1")?;
    for worker in with_need(Need::Optional) {
        // Only a worker that has started again can fail again.
        for (fault, count) in [("panic", "once"), ("return", "2 times"), ("panic", "3 times")] {
            inject(&pair, "lb1", &[worker], fault)?;
            await_report(&pair, worker, &format!("has failed {count}"))?;
        }
    }
    client.finish()?;
    pair.expect_epoch(epoch)?;
    pair.api("lb1", "add acl /var/lib/haproxy/blocked.acl /new")?;
    pair.leave("lb1", "touch /run/bad", "")?;
    ensure!(pair.https("/new")?.ends_with("403"));
    pair.await_output("lb1", "cat /run/state", "standby").map(drop)
}

#[test]
fn each_optional_worker_that_hangs_is_reported_until_it_resumes() -> Result<()> {
    let pair = start("workers-hang", "")?;
    let epoch = pair.epoch()?;
    let client = Client::start(&pair, VIP, "lb1")?;
    for worker in with_need(Need::Optional) {
        inject(&pair, "lb1", &[worker], "hang")?;
        await_report(&pair, worker, "is hung")?;
        inject(&pair, "lb1", &[worker], "resume")?;
    }
    pair.await_health()?;
    client.finish()?;
    pair.expect_epoch(epoch)
}

fn each_essential_worker_causes_a_failover(fault: &str) -> Result<()> {
    let pair = start(&format!("essential-{fault}"), "")?;
    let mut nodes = NODES;
    for worker in with_need(Need::Essential) {
        let [owner, standby] = nodes;
        inject(&pair, owner, &[worker], fault)?;
        pair.await_service(standby)?;
        // An agent cannot end itself without its core.
        pair.run(owner, "systemctl kill --kill-whom=main -s KILL baton || true; systemctl restart baton")?;
        pair.await_health()?;
        pair.await_service(standby)?;
        nodes.reverse();
    }
    Ok(())
}

#[test]
fn each_essential_worker_that_panics_causes_a_failover() -> Result<()> {
    each_essential_worker_causes_a_failover("panic")
}

#[test]
fn each_essential_worker_that_returns_causes_a_failover() -> Result<()> {
    each_essential_worker_causes_a_failover("return")
}

#[test]
fn each_essential_worker_that_hangs_causes_a_failover() -> Result<()> {
    each_essential_worker_causes_a_failover("hang")
}

#[test]
fn a_node_whose_heartbeats_hang_aborts_although_it_is_alone() -> Result<()> {
    let pair = start("heartbeat-hangs", "")?;
    pair.run("lb1", "systemctl kill --kill-whom=main -s KILL baton")?;
    pair.await_service("lb2")?;
    inject(&pair, "lb2", &[&workers::HEARTBEAT], "hang")?;
    pair.await_output("lb2", "journalctl -u baton", "the agent cannot serve without it")?;
    pair.run("lb2", "systemctl restart baton")?;
    pair.await_service("lb2")
}

#[test]
fn a_pause_or_a_hang_without_a_successor_costs_no_connection() -> Result<()> {
    let pair = start("workers-spared", "")?;
    let epoch = pair.epoch()?;
    let client = Client::start(&pair, VIP, "lb1")?;
    inject(&pair, "lb1", &[&workers::EXECUTOR], "hang")?;
    sleep(Duration::from_secs(3));
    inject(&pair, "lb1", &[&workers::EXECUTOR], "resume")?;

    pair.run("lb1", "baton standby lb2")?;
    inject(&pair, "lb1", &[&workers::EXECUTOR], "hang")?;
    await_report(&pair, &workers::EXECUTOR, "is hung")?;
    sleep(Duration::from_secs(2));
    client.finish()?;
    pair.expect_epoch(epoch)
}

#[test]
fn serving_needs_no_reporting() -> Result<()> {
    let pair = start("no-reporting", SECTIONS)?;
    let owner = format!("{HTTP}/owner/web -o /dev/null -w '%{{http_code}}'");
    let reporting = [&workers::STATUS, &workers::RECORDER, &workers::JOURNAL];
    inject(&pair, "lb1", &reporting, "hang")?;
    pair.await_output("lb1", "baton status", "cannot build the status")?;
    pair.expect("lb1", &owner, 0, "200")?;

    pair.leave("lb1", "touch /run/bad", "")?;
    pair.await_output("lb1", "cat /run/state", "standby")?;
    pair.expect("lb1", &owner, 0, "503")?;
    pair.await_output("lb2", "baton status", "flag")?;

    pair.run("lb1", "rm /run/bad")?;
    pair.run("lb2", "systemctl kill --kill-whom=main -s KILL baton")?;
    pair.await_service("lb1")?;
    pair.await_output("lb1", "cat /run/state", "owner")?;

    pair.run("lb2", "systemctl restart baton")?;
    pair.await_output("lb2", "baton move web lb2 --dry-run", "would move")?;
    let open = pair.connect("lb1")?;
    pair.run("lb1", "systemctl stop --no-block baton")?;
    pair.await_service("lb2")?;
    request(&open, "lb1")
}

#[test]
fn a_member_without_a_status_still_tells_the_others_what_only_it_can_see() -> Result<()> {
    let mut pair = start("own-findings", "")?;
    pair.0.scene.claimants = baton_lab::safety::Claimants::OneAndOutsiders;
    inject(&pair, "lb1", &[&workers::STATUS], "hang")?;
    let client = pair.scene.client()?;
    client.ip(&format!("address add {VIP}/32 dev front0"))?;
    // The request for an unused address names the VIP as its sender.
    client.run(|| std::net::UdpSocket::bind((VIP, 0))?.send_to(b"x", "192.0.2.99:9"))??;
    pair.await_output("lb2", "baton status", "address conflict").map(drop)
}

#[test]
fn checks_and_commands_do_not_wait_for_http() -> Result<()> {
    let pair = start("http-flood", SECTIONS)?;
    pair.run(
        "lb1",
        &format!("systemd-run -p StandardOutput=null {HTTP}/'{{status,metrics,owner/web}}?[1-9999999]' -Z"),
    )?;
    pair.run("lb1", "baton move web --no-drain")?;
    pair.expect("lb1", &format!("{HTTP}/status -m 30"), 0, r#""owner":"lb2""#)?;
    pair.run("lb1", "baton move web")?;
    // No flood keeps that thread busier than this.
    inject(&pair, "lb1", &[&workers::HTTP], "hang")?;
    pair.leave("lb1", "touch /run/bad", "")?;
    pair.await_status("flag")
}

#[test]
fn the_owner_route_ends_with_the_lease_although_the_core_hangs() -> Result<()> {
    let pair = start("owner-route", "")?;
    inject(&pair, "lb1", &[&workers::CORE], "hang")?;
    pair.await_service("lb2")?;
    pair.expect("lb1", &format!("{HTTP}/owner/web"), 0, "not the owner")
}

#[test]
fn a_hung_http_server_causes_a_failover_once_a_load_balancer_depends_on_it() -> Result<()> {
    let group = "[[group]]\nname = 'cloud'\nwith = ['web']\nannounce = 'none'\n\
                 [[group.vip]]\naddress = '192.0.2.201/24'\ndevice = 'front0'";
    let pair = start("owner-needed", group)?;
    let owner = |group| format!("{HTTP}/owner/{group} -o /dev/null -w '%{{http_code}}'");
    let epoch = pair.epoch()?;
    pair.await_output("lb1", &owner("web"), "200")?;
    inject(&pair, "lb1", &[&workers::HTTP], "hang")?;
    await_report(&pair, &workers::HTTP, "is hung")?;
    inject(&pair, "lb1", &[&workers::HTTP], "resume")?;
    pair.await_health()?;
    pair.expect_epoch(epoch)?;

    pair.await_output("lb1", &owner("cloud"), "200")?;
    inject(&pair, "lb1", &[&workers::HTTP], "hang")?;
    pair.await_output("lb2", &owner("cloud"), "200").map(drop)
}

#[test]
fn each_probe_of_a_weighted_check_may_take_its_whole_timeout() -> Result<()> {
    let check = "[[group.track]]\nname = 'slow'\nweight = 1\ntimeout = '14s'\nfall = 1\n\
                 command = ['/bin/sh', '-c', 'test ! -e /run/slow || sleep 60']\n";
    let pair = start("slow-track", check)?;
    pair.run("lb2", "touch /run/slow")?;
    pair.await_output("lb2", "baton status", "no response within 14s")?;
    let journals = pair.journals();
    ensure!(!journals.contains("worker is hung"), "{journals}");
    Ok(())
}
