//! The gate covers interfaces without an Ethernet header, and interfaces that appear later.

use std::{
    fs::File,
    io::{Read as _, Write as _},
    net::{IpAddr, TcpListener},
    os::fd::AsRawFd as _,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    ensure_safe,
    lock::Exclusive,
    scene::Scene,
    topology::{Machine, Spec, VIP4, VIP6},
    wait,
};
use etherparse::{PacketBuilder, SlicedPacket, TransportSlice};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{TIMEOUT, default_agents};

const PORT: u16 = 7012;

/// A tun interface on a node, with this test as the VPN client at its other end.
struct Tunnel {
    device: File,
    network: u8,
    source_port: u16,
}

impl Tunnel {
    fn create(node: &Machine, network: u8) -> Result<Self> {
        let device = node.ns.run(move || {
            let device = File::options().read(true).write(true).open("/dev/net/tun")?;
            // `struct ifreq`: the name, then the flags.
            let mut request = [0u8; 40];
            request[..4].copy_from_slice(format!("tun{network}").as_bytes());
            request[16..18].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
            // SAFETY: the descriptor is open, and the buffer is as large as the structure.
            ensure!(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } == 0);
            Ok(device)
        })??;
        // Network managers often rename an interface right after it appears.
        node.ns.ip(&format!(
            "link set tun{network} name vpn{network}\naddress add 10.99.{network}.1/24 dev vpn{network}\n\
             address add fd00:{network}::1/64 dev vpn{network} nodad\nlink set vpn{network} up"
        ))?;
        Ok(Self { device, network, source_port: 40_000 })
    }

    /// Whether a SYN to the VIP gets a SYN-ACK.
    fn accepts(&mut self, vip: IpAddr) -> Result<bool> {
        self.source_port += 1;
        let ip = match vip {
            IpAddr::V4(vip) => PacketBuilder::ipv4([10, 99, self.network, 2], vip.octets(), 64),
            IpAddr::V6(vip) => PacketBuilder::ipv6(
                std::net::Ipv6Addr::new(0xfd00, self.network.into(), 0, 0, 0, 0, 0, 2).octets(),
                vip.octets(),
                64,
            ),
        };
        let mut packet = Vec::new();
        ip.tcp(self.source_port, PORT, 1, 1024).syn().write(&mut packet, &[])?;
        self.device.write_all(&packet)?;
        let deadline = Instant::now() + Duration::from_millis(300);
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            if poll(&mut [PollFd::new(&self.device, PollFlags::IN)], Some(&Timespec::try_from(left)?))? == 0 {
                break;
            }
            let mut reply = [0; 2_000];
            let length = self.device.read(&mut reply)?;
            if let Ok(SlicedPacket { transport: Some(TransportSlice::Tcp(tcp)), .. }) =
                SlicedPacket::from_ip(&reply[..length])
                && tcp.syn()
                && tcp.destination_port() == self.source_port
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Waits until the gate's programs are attached to an interface.
fn wait_for_gate(scene: &Scene, node: &Machine, interface: &'static str) -> Result<()> {
    let index = node
        .ns
        .run(move || baton_netlink::link::by_name(&mut baton_netlink::RequestSocket::open()?, interface))??
        .index;
    let pins =
        Baton::bpffs(&scene.lab, node).join(format!("baton/lab-{}/v{}", node.name, baton_ebpf::layout::LAYOUT_VERSION));
    wait::until(TIMEOUT, "the gate on the new interface", || {
        Ok(pins.join(format!("link_tunnel_ingress_{index}")).exists())
    })
}

#[test]
fn a_former_owner_accepts_no_connection_through_a_tunnel() -> Result<()> {
    let _lock = Exclusive::take()?;
    let builder = Scene::builder(Spec::standard("tunnels"))?;
    let node = builder.lab.nodes[0].clone();
    let _server = node.ns.run(|| TcpListener::bind(("::", PORT)))??;
    let early = Tunnel::create(&node, 1)?;
    let mut scene = builder.start(Box::new(default_agents().with_drain_timeout(30)))?;
    if scene.wait_until_steady(TIMEOUT)? != 0 {
        Baton::move_group(&scene.lab, &node, GROUP, &node.name, &["--no-drain"])?;
    }
    let mut tunnels = [early, Tunnel::create(&node, 2)?];
    wait_for_gate(&scene, &node, "vpn2")?;
    let mut accepted = || -> Result<Vec<bool>> {
        let each = tunnels.iter_mut().flat_map(|tunnel| [tunnel.accepts(VIP4.into()), tunnel.accepts(VIP6.into())]);
        each.collect()
    };
    wait::until(TIMEOUT, "the owner to serve its tunnels", || Ok(accepted()? == [true; 4]))?;

    // The probe's flow keeps the drain open, and the VIP stays on the old owner's loopback
    // interface.
    Baton::move_group(&scene.lab, &node, GROUP, &scene.lab.nodes[1].name, &["--no-drain"])?;
    let seen = accepted()?;
    ensure_safe!(seen == [false; 4], "a draining node accepted new connections: {seen:?}");
    Baton::move_group(&scene.lab, &node, GROUP, &node.name, &["--no-drain"])?;
    wait::until(TIMEOUT, "the owner to serve its tunnels again", || Ok(accepted()? == [true; 4]))?;

    // The probe's flow still drains on the other node, so its answers do not show that the failover
    // has happened.
    scene.system.kill(0)?;
    let other = &scene.lab.nodes[1];
    wait::until(TIMEOUT, "the other node to own the group", || {
        Ok(Baton::status(&scene.lab, other)?.is_some_and(|status| status["groups"][0]["owner"] == *other.name))
    })?;
    let seen = accepted()?;
    ensure_safe!(seen == [false; 4], "a node without a lease accepted connections: {seen:?}");
    Ok(())
}
