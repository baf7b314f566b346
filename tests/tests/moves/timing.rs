//! Tests the adaptive lease, the failover delay, and the evidence of a crash. The delays outlast every
//! timeout, so no result depends on the machine's speed.

use std::{fs, net::UdpSocket, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    hardware::{self, Wiring},
    load::{
        Proxied, at_vips,
        bulk::{self, Transfer},
        proxy,
        reconnect::{Activity, Clients},
    },
    lock::Exclusive,
    metrics,
    pause::PausedMachine,
    scene::Scene,
    topology::{CLIENT_NETWORK, Spec},
    wait,
};
use serde_json::Value;

use super::{TIMEOUT, false_alarms::assert_harmless, recovery::wait_for_replica};

/// Less than the failover delay of [`patient`].
const SOON: Duration = Duration::from_secs(20);

fn calm() -> Baton {
    Baton::new(Profile::custom(Duration::from_millis(25), Duration::from_millis(250)))
}

/// The first node owns the lab's group, which waits for it, and the group `quick`, which does not.
fn patient() -> Baton {
    const PREFER: &str = "prefer = { lb1 = 10 }\nstickiness = 0\nfailback = true\nfailback_delay = \"1s\"";
    calm().with_group_settings(&format!("{PREFER}\nfailover_delay = \"60s\"")).with_groups(&format!(
        "[[group]]\nname = \"quick\"\n{PREFER}\n[[group.vip]]\naddress = \"192.0.2.101/24\"\ndevice = \"front0\""
    ))
}

fn start(name: &str, agents: Baton, wiring: Option<Wiring>) -> Result<Scene> {
    let builder = Scene::builder(Spec::standard(name))?.with_load(Proxied::BySystem);
    // A marker from a time when the cluster had fence devices is no evidence of a crash.
    let data_dir = Baton::data_dir(&builder.lab, &builder.lab.nodes[1]);
    fs::create_dir_all(&data_dir)?;
    fs::write(data_dir.join("kept-off-1"), "")?;
    if let Some(wiring) = wiring {
        hardware::imitate(&builder.lab, wiring)?;
    }
    let mut scene = builder.start(Box::new(agents.with_haproxy("")))?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(scene)
}

fn start_patient(name: &str, wiring: Option<Wiring>) -> Result<Scene> {
    let mut scene = start(name, patient(), wiring)?;
    [GROUP, "quick"].iter().try_for_each(|group| wait_for_owner(&scene, group, "lb1"))?;
    scene.wait_until_steady(TIMEOUT)?;
    Ok(scene)
}

fn status(scene: &Scene) -> Result<Value> {
    Baton::status(&scene.lab, &scene.lab.nodes[1])?.context("the agent does not respond")
}

fn group(scene: &Scene, name: &str) -> Result<Value> {
    let status = status(scene)?;
    status["groups"].as_array().into_iter().flatten().find(|it| it["name"] == name).cloned().context("no such group")
}

fn wait_for_owner(scene: &Scene, name: &str, node: &str) -> Result<()> {
    wait::until(SOON, &format!("{node} to own {name}"), || Ok(group(scene, name)?["owner"] == node))
}

fn reason(scene: &Scene) -> Result<Value> {
    Ok(status(scene)?["lease"]["failover"]["reason"].clone())
}

fn cut_off(scene: &Scene, node: usize) -> Result<()> {
    scene.lab.network_faults().cut_off(&scene.lab.nodes[node].name, &scene.lab.networks())
}

fn assert_adapts_to_pauses(mut scene: Scene) -> Result<()> {
    wait::until(TIMEOUT, "a pause that moves nothing", || {
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let epoch = group(&scene, GROUP)?["epoch"].clone();
        let paused = PausedMachine::new(&scene.lab, &scene.lab.nodes[owner])?;
        thread::sleep(Duration::from_millis(200));
        paused.resume(&scene.lab)?;
        thread::sleep(Duration::from_secs(1));
        scene.wait_until_steady(TIMEOUT)?;
        Ok(group(&scene, GROUP)?["epoch"] == epoch && reason(&scene)? == "interruptions")
    })
    .with_context(|| scene.system.logs())?;
    let node = &scene.lab.nodes[1];
    for command in ["status", "events"] {
        let output = Baton::command(&scene.lab, node, &[command])?;
        ensure!(output.contains("interrupted"), "{output}");
    }
    ensure!(metrics::get(node, "/metrics")?.contains("baton_failover_time_seconds{reason=\"interruptions\"} 0."));
    let owner = scene.wait_until_steady(TIMEOUT)?;
    cut_off(&scene, owner)?;
    scene.wait_for_other_owner(owner, 100_000_000, TIMEOUT).map(drop)
}

#[test]
fn repeated_pauses_lengthen_the_lease_until_they_move_nothing() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("timing-pauses"))?;
    assert_adapts_to_pauses(builder.start(Box::new(Baton::new(Profile::adaptive())))?)
}

#[test]
fn a_network_pair_adapts_too() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard("timing-pair") })?.with_gateway()?;
    assert_adapts_to_pauses(builder.start(Box::new(Baton::new(Profile::adaptive()).network_pair()))?)
}

#[test]
fn uploads_that_fill_the_only_link_complete_with_at_most_two_failovers() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { backplanes: 0, arbiter_probes: true, ..Spec::standard("timing-uploads") };
    let mut builder = Scene::builder(spec)?.with_client_link().with_load(Proxied::BySystem);
    let arbiter = builder.lab.arbiter.as_mut().context("the lab has no arbiter")?;
    arbiter.backplane.extend(arbiter.client_addresses.map(|(address, _)| address));
    let mut scene = builder.start(Box::new(Baton::new(Profile::adaptive()).with_haproxy("")))?;
    scene.wait_until_steady(TIMEOUT)?;
    let epoch = group(&scene, GROUP)?["epoch"].as_u64();
    scene
        .lab
        .nodes
        .iter()
        .try_for_each(|node| scene.lab.network_faults().limit_rate(&node.name, CLIENT_NETWORK, 50))?;
    let client = scene.client()?;
    // Reno fills any queue, and every kernel has it.
    client.sysctl("net/ipv4/tcp_congestion_control", "reno")?;
    let target = at_vips(proxy::PORT)[0];
    let spec = bulk::Spec { target, direction: bulk::Direction::Upload, bytes: 5 << 20, rate_limit: None };
    let uploads = (0..8).map(|_| Transfer::start(&client, spec)).collect::<Result<Vec<_>>>()?;
    uploads.into_iter().try_for_each(|upload| upload.finish().map(drop)).with_context(|| scene.system.logs())?;
    let is_calm = group(&scene, GROUP)?["epoch"].as_u64() <= epoch.map(|epoch| epoch + 2);
    ensure!(is_calm && reason(&scene)? == "round_trip", "{}", scene.system.logs());
    Ok(())
}

#[test]
fn a_bond_lengthens_the_lease_before_its_first_fault() -> Result<()> {
    let _lock = Exclusive::take()?;
    let scene = start("timing-bond", Baton::new(Profile::adaptive()), Some(Wiring::Bond))?;
    wait::until(TIMEOUT, "a lease that outlasts `miimon`", || {
        Ok(status(&scene)?["lease_ns"].as_u64() >= Some(150_000_000))
    })
}

#[test]
fn a_group_waits_for_a_paused_owner_but_not_for_a_dead_agent() -> Result<()> {
    let _lock = Exclusive::take()?;
    // Two links on one port fall silent together, which proves no crash.
    let mut scene = start_patient("timing-delay", Some(Wiring::OnePort))?;
    let epoch = group(&scene, GROUP)?["epoch"].clone();
    assert_harmless(&mut scene, |scene| {
        let paused = PausedMachine::new(&scene.lab, &scene.lab.nodes[0])?;
        wait_for_owner(scene, "quick", "lb2")?;
        thread::sleep(Duration::from_secs(1));
        let output = Baton::build_command(&scene.lab, &scene.lab.nodes[1], &["status"])?.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(text.contains("for lb1 to return") && text.contains("1/2 groups serving"), "{text}");
        paused.resume(&scene.lab)
    })?;
    scene.wait_until_steady(TIMEOUT)?;
    ensure!(group(&scene, GROUP)?["epoch"] == epoch, "{}", scene.system.logs());
    scene.system.kill(0)?;
    wait_for_owner(&scene, GROUP, "lb2")
}

#[test]
fn the_crash_of_a_physical_machine_ends_the_delay_and_the_grace_period() -> Result<()> {
    let _lock = Exclusive::take()?;
    let scene = start_patient("timing-crash", Some(Wiring::TwoCards))?;
    let clients = Clients::start(&scene.client()?, Activity::ESTABLISHED.map(|it| (at_vips(proxy::PORT)[0], it)))?;
    wait_for_replica(&scene, 1, Activity::ESTABLISHED.len())?;
    cut_off(&scene, 0)?;
    wait_for_owner(&scene, GROUP, "lb2")?;
    ensure!(group(&scene, GROUP)?["draining_on"].is_null());
    clients.wait_until_recovered(TIMEOUT)
}

/// Starts a network pair whose first node serves.
fn start_physical_pair(name: &str) -> Result<Scene> {
    let builder = Scene::builder(Spec { arbiter: false, ..Spec::standard(name) })?;
    let builder = builder.with_gateway()?.with_load(Proxied::BySystem);
    hardware::imitate(&builder.lab, Wiring::TwoCards)?;
    let agents = calm().network_pair().with_group_settings("prefer = { lb1 = 10 }\nstickiness = 0\nfailback = true");
    let mut scene = builder.start(Box::new(agents.with_haproxy("")))?;
    wait::until(TIMEOUT, "the preferred node to serve", || Ok(scene.wait_until_steady(TIMEOUT)? == 0))?;
    Ok(scene)
}

#[test]
fn a_network_pair_of_physical_machines_shortens_the_grace_period_after_a_crash() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start_physical_pair("timing-pair-crash")?;
    let clients = Clients::start(&scene.client()?, Activity::ESTABLISHED.map(|it| (at_vips(proxy::PORT)[0], it)))?;
    wait_for_replica(&scene, 1, Activity::ESTABLISHED.len())?;
    cut_off(&scene, 0)?;
    wait_for_owner(&scene, GROUP, "lb2")?;
    // The whole grace period would last 3 s from the takeover.
    wait::until(Duration::from_secs(2), "the grace period to end", || {
        Ok(group(&scene, GROUP)?["draining_on"].is_null())
    })
    .with_context(|| scene.system.logs())?;
    clients.wait_until_recovered(TIMEOUT)
}

#[test]
fn a_switch_that_restarts_is_no_crash_to_a_pair_even_if_the_standby_is_back_first() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start_physical_pair("timing-pair-switch")?;
    assert_harmless(&mut scene, |scene| {
        let (lab, faults) = (&scene.lab, scene.lab.network_faults());
        faults.replace(|faults| lab.nodes.iter().try_for_each(|node| faults.cut_off(&node.name, &lab.networks())))?;
        thread::sleep(Duration::from_secs(2));
        faults.replace(|faults| faults.cut_off("lb1", &lab.networks()))?;
        wait_for_owner(scene, GROUP, "lb2")?;
        faults.heal()
    })
}

#[test]
fn links_that_fail_one_after_the_other_or_on_all_members_prove_no_crash() -> Result<()> {
    let _lock = Exclusive::take()?;
    for is_shared_switch in [false, true] {
        let mut scene = start_patient("timing-no-crash", Some(Wiring::TwoCards))?;
        assert_harmless(&mut scene, |scene| {
            let (lab, faults) = (&scene.lab, scene.lab.network_faults());
            if is_shared_switch {
                faults.replace(|faults| {
                    lab.nodes.iter().try_for_each(|node| faults.cut_off(&node.name, &lab.backplanes()))
                })?;
            } else {
                faults.cut_off("lb1", &["bp0"])?;
            }
            thread::sleep(Duration::from_secs(1));
            faults.replace(|faults| faults.cut_off("lb1", &lab.backplanes()))?;
            wait_for_owner(scene, "quick", "lb2")?;
            ensure!(group(scene, GROUP)?["owner"] == "lb1");
            faults.heal()
        })?;
    }
    Ok(())
}

#[test]
fn a_report_of_a_kernel_panic_counts_only_if_the_heartbeats_stop() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = start_patient("timing-panic", None)?;
    // Only the leader's evidence counts, and either of the others may lead.
    let listeners: Vec<_> = scene.lab.voters().skip(1).cloned().collect();
    for member in &listeners {
        Baton::edit_one(&scene.lab, member, "[this]\n", "[this]\nnetconsole_port = 6666\n")?;
        Baton::command(&scene.lab, member, &["reload"])?;
        scene.wait_until_steady(TIMEOUT)?;
    }
    let console = scene.lab.nodes[0].ns.run(|| UdpSocket::bind("0.0.0.0:6665"))??;
    let line = b"[  812.345678] Kernel panic - not syncing: sysrq triggered crash\n";
    let report = || listeners.iter().try_for_each(|it| console.send_to(line, (it.backplane[0], 6666)).map(drop));
    assert_harmless(&mut scene, |_| Ok(report()?))?;
    ensure!(group(&scene, GROUP)?["owner"] == "lb1");
    report()?;
    cut_off(&scene, 0)?;
    wait_for_owner(&scene, GROUP, "lb2")
}
