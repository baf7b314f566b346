//! Tests that no TCP client is left hanging after a failover, and that no working connection is
//! reset. The clients have no timeouts, so only a reset can make a silent one reconnect.

use std::{
    env, fs,
    net::{Ipv6Addr, SocketAddr, SocketAddrV6, TcpListener},
    os::unix::fs::symlink,
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    load::{
        Proxied, at_vips, proxy,
        reconnect::{Activity, Clients, host_behind_nat},
        server,
        session::HttpSession,
    },
    lock::Exclusive,
    metrics::Scrape,
    netns::NetNs,
    scene::Scene,
    topology::{CLIENT_NETWORK, Lab, Spec, VIP4},
    wait,
};
use baton_netlink::{RequestSocket, link};
use rustix::process::{Signal, kill_process};
use socket2::{Domain, Socket, Type};

use super::{TIMEOUT, agents, divert_to, nat, with_haproxy, without_haproxy};

/// The number of connections that [`start_clients`] opens.
const CONNECTIONS: usize = 16;
/// Covers all rounds of tickles, and is shorter than any timeout of HAProxy in the lab.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts two clients for each activity and address family.
fn start_clients(ns: &NetNs, port: u16) -> Result<Clients> {
    let activities = Activity::ESTABLISHED.repeat(2).into_iter();
    Clients::start(ns, activities.flat_map(|activity| at_vips(port).map(|target| (target, activity))))
}

fn metric(scene: &Scene, node: usize, family: &str, label: &str) -> Result<usize> {
    Ok(Scrape::of(&scene.lab.nodes[node])?.sum(family, label) as usize)
}

pub fn wait_for_replica(scene: &Scene, node: usize, connections: usize) -> Result<()> {
    wait::until(TIMEOUT, &format!("{connections} replicated connections"), || {
        Ok(metric(scene, node, "baton_connections_replicated", "").is_ok_and(|count| count == connections))
    })
}

fn cut_off(scene: &Scene, node: usize) -> Result<()> {
    scene.lab.network_faults().cut_off(&scene.lab.nodes[node].name, &scene.lab.networks())
}

fn assert_recovered(scene: &mut Scene, clients: &Clients) -> Result<()> {
    clients.wait_until_recovered(RECOVERY_TIMEOUT).with_context(|| scene.system.logs())
}

#[test]
fn clients_of_haproxy_recover_directly_and_behind_nat() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = with_haproxy("recovery")?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let behind_nat = host_behind_nat(&scene.lab, scene.lab.client()?)?;
    let clients = [start_clients(&scene.client()?, proxy::PORT)?, start_clients(&behind_nat, proxy::PORT)?];
    wait_for_replica(&scene, 1 - owner, 2 * CONNECTIONS)?;
    wait::until(TIMEOUT, "the owner's count of connections", || {
        Ok(metric(&scene, owner, "baton_connections_tracked", "")? == 2 * CONNECTIONS)
    })?;
    ensure!(metric(&scene, owner, "baton_connections_polled", "")? == 0, "the sockops program is not attached");
    cut_off(&scene, owner)?;
    clients.iter().try_for_each(|clients| assert_recovered(&mut scene, clients))?;
    wait::until(TIMEOUT, "the resets to be counted", || {
        Ok(metric(&scene, 1 - owner, "baton_failover_connections_total", "result=\"reset\"")? == 2 * CONNECTIONS)
    })?;
    let events = Baton::command(&scene.lab, &scene.lab.nodes[1 - owner], &["events"])?;
    ensure!(events.contains("reset 32 connections"), "{events}");
    Ok(())
}

#[test]
fn clients_recover_through_a_firewall_and_packet_loss_on_the_new_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-firewall", 20)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let rules = "table inet firewall { chain input { type filter hook input priority filter; iifname \"front0\" jump clients; }\n\
        chain clients { meta l4proto tcp ct state invalid drop; tcp flags != syn ct state new drop; }\n}\n";
    scene.lab.nodes[1 - owner].ns.run_with_input("nft", &["-f", "-"], rules)?;
    let clients = start_clients(&scene.client()?, server::PORT)?;
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    // The first RST on each connection is lost, and so is the first tickle over IPv4.
    let lossy = "table inet lossy { set seen { type inet_service . inet_service; flags dynamic; }\n\
        set tickled { type inet_service . inet_service; flags dynamic; }\n\
        chain in { type filter hook prerouting priority raw;\n\
        tcp flags rst tcp sport . tcp dport != @seen add @seen { tcp sport . tcp dport } drop\n\
        meta nfproto ipv4 tcp sequence 0 tcp sport . tcp dport != @tickled add @tickled { tcp sport . tcp dport } drop\n}\n}\n";
    scene.client()?.run_with_input("nft", &["-f", "-"], lossy)?;
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}

/// After the grace period, the old owner resets its sockets, but its RSTs reach no client.
#[test]
fn clients_recover_when_only_the_client_link_of_the_owner_fails() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-link", 20)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let clients = start_clients(&scene.client()?, server::PORT)?;
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    scene.lab.network_faults().link_down(&scene.lab.nodes[owner].name, CLIENT_NETWORK)?;
    assert_recovered(&mut scene, &clients)
}

/// A resource whose stop delays the failover for as long as the file `stopping` exists.
const HELD_STOP: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
case $1 in
start) touch "$BATON_NODE.up" ;;
monitor) [ -e "$BATON_NODE.up" ] || exit 7 ;;
stop) rm -f "$BATON_NODE.up"; mv hold stopping; while [ -e stopping ]; do sleep 0.02; done ;;
esac
"#;

/// Makes a client hang unless the first SYN of a connection arrives.
fn forbid_retransmission(client: &NetNs) -> Result<()> {
    let one_syn = "table inet one_syn { set sent { typeof tcp sequence; flags dynamic; }\n\
        chain out { type filter hook postrouting priority filter;\n\
        tcp flags syn tcp sequence @sent drop\ntcp flags syn add @sent { tcp sequence }\n}\n}\n";
    client.run_with_input("nft", &["-f", "-"], one_syn)
}

/// Connects from a client and from a host behind it, between the two halves of a fault.
fn connect_during(
    scene: &mut Scene,
    begin: impl FnOnce(&mut Scene) -> Result<()>,
    end: impl FnOnce(&mut Scene) -> Result<()>,
) -> Result<()> {
    let hosts = [scene.client()?, host_behind_nat(&scene.lab, scene.lab.client()?)?];
    let paths = || hosts.iter().flat_map(|host| at_vips(proxy::PORT).map(|vip| (host, vip)));
    // These connections fill the neighbor tables.
    paths().try_for_each(|(host, vip)| HttpSession::open(host, vip).map(drop))?;
    forbid_retransmission(&hosts[0])?;
    begin(scene)?;
    let attempts = paths().map(|(host, vip)| Ok(host.run(move || mio::net::TcpStream::connect(vip))??));
    let attempts = attempts.collect::<Result<Vec<_>>>()?;
    let connected = || attempts.iter().filter(|stream| stream.peer_addr().is_ok()).count();
    ensure!(connected() == 0, "a node accepted a connection during the fault");
    end(scene)?;
    wait::until(RECOVERY_TIMEOUT, "all clients to connect", || Ok(connected() == attempts.len()))
}

#[test]
fn clients_that_reconnect_before_the_vip_has_moved_need_no_retransmission() -> Result<()> {
    let _lock = Exclusive::take()?;
    let resource = "[[group.resource]]\nname = \"held\"\nkind = \"script\"\ncommand = \"{lab}/held\"\n";
    for without_bpf in [None, Some("lb1"), Some("lb2")] {
        let mut baton = agents().with_haproxy("").with_resources(resource).with_script("held", HELD_STOP);
        if let Some(node) = without_bpf {
            baton = baton.without_bpf(node);
        }
        let builder = Scene::builder(Spec::standard("recovery-relay"))?.with_load(Proxied::BySystem);
        let mut scene = builder.start(Box::new(baton))?;
        let mut owner = scene.wait_until_steady(TIMEOUT)?;
        if without_bpf.is_some() && owner != 0 {
            Baton::move_group(&scene.lab, &scene.lab.nodes[0], GROUP, "lb1", &["--force"])?;
            wait::until(TIMEOUT, "the move", || Ok(scene.wire.answering(VIP4.into(), 60_000_000) == [0]))?;
            owner = scene.wait_until_steady(TIMEOUT)?;
        }
        let forwarding = if without_bpf.is_some() { "none" } else { "direct" };
        Baton::wait_for_status(&scene.lab, &scene.lab.nodes[owner], "the forwarding path", |status| {
            status["voters"][1 - owner]["forwarding"] == forwarding
        })?;
        let stopping = scene.lab.dir().path().join("stopping");
        let crash = |scene: &mut Scene| {
            fs::write(stopping.with_file_name("hold"), "")?;
            kill_process(proxy::worker(&scene.lab, &scene.lab.nodes[owner])?, Signal::KILL)?;
            wait::until(TIMEOUT, "the group to stop", || Ok(stopping.exists()))
        };
        connect_during(&mut scene, crash, |_| Ok(fs::remove_file(&stopping)?))?;
        let message =
            if without_bpf.is_none() { "accepted connection attempts" } else { "relayed connection attempts" };
        wait::until(TIMEOUT, message, || Ok(scene.system.logs().contains(message)))?;
    }
    Ok(())
}

/// With the other node's agent stopped too, the owner keeps its group. Otherwise the group moves, and the clients
/// have not heard of that yet.
#[test]
fn clients_that_connect_while_the_owners_agent_stalls_need_no_retransmission() -> Result<()> {
    let _lock = Exclusive::take()?;
    for keeps_group in [false, true] {
        let builder = Scene::builder(Spec::standard("recovery-stall"))?.with_load(Proxied::BySystem);
        let mut scene = builder.start(Box::new(agents().with_haproxy("")))?;
        let owner = scene.wait_until_steady(TIMEOUT)?;
        let stall = |scene: &mut Scene| {
            scene.system.arbiter_process().context("no arbiter")?.pause()?;
            [1 - owner, owner].into_iter().try_for_each(|node| scene.system.pause(node))?;
            wait::until(TIMEOUT, "the lease to end", || Ok(scene.wire.answering(VIP4.into(), 60_000_000).is_empty()))
        };
        connect_during(&mut scene, stall, |scene| {
            if !keeps_group {
                scene.system.arbiter_process().context("no arbiter")?.resume()?;
                scene.system.resume(1 - owner)?;
                wait::until(TIMEOUT, "the failover", || {
                    Ok(scene.wire.answering(VIP4.into(), 60_000_000) == [1 - owner])
                })?;
            }
            [owner, 1 - owner].into_iter().try_for_each(|node| scene.system.resume(node))?;
            scene.system.arbiter_process().context("no arbiter")?.resume()
        })?;
    }
    Ok(())
}

#[test]
fn clients_of_a_link_local_vip_recover() -> Result<()> {
    let _lock = Exclusive::take()?;
    let vip: Ipv6Addr = "fe80::100".parse()?;
    let baton = agents().with_vips([&Lab::vips()[..], &[vip.into()]].concat());
    let mut scene = Scene::builder(Spec::standard("recovery-local"))?.with_load(Proxied::No).start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let scope = scene.client()?.run(|| link::by_name(&mut RequestSocket::open()?, "front0"))??.index;
    scene.client()?.ip("address add fe80::201/64 dev front0 nodad")?;
    let clients =
        Clients::start(&scene.client()?, [(SocketAddrV6::new(vip, server::PORT, 0, scope).into(), Activity::Idle)])?;
    wait_for_replica(&scene, 1 - owner, 1)?;
    // A delayed ACK would reveal the failover.
    thread::sleep(Duration::from_millis(500));
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}

/// The back end's replies would reach the new owner, which cannot steer them.
#[test]
fn a_move_announces_that_it_would_break_a_transparent_proxy() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-tproxy", 20)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let (node, back_end) = (&scene.lab.nodes[owner], scene.lab.client()?);
    let (address, _) = back_end.client_addresses.context("the client has no address")?;
    let listener = back_end.ns.run(move || TcpListener::bind((address, 0)))??;
    back_end.ns.ip(&format!("route add 198.51.100.7 via {VIP4}"))?;
    node.ns.ip("rule add iif front0 to 198.51.100.7 lookup 100\nroute add local default dev lo table 100")?;
    let socket = node.ns.run(|| Socket::new(Domain::IPV4, Type::STREAM, None))??;
    socket.set_ip_transparent_v4(true)?;
    socket.bind(&SocketAddr::from(([198, 51, 100, 7], 0)).into())?;
    socket.connect_timeout(&listener.local_addr()?.into(), TIMEOUT)?;
    let moved = Baton::move_group(&scene.lab, node, GROUP, &scene.lab.nodes[1 - owner].name, &[]);
    ensure!(moved.as_ref().is_err_and(|error| format!("{error:#}").contains("transparent proxy")), "{moved:?}");
    Ok(())
}

/// Network managers remove addresses for a moment, and DHCP for good.
#[test]
fn a_connection_that_has_lost_its_address_is_no_transparent_proxy() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-stale", 20)?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let node = &scene.lab.nodes[owner];
    let server = scene.lab.client()?;
    server.ns.ip("address add 198.51.100.8/24 dev front0")?;
    node.ns
        .ip("address add 198.51.100.7/32 dev front0\nroute add 198.51.100.8 dev front0\nrule add fwmark 9 table 9")?;
    let listener = server.ns.run(|| TcpListener::bind("198.51.100.8:0"))??;
    let socket = node.ns.run(|| Socket::new(Domain::IPV4, Type::STREAM, None))??;
    socket.bind(&SocketAddr::from(([198, 51, 100, 7], 0)).into())?;
    socket.connect_timeout(&listener.local_addr()?.into(), TIMEOUT)?;
    node.ns.ip("address delete 198.51.100.7/32 dev front0")?;
    Baton::move_group(&scene.lab, node, GROUP, &scene.lab.nodes[1 - owner].name, &[])?;
    ensure!(scene.wait_until_steady(TIMEOUT)? != owner);
    Ok(())
}

#[test]
fn clients_of_a_container_recover() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-dnat", 20)?;
    let _containers = [nat::container(&scene, 0)?, nat::container(&scene, 1)?];
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let clients = start_clients(&scene.client()?, nat::PORT)?;
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    let closed_later = start_clients(&scene.client()?, nat::PORT)?;
    wait_for_replica(&scene, 1 - owner, 2 * CONNECTIONS)?;
    drop(closed_later);
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}

#[test]
fn clients_of_a_pair_recover_after_both_agents_have_reloaded() -> Result<()> {
    let _lock = Exclusive::take()?;
    let spec = Spec { arbiter: false, ..Spec::standard("recovery-pair") };
    let mut scene = Scene::builder(spec)?.with_load(Proxied::No).start(Box::new(agents().two_nodes()))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let clients = start_clients(&scene.client()?, server::PORT)?;
    for node in [owner, 1 - owner] {
        Baton::command(&scene.lab, &scene.lab.nodes[node], &["reload"])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
    }
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    ensure!(clients.broken() == 0, "a reload broke connections");
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}

#[test]
fn a_drain_is_not_disturbed_and_its_clients_recover_when_the_old_owner_fails() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-drain", 600)?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let draining = start_clients(&scene.client()?, server::PORT)?;
    wait_for_replica(&scene, 1 - old, CONNECTIONS)?;
    divert_to(&scene, 1 - old)?;
    let mut on_new = HttpSession::open(&scene.client()?, at_vips(server::PORT)[0])?;
    thread::sleep(Duration::from_secs(2));
    ensure!(draining.broken() == 0, "the drain was disturbed");
    cut_off(&scene, old)?;
    assert_recovered(&mut scene, &draining)?;
    ensure!(on_new.request()?.by == 1 - old);
    Ok(())
}

#[test]
fn a_draining_node_keeps_its_connections_when_it_takes_the_group_back() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("recovery-back", 600)?;
    let old = scene.wait_until_steady(TIMEOUT)?;
    let draining = start_clients(&scene.client()?, server::PORT)?;
    divert_to(&scene, 1 - old)?;
    let on_new = start_clients(&scene.client()?, server::PORT)?;
    wait_for_replica(&scene, old, CONNECTIONS)?;
    cut_off(&scene, 1 - old)?;
    assert_recovered(&mut scene, &on_new)?;
    thread::sleep(Duration::from_secs(1));
    ensure!(draining.broken() == 0, "connections that were alive have been reset");
    Ok(())
}

/// This also shows that the silent clients of the other tests do not recover by themselves.
#[test]
fn silent_clients_hang_if_the_group_disables_resets() -> Result<()> {
    let _lock = Exclusive::take()?;
    let baton = agents().with_group_settings("reset_connections = false");
    let mut scene = Scene::builder(Spec::standard("recovery-off"))?.with_load(Proxied::No).start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let silent = [Activity::Waiting, Activity::Idle].map(|activity| (at_vips(server::PORT)[0], activity));
    let clients = Clients::start(&scene.client()?, silent)?;
    // Delayed ACKs must have arrived, or the clients would retransmit.
    thread::sleep(Duration::from_millis(500));
    cut_off(&scene, owner)?;
    wait::until(TIMEOUT, &format!("{GROUP} to fail over"), || {
        Ok(scene.wire.answering(at_vips(0)[0].ip(), 60_000_000) == [1 - owner])
    })?;
    thread::sleep(Duration::from_secs(2));
    ensure!(clients.broken() == 0);
    Ok(())
}

#[test]
fn a_reload_enables_resets_for_connections_that_are_already_open() -> Result<()> {
    let _lock = Exclusive::take()?;
    let baton = agents().with_group_settings("reset_connections = false");
    let mut scene = Scene::builder(Spec::standard("recovery-on"))?.with_load(Proxied::No).start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let clients = start_clients(&scene.client()?, server::PORT)?;
    Baton::edit(&scene.lab, |_, text| text.replace("reset_connections = false", ""))?;
    scene.lab.voters().try_for_each(|machine| Baton::command(&scene.lab, machine, &["reload"]).map(drop))?;
    ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    ensure!(clients.broken() == 0, "a reload broke connections");
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}

/// Without `BATON_EARLIER_BIN`, this upgrades from the current binary.
#[test]
fn connections_from_before_an_upgrade_are_reset_and_older_agents_get_no_updates() -> Result<()> {
    let earlier = env::var_os("BATON_EARLIER_BIN").map_or_else(Baton::binary, |path| Ok(path.into()))?;
    let _lock = Exclusive::take()?;
    let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
    let baton = Baton::new(profile).with_initial_binary(earlier);
    let mut scene =
        Scene::builder(Spec::standard("recovery-upgrade"))?.with_load(Proxied::No).start(Box::new(baton))?;
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let clients = start_clients(&scene.client()?, server::PORT)?;
    for node in [owner, 1 - owner] {
        let link = Baton::binary_link(&scene.lab, &scene.lab.nodes[node]);
        fs::remove_file(&link)?;
        symlink(Baton::binary()?, &link)?;
        Baton::command(&scene.lab, &scene.lab.nodes[node], &["reload"])?;
        ensure!(scene.wait_until_steady(TIMEOUT)? == owner);
        thread::sleep(Duration::from_secs(1));
    }
    let logs = scene.system.logs();
    ensure!(!logs.contains("cannot decode") && clients.broken() == 0, "{logs}");
    wait_for_replica(&scene, 1 - owner, CONNECTIONS)?;
    cut_off(&scene, owner)?;
    assert_recovered(&mut scene, &clients)
}
