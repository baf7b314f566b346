//! Routed VIPs. The routers use no BFD and the default hold time of minutes, so a failover succeeds
//! only if the new owner's route beats the old one. Each probe is a new flow.

use std::{
    io::{self, Read as _, Write as _},
    net::{IpAddr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    manual_page::Page,
    netns::NetNs,
    probe::Probe,
    routed::{Daemon, Fabric, Routing},
    scene::{Builder, Scene},
    stall::repeat_if_stalled,
    topology::{Lab, Spec, VIP4, VIP6},
    trial::Fault,
    wait,
};

use super::{PROBE_INTERVAL_NS, TIMEOUT, agents, group_state, status};

/// Far below the hold time.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// This spans 60 flows, so that half of an ECMP route cannot pass for the whole.
pub(super) const SERVED_NS: u64 = 300_000_000;

pub(super) fn routed(routing: Routing, spec: Spec) -> Result<Builder> {
    Scene::builder(Spec { routing: Some(routing), ..spec })
}

pub(super) fn start(builder: Builder, agents: Baton) -> Result<(Scene, usize)> {
    let mut scene = builder.probe_every(PROBE_INTERVAL_NS).dual_stack().start(Box::new(agents))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    Ok((scene, owner))
}

fn fabric(lab: &Lab) -> Result<&Fabric> {
    lab.fabric.as_ref().context("the lab is not routed")
}

/// Waits until one node other than `old` serves all flows of the client and of `others`.
pub(super) fn wait_for_other(scene: &Scene, old: usize, others: &[Probe]) -> Result<usize> {
    wait::until_some(FAILOVER_TIMEOUT, "another node to serve all flows", || {
        let owner = scene.probe.steady_owner(SERVED_NS).filter(|owner| usize::from(*owner) != old);
        let agree = scene.probe6.iter().chain(others).all(|probe| probe.steady_owner(SERVED_NS) == owner);
        Ok(owner.filter(|_| agree).map(usize::from))
    })
}

/// Returns the exported routes of both families.
fn exported(ns: &NetNs) -> Result<String> {
    let list = |family| {
        ns.command("ip").args([family, "route", "show", "table", "all", "proto", "212", "type", "unicast"]).output()
    };
    Ok(String::from_utf8([list("-4")?.stdout, list("-6")?.stdout].concat())?)
}

/// Silences two of three owners in a row, so that two stale routes remain.
fn fails_over_repeatedly(routing: Routing) -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { nodes: 3, spare: true, backplanes: 1, ..Spec::standard("routed") };
    let (mut scene, mut owner) = start(routed(routing, spec)?, agents())?;
    // A client at the first owner's own router is the last to prefer another route.
    let leaves = &fabric(&scene.lab)?.leaves;
    let near = [Probe::start(&leaves[owner % leaves.len()].ns, VIP4.into(), PROBE_INTERVAL_NS)?];
    for _ in 0..2 {
        Fault::CutOff.apply(&mut scene, owner)?;
        owner = wait_for_other(&scene, owner, &near)?;
    }
    scene.lab.network_faults().heal()?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner, "a node that returned took the traffic back");
    wait::until(TIMEOUT, "only the owner to have routes", || {
        let counts = scene.lab.nodes.iter().map(|node| Ok(exported(&node.ns)?.lines().count()));
        Ok(counts.collect::<Result<Vec<_>>>()?
            == (0..3).map(|node| if node == owner { 2 } else { 0 }).collect::<Vec<_>>())
    })
}

#[test]
fn bird_fails_over_repeatedly_behind_one_router() -> Result<()> {
    fails_over_repeatedly(Routing::one_router(Daemon::Bird))
}

// Support: networks, real: BGP with BIRD 2.0
// Tested: Repeated failovers in a leaf-spine network, with IPv4 and IPv6.
#[test]
fn bird_fails_over_repeatedly_in_a_fabric() -> Result<()> {
    fails_over_repeatedly(Routing::leaf_spine(Daemon::Bird))
}

#[test]
fn frr_fails_over_repeatedly_behind_one_router() -> Result<()> {
    fails_over_repeatedly(Routing::one_router(Daemon::Frr))
}

// Support: networks, real: BGP with FRR 8.4
// Tested: Repeated failovers in a leaf-spine network, with IPv4 and IPv6.
#[test]
fn frr_fails_over_repeatedly_in_a_fabric() -> Result<()> {
    fails_over_repeatedly(Routing::leaf_spine(Daemon::Frr))
}

/// The new owner returns to the worst rank while the old agent is still gone. Its route would tie
/// with the old one, unless the guard has removed that.
#[test]
fn routes_of_a_hung_or_killed_agent_are_gone_before_the_owner_settles() -> Result<()> {
    let _lock = Exclusive::take()?;
    let routing = Routing { settle_time: Duration::from_secs(6), ..Routing::leaf_spine(Daemon::Bird) };
    let (mut scene, mut owner) = start(routed(routing, Spec::standard("routed-guard"))?, agents())?;
    let has_rank = |scene: &Scene, node: usize, rank: u8| {
        let routes = exported(&scene.lab.nodes[node].ns)?;
        Ok(routes.contains(&format!("via 169.254.212.{rank} ")) && routes.contains(&format!("via fe80::212:{rank} ")))
    };
    for fault in [Fault::Stop, Fault::Kill] {
        wait::until(TIMEOUT, "the owner to settle", || has_rank(&scene, owner, 5))?;
        // The owner records that in the log at its next verification.
        thread::sleep(Duration::from_secs(2));
        fault.apply(&mut scene, owner)?;
        let new = wait_for_other(&scene, owner, &[])?;
        ensure!(has_rank(&scene, new, 4)?, "{}", exported(&scene.lab.nodes[new].ns)?);
        wait::until(TIMEOUT, "the new owner to settle", || has_rank(&scene, new, 5))?;
        ensure!(exported(&scene.lab.nodes[owner].ns)?.is_empty(), "the routes remain after {fault:?}");
        thread::sleep(Duration::from_secs(1));
        wait_for_other(&scene, owner, &[])?;
        fault.repair(&mut scene, owner)?;
        owner = scene.wait_until_steady(TIMEOUT)?;
    }
    Ok(())
}

#[test]
fn any_number_of_moves_leaves_the_next_failover_working() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = routed(Routing::leaf_spine(Daemon::Bird), Spec::standard("routed-ranks"))?;
    let (mut scene, mut owner) = start(builder, agents().with_drain_timeout(1))?;
    let lab = &scene.lab;
    for _ in 0..13 {
        Baton::move_group(lab, &lab.nodes[owner], GROUP, &lab.nodes[1 - owner].name, &["--no-drain"])?;
        owner = 1 - owner;
    }
    Fault::CutOff.apply(&mut scene, owner)?;
    wait_for_other(&scene, owner, &[]).map(drop)
}

#[test]
fn rapid_bans_keep_the_reserved_ranks() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = routed(Routing::leaf_spine(Daemon::Bird), Spec::standard("routed-bans"))?;
    let (mut scene, mut owner) = start(builder, agents().with_drain_timeout(1))?;
    let lab = &scene.lab;
    for _ in 0..9 {
        let (old, new) = (&lab.nodes[owner], &lab.nodes[1 - owner]);
        Baton::command(lab, old, &["ban", GROUP, &old.name])?;
        let group = wait::until_some(TIMEOUT, "the group to move", || {
            Ok(Some(status(lab, new)?["groups"][0].take()).filter(|group| group["owner"] == *new.name))
        })?;
        ensure!(group["spare_ranks"].as_u64() >= Some(2), "{group:#}");
        Baton::command(lab, new, &["unban", GROUP])?;
        owner = 1 - owner;
    }
    Fault::CutOff.apply(&mut scene, owner)?;
    wait_for_other(&scene, owner, &[]).map(drop)
}

#[test]
fn a_missing_node_does_not_block_a_move_that_needs_a_reserved_rank() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { nodes: 3, arbiter: false, ..Spec::standard("routed-reserve") };
    let (mut scene, lost) = start(routed(Routing::one_router(Daemon::Bird), spec)?, agents().with_drain_timeout(1))?;
    Fault::CutOff.apply(&mut scene, lost)?;
    let (lab, mut owner) = (&scene.lab, wait_for_other(&scene, lost, &[])?);
    for _ in 0..3 {
        let target = &lab.nodes[3 - lost - owner];
        Baton::move_group(lab, &lab.nodes[owner], GROUP, &target.name, &["--no-drain", "--force"])?;
        owner = wait_for_other(&scene, owner, &[])?;
    }
    let spare = status(lab, &lab.nodes[owner])?["groups"][0]["spare_ranks"].as_u64();
    ensure!(matches!(spare, Some(0 | 1)), "the moves did not use the reserve: {spare:?}");
    Ok(())
}

fn follows_the_sessions(daemon: Daemon) -> Result<()> {
    let _lock = Exclusive::take()?;
    let (mut scene, old) = start(routed(Routing::one_router(daemon), Spec::standard("routed-sessions"))?, agents())?;
    let (old_node, new_node) = (scene.lab.nodes[old].clone(), scene.lab.nodes[1 - old].clone());
    let probed = wait::until_some(TIMEOUT, "a reachability probe", || {
        Ok(Some(status(&scene.lab, &old_node)?).filter(|status| !status["groups"][0]["seen"].is_null()))
    })?;
    ensure!(probed["health"]["groups"][0]["state"] == "serving", "{probed:#}");
    let text = Baton::command(&scene.lab, &old_node, &["status"])?;
    ensure!(text.contains("BGP SESSION") && text.matches("Established").count() == 2, "{text}");

    // A reload and a restart in place keep the routes, and lost ones are restored.
    Baton::command(&scene.lab, &old_node, &["restart"])?;
    old_node.ns.ip("route flush table all proto 212 type unicast\n")?;
    wait::until(TIMEOUT, "the routes to return", || Ok(exported(&old_node.ns)?.lines().count() == 2))?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == old, "the group has moved");

    scene.lab.fabric.as_mut().context("the lab is not routed")?.node_daemons[old].kill()?;
    // The router keeps the route for a graceful restart, so the owner waits for its daemon first.
    scene.wait_for_other_owner(old, SERVED_NS, TIMEOUT)?;
    wait_for_other(&scene, old, &[])?;
    wait::until(TIMEOUT, "the group to be serving", || Ok(group_state(&scene.lab, &new_node)? == "serving"))?;
    let refused = Baton::command(&scene.lab, &new_node, &["move", GROUP, &old_node.name]).err();
    let refused = format!("{:#}", refused.context("the group moved to a node without a session")?);
    ensure!(refused.contains("routing daemon"), "{refused}");
    Ok(())
}

#[test]
fn a_node_without_bird_is_not_eligible() -> Result<()> {
    follows_the_sessions(Daemon::Bird)
}

#[test]
fn a_node_without_frr_is_not_eligible() -> Result<()> {
    follows_the_sessions(Daemon::Frr)
}

/// Moves the backplane into a VXLAN tunnel over its link, whose MTU is 1500.
fn tunnel_the_backplane(lab: &Lab) -> Result<()> {
    let mut page = Page::commands(include_str!("../../../docs/how-to/routed-networks.md"));
    let block = page.take("type vxlan")?.replace("mtu 1500", "mtu 1450");
    ensure!(page.remaining().is_empty(), "no test runs {:?}", page.remaining());
    let entry = block.lines().find(|line| line.contains("for each other member")).context("no line for the peers")?;
    let outer = |id| format!("172.16.0.{id}");
    for member in lab.voters() {
        member.ns.ip(&format!("address flush dev bp0\naddress add {}/24 dev bp0\n", outer(member.id)))?;
        let peers = lab.voters().filter(|peer| peer.id != member.id);
        let entries: String = peers.map(|peer| entry.replace("10.1.2.2", &outer(peer.id)) + "\n").collect();
        let script = block.replace(entry, &entries).replace("10.1.1.2", &outer(member.id));
        member.ns.run_with_input("sh", &["-e"], &script.replace("10.77.0.1", &member.backplane[0].to_string()))?;
    }
    lab.nodes.iter().try_for_each(|node| node.ns.ip("link set front0 mtu 1450\n"))
}

fn start_echo_servers(lab: &Lab) -> Result<()> {
    for node in &lab.nodes {
        let listener = node.ns.run(|| TcpListener::bind("[::]:80"))??;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || io::copy(&mut &stream, &mut &stream));
            }
        });
    }
    Ok(())
}

fn echo(mut stream: &TcpStream) -> Result<()> {
    let (sent, mut received) = ([7; 20_000], [0; 20_000]);
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&sent)?;
    Ok(stream.read_exact(&mut received)?)
}

fn keeps_connections(daemon: Daemon) -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = routed(Routing::leaf_spine(daemon), Spec { backplanes: 1, ..Spec::standard("routed-move") })?;
    tunnel_the_backplane(&builder.lab)?;
    start_echo_servers(&builder.lab)?;
    let (mut scene, old) = start(builder, agents())?;
    let client = scene.lab.client()?.ns.clone();
    let vips = [IpAddr::from(VIP4), VIP6.into()].into_iter().cycle().take(20);
    let open = vips.map(|vip| Ok(client.run(move || TcpStream::connect((vip, 80)))??)).collect::<Result<Vec<_>>>()?;
    open.iter().try_for_each(echo)?;

    let began = clock::now();
    Baton::command(&scene.lab, &scene.lab.nodes[old], &["move", "--no-wait", GROUP])?;
    wait_for_other(&scene, old, &[])?;
    // By now the routers send these connections to the new owner too.
    thread::sleep(Duration::from_secs(1));
    open.iter().try_for_each(echo).context("a connection broke")?;
    scene.ensure_no_probe_lost("the move", began, clock::now() - SERVED_NS)?;

    let wait_for_path = |path: &str| {
        Baton::wait_for_status(&scene.lab, &scene.lab.nodes[1 - old], path, |it| {
            it["voters"][old]["forwarding"] == path
        })
    };
    wait_for_path("direct")?;
    // The clients' packets no longer fit the link.
    scene.lab.nodes.iter().try_for_each(|node| node.ns.ip("link set vx0 mtu 1300"))?;
    wait_for_path("tunnel")?;
    open.iter().try_for_each(echo).context("a connection broke in the tunnel")?;
    scene.check_safety()
}

#[test]
fn a_move_with_bird_keeps_its_connections_over_vxlan() -> Result<()> {
    repeat_if_stalled(|| keeps_connections(Daemon::Bird))
}

#[test]
fn a_move_with_frr_keeps_its_connections_over_vxlan() -> Result<()> {
    repeat_if_stalled(|| keeps_connections(Daemon::Frr))
}

#[test]
fn a_move_behind_strict_urpf_fails_and_resets_its_connections() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = routed(Routing::leaf_spine(Daemon::Bird), Spec::standard("routed-urpf"))?;
    for router in &fabric(&builder.lab)?.leaves {
        router.ns.sysctl("net/ipv4/conf/all/rp_filter", "1")?;
    }
    start_echo_servers(&builder.lab)?;
    let (scene, old) = start(builder, agents())?;
    let stream = scene.lab.client()?.ns.run(|| TcpStream::connect((VIP4, 80)))??;
    echo(&stream)?;
    // The client never waits for a reply, because a single silent client cannot be told from a dead one.
    let client = thread::spawn(move || -> Result<()> {
        loop {
            (&stream).write_all(b"request")?;
            thread::sleep(Duration::from_millis(20));
        }
    });
    let (lab, target) = (&scene.lab, &scene.lab.nodes[1 - old].name);
    let refused = Baton::move_group(lab, &lab.nodes[old], GROUP, target, &["--no-drain"]).err();
    let refused = format!("{:#}", refused.context("the move has reported success")?);
    ensure!(refused.contains("uRPF"), "{refused}");
    let error = client.join().expect("the client does not panic").expect_err("the client never ends by itself");
    ensure!(error.downcast_ref::<io::Error>().map(io::Error::kind) == Some(io::ErrorKind::ConnectionReset), "{error}");
    wait_for_other(&scene, old, &[]).map(drop)
}
