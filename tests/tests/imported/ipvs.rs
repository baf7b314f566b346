//! Runs an imported `virtual_server` with real IPVS in guests, using direct routing and NAT.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_lab::{
    baton::{Baton, GROUP},
    lock::Exclusive,
    scene::Scene,
    topology::{Lab, Spec, VIP4},
    vm::{
        cluster::{self, Cluster},
        image::Image,
        kernel::Kernel,
    },
    wait,
};

const TIMEOUT: Duration = Duration::from_secs(180);
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The ports of the virtual servers with direct routing and with NAT.
const PORTS: [u16; 2] = [80, 81];
const CONFIGURATION: &str = "\
vrrp_instance web {
    interface front0
    virtual_router_id 51
    virtual_ipaddress {
        192.0.2.100/24
    }
}
virtual_server 192.0.2.100 80 {
    lb_algo rr
    lb_kind DR
    protocol TCP
    real_server 192.0.2.151 80 {
        weight 1
    }
}
virtual_server 192.0.2.100 81 {
    lb_algo rr
    lb_kind NAT
    protocol TCP
    real_server 192.0.2.152 81 {
        weight 1
    }
}
";
const SETUP: &str = "mkdir -p /run; cd /proc/sys/net/ipv4; echo 1 >ip_forward; \
    for f in conf/*/send_redirects; do echo 0 >$f; done";

/// Starts an echo server on each real server.
fn start_real_servers(lab: &Lab) -> Result<()> {
    let (direct, nat) = (&lab.backends[0].ns, &lab.backends[1].ns);
    direct.sysctl("net/ipv4/conf/all/arp_ignore", "1")?;
    direct.sysctl("net/ipv4/conf/all/arp_announce", "2")?;
    direct.ip(&format!("address add {VIP4}/32 dev lo\n"))?;
    let (client, _) = lab.client()?.client_addresses.context("the client has no address")?;
    nat.ip(&format!("route add {client}/32 via {VIP4}\n"))?;
    for (ns, port) in [direct, nat].into_iter().zip(PORTS) {
        let listener = ns.run(move || TcpListener::bind(("0.0.0.0", port)))??;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || io::copy(&mut &stream, &mut &stream));
            }
        });
    }
    Ok(())
}

fn echo(mut stream: &TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

/// Waits until each virtual server accepts a new connection, and returns the connections.
fn connect(scene: &mut Scene) -> Result<Vec<TcpStream>> {
    let client = scene.client()?;
    let connect = |port| {
        let address = SocketAddr::from((VIP4, port));
        wait::until_some(TIMEOUT, &format!("a reply from {address}"), || {
            let stream = client.run(move || TcpStream::connect_timeout(&address, REPLY_TIMEOUT))?;
            Ok(stream.ok().filter(|stream| echo(stream).is_ok()))
        })
    };
    PORTS.into_iter().map(connect).collect::<Result<_>>().with_context(|| scene.system.logs())
}

// Support: networks, real: IPVS, run by keepalived
// Tested: Direct routing and NAT through a switchover and a failover, in QEMU.
// Not tested: IPv6, tunneling.
#[test]
fn virtual_servers_accept_connections_after_a_switchover_and_a_failover() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec { guests: true, backends: 2, ..Spec::standard("ipvs") })?;
    let lab = &builder.lab;
    let dir = lab.dir().path();
    lab.nodes.iter().try_for_each(|node| fs::write(dir.join(format!("{}.conf", node.name)), CONFIGURATION))?;
    let imported = super::import(lab, dir)?;
    let resource = &imported[imported.find("[[group.resource]]").context("the import has no resource")?..];
    start_real_servers(lab)?;

    let kernel = Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), "6.1")?;
    let mut image = Image::new(&kernel, Path::new(env!("CARGO_BIN_EXE_baton-guest")))?;
    image.modules(&["ip_vs", "ip_vs_rr"]).binary("/usr/sbin/keepalived", Path::new("/usr/sbin/keepalived"))?;
    image.file("/etc/keepalived/keepalived.conf", &dir.join("lb1.conf"), 0o644);
    let baton = Baton::new(cluster::profile()).with_resources(resource);
    let mut scene = builder.without_probe().start(Box::new(Cluster::new(baton, image)?.with_setup_script(SETUP)))?;
    let first = scene.wait_until_steady(TIMEOUT)?;
    let open = connect(&mut scene)?;

    let second = 1 - first;
    let guests = scene.system.guests().context("the nodes are not guests")?;
    guests.command(&scene.lab, first, &["move", GROUP, &scene.lab.nodes[second].name])?;
    connect(&mut scene)?;
    for (stream, port) in open.iter().zip(PORTS) {
        println!("the connection to port {port} from before the switchover: {:?}", echo(stream));
    }

    scene.wait_until_steady(TIMEOUT)?;
    scene.system.kill(second)?;
    connect(&mut scene).map(drop)
}
