//! The shipped NAT router example, with a real conntrackd.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    load::{
        server::{self, Server},
        session::HttpSession,
    },
    lock::Exclusive,
    netns::NetNs,
    process::Proc,
    scene::Scene,
    topology::VIP4,
    wait,
};

use super::{TIMEOUT, admin_host, move_to, without_haproxy};

const RULES: &str = include_str!("../../../config/nat-router.rules");
const CONNTRACKD: &str = include_str!("../../../config/nat-router.conf");
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Makes both nodes routers, and returns the host behind them.
fn inside_host(scene: &mut Scene) -> Result<NetNs> {
    let path = scene.lab.dir().path().join("inside.net");
    let inside = NetNs::new(path.clone())?;
    inside.ip("link add name switch type bridge\nlink set switch up\naddress add 198.51.100.50/24 dev switch\n")?;
    inside.ip(&format!("route add default via {GATEWAY}\n"))?;
    for (number, node) in scene.lab.nodes.iter().enumerate() {
        node.ns.ip(&format!(
            "link add name lan type veth peer name port{number} netns {}\nlink set lan up\naddress add 198.51.100.1{number}/24 dev lan\n",
            path.display()
        ))?;
        inside.ip(&format!("link set port{number} master switch up\n"))?;
        // Remapped ports cannot be guessed by a router that lacks the state.
        let rules =
            RULES.replace("\"wan\"", "\"front0\"").replace("snat to 192.0.2.10", "snat to 192.0.2.10 fully-random");
        node.ns.run_with_input("nft", &["-f", "-"], &rules.replace("192.0.2.10", &VIP4.to_string()))?;
        node.ns.sysctl("net/ipv4/ip_forward", "1")?;
        node.ns.sysctl("net/netfilter/nf_conntrack_tcp_be_liberal", "1")?;
    }
    let gateway = format!("[[group.vip]]\naddress = \"{GATEWAY}/24\"\ndevice = \"lan\"\n");
    Baton::edit(&scene.lab, |_, text| text.replace("[\"front0\"]", "[\"front0\", \"lan\"]") + &gateway)?;
    scene.system.stop()?;
    scene.system.start(&scene.lab)?;
    Ok(inside)
}

fn conntrackd(scene: &Scene, number: usize) -> Result<Proc> {
    let (node, peer) = (&scene.lab.nodes[number], &scene.lab.nodes[1 - number]);
    let base = scene.lab.dir().path().join(format!("conntrackd{number}"));
    let text = CONNTRACKD
        .replace("10.0.0.1\n", &format!("{}\n", node.backplane[0]))
        .replace("10.0.0.2\n", &format!("{}\n", peer.backplane[0]))
        .replace("10.0.0.0/24", "10.77.0.0/16")
        .replace("eth2", "bp0")
        .replace("/run/conntrackd", &base.display().to_string())
        .replace("Systemd yes", "Systemd no")
        .replace("Syslog yes", "Syslog no");
    fs::write(&base, text)?;
    let mut command = Command::new("conntrackd");
    command.arg("-C").arg(&base);
    let mut process = Proc::spawn(scene.lab.dir(), &node.ns, &format!("conntrackd-{number}"), command)?;
    wait::until(TIMEOUT, "conntrackd to start", || {
        ensure!(process.is_running(), "{}", process.output());
        Ok(base.with_extension("ctl").exists())
    })?;
    Ok(process)
}

// Support: services, real: conntrackd
// Tested: Switchover of a NAT router.
#[test]
fn a_router_moves_with_conntrackd_and_warns_without() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = without_haproxy("router", 60)?;
    scene.wait_until_steady(TIMEOUT)?;
    let inside = inside_host(&mut scene)?;
    let _server = Server::start(&scene.client()?, 9)?;
    let outside = SocketAddr::from((
        scene.lab.client()?.client_addresses.context("the client has no interface")?.0,
        server::PORT,
    ));
    wait::until(TIMEOUT, "both nodes to be ready", || scene.system.ready(&scene.lab))?;
    let mut first = HttpSession::open(&inside, outside)?;
    let owner = wait::until_some(TIMEOUT, "an owner", || scene.system.owner(&scene.lab))?;
    let (here, there) = (scene.lab.nodes[owner].name.clone(), scene.lab.nodes[1 - owner].name.clone());
    let wait_for_preview = |expected: &str| {
        wait::until(TIMEOUT, expected, || {
            Ok(Baton::command(&scene.lab, admin_host(&scene)?, &["move", "--dry-run", GROUP, &there])?
                .contains(expected))
        })
    };

    wait_for_preview("would break")?;
    for arguments in [&["move", GROUP, &there][..], &["standby", &here], &["ban", GROUP, &here]] {
        let refusal =
            Baton::command(&scene.lab, admin_host(&scene)?, arguments).err().context("the request was accepted")?;
        ensure!(format!("{refusal:#}").contains("no conntrackd"), "{refusal:#}");
    }
    first.request()?;

    let _daemons = [conntrackd(&scene, 0)?, conntrackd(&scene, 1)?];
    wait_for_preview("conntrackd keeps the forwarded connections open")?;
    let mut lines = (0..6).map(|_| HttpSession::open(&inside, outside)).collect::<Result<Vec<_>>>()?;
    for to in [1 - owner, owner] {
        lines.iter_mut().try_for_each(|line| line.request().map(drop))?;
        wait::until(TIMEOUT, "the standby to have the state", || {
            let listed =
                scene.lab.nodes[to].ns.command("conntrack").args(["-L", "-p", "tcp", "--dport", "8080"]).output()?;
            Ok(String::from_utf8_lossy(&listed.stdout).matches("ESTABLISHED").count() >= lines.len())
        })?;
        move_to(&scene, to)?;
        lines.iter_mut().try_for_each(|line| line.request().map(drop))?;
    }
    Ok(())
}
