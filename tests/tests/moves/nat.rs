//! Tests a VIP whose flows are forwarded by DNAT to another network namespace, as with containers.
//! These flows have no socket on the host, and must also survive a move.

use std::{thread, time::Duration};

use anyhow::{Result, ensure};
use baton_ebpf::steering::FLOW_AGE_NS;
use baton_host::clock;
use baton_lab::{
    load::{
        at_vips,
        http::{self, Load},
        record::Kind,
        server::{self, Server},
    },
    lock::Exclusive,
    netns::NetNs,
    scene::Scene,
};

use super::{TIMEOUT, divert_to, idle::assert_idle_connections_survive_move, wait_until_drained, without_haproxy};

/// The VIP port that is translated.
pub const PORT: u16 = 8081;

/// A network namespace behind a veth pair and DNAT rules. Its server identifies itself as the
/// node's index plus 10.
pub struct Container {
    _server: Server,
    _ns: NetNs,
}

pub fn container(scene: &Scene, node: usize) -> Result<Container> {
    let machine = &scene.lab.nodes[node];
    let path = scene.lab.dir().path().join(format!("{}-container.net", machine.name));
    let ns = NetNs::new(path.clone())?;
    machine.ns.ip(&format!(
        "link add name inner0 type veth peer name eth0 netns {}\nlink set inner0 up\naddress add 10.99.0.1/24 dev inner0\n\
         address add fd99::1/64 dev inner0 nodad\n",
        path.display()
    ))?;
    ns.ip(
        "link set eth0 up\naddress add 10.99.0.2/24 dev eth0\naddress add fd99::2/64 dev eth0 nodad\nroute add default via \
         10.99.0.1\nroute add ::/0 via fd99::1\n",
    )?;
    machine.ns.sysctl("net/ipv4/ip_forward", "1")?;
    machine.ns.sysctl("net/ipv6/conf/all/forwarding", "1")?;
    let [four, six] = at_vips(PORT).map(|a| a.ip());
    let rules = format!(
        "table inet container {{\n chain in {{\n  type nat hook prerouting priority dstnat\n  ip daddr {four} tcp dport \
         {PORT} dnat ip to 10.99.0.2:{0}\n  ip6 daddr {six} tcp dport {PORT} dnat ip6 to [fd99::2]:{0}\n }}\n}}\n",
        server::PORT
    );
    machine.ns.run_with_input("nft", &["-f", "-"], &rules)?;
    Ok(Container { _server: Server::start(&ns, 10 + u8::try_from(node)?)?, _ns: ns })
}

#[test]
fn flows_into_containers_survive_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("nat", 3_600)?;
    let containers = [container(&scene, 0)?, container(&scene, 1)?];
    let owner = scene.wait_until_steady(TIMEOUT)?;
    let client = scene.client()?;
    let specs = at_vips(PORT).map(|target| http::Spec::standard(target).scaled(0.1));
    let mut loads = Vec::new();
    let from = clock::now();
    for spec in &specs {
        loads.push(Load::start(&client, spec.clone())?);
    }
    for (load, spec) in loads.iter().zip(&specs) {
        load.ready(spec, TIMEOUT)?;
    }
    divert_to(&scene, 1 - owner)?;
    let moved = clock::now();
    thread::sleep(Duration::from_secs(4));
    for load in loads {
        let later = load.report(moved, clock::now())?;
        ensure!(later.nodes(Kind::New).into_iter().eq([11 - owner]), "new flows reached the wrong node: {later}");
        ensure!(
            later.nodes(Kind::Persistent).into_iter().eq([10 + owner]),
            "old flows reached the wrong node: {later}"
        );
        let report = load.finish(from)?;
        eprintln!("{report}");
        report.ensure_no_loss()?;
    }
    let closed = clock::now();
    wait_until_drained(&scene)?;
    ensure!(clock::now() < closed + FLOW_AGE_NS * 2 / 3, "the drain has waited for packets of closed connections");
    drop(containers);
    Ok(())
}

/// Only the conntrack table shows that these connections exist.
#[test]
fn idle_connections_into_a_container_survive_a_move() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("nat-idle", 60)?;
    let _containers = [container(&scene, 0)?, container(&scene, 1)?];
    assert_idle_connections_survive_move(&mut scene, PORT)
}
