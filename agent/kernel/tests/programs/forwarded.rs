//! Tests on real interfaces that a standby forwards another machine's VIP traffic as a bridge and
//! as a router, but drops similar packets that it originates. Requires nftables.

use std::{
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    process::Command,
};

use crate::support::{
    config,
    echo::{self, Datagrams, Stream},
    namespace::{BpfMount, Namespace, wait_until},
    vip,
};
use baton_kernel::{self as kernel, Interface, Kernel, KernelConfig};

const SLOT: u32 = 3;
const VIP: Ipv4Addr = Ipv4Addr::new(10, 66, 0, 100);

/// A standby that bridges between the VIP's owner and a guest, and routes to a client in another
/// network.
struct Lab {
    owner: Namespace,
    standby: Namespace,
    guest: Namespace,
    client: Namespace,
    kernel: Kernel,
    _mount: BpfMount,
}

impl Lab {
    fn new() -> Self {
        let [owner, standby, guest, client] = std::array::from_fn(|_| Namespace::new());
        standby.ip("link add front type bridge");
        standby.ip("link set front up");
        for (port, machine) in [("uplink", &owner), ("tap", &guest)] {
            standby.connect(port, machine, "eth0");
            standby.ip(&format!("link set {port} master front"));
        }
        standby.connect("routed", &client, "eth0");
        standby.ip("addr add 10.66.0.2/24 dev front");
        standby.ip("addr add 10.67.0.1/24 dev routed");
        standby.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")).expect("enable forwarding");
        owner.ip(&format!("addr add {VIP}/24 dev eth0"));
        owner.ip("route add 10.67.0.0/24 via 10.66.0.2");
        guest.ip("addr add 10.66.0.3/24 dev eth0");
        client.ip("addr add 10.67.0.3/24 dev eth0");
        client.ip("route add default via 10.67.0.1");
        owner.run(|| echo::start(SocketAddr::from((VIP, 80)), b'o'));

        let mount = BpfMount::new();
        let device = |name: &str| Interface { ifindex: standby.ifindex(name), name: name.into() };
        let config = KernelConfig {
            client_interfaces: vec![device("front")],
            others: ["uplink", "tap", "routed"].map(device).to_vec(),
            vips: vec![vip(VIP, SLOT)],
            bpffs: mount.path().to_owned(),
            ..config()
        };
        let kernel = standby.run(move || kernel::attach(&config)).expect("the gate attaches");
        Self { owner, standby, guest, client, kernel, _mount: mount }
    }

    fn dropped(&self) -> u64 {
        let counters = self.kernel.tables().gates().counters(SLOT).expect("a row");
        counters.dropped_egress + counters.dropped_other
    }
}

#[test]
fn another_machines_packets_pass_a_bridge_and_a_router_without_the_vip() {
    let lab = Lab::new();
    for machine in [&lab.guest, &lab.client] {
        machine.run(|| {
            let vip = SocketAddr::from((VIP, 80));
            assert_eq!(Datagrams::open(vip).request(100), 'o');
            assert_eq!(Stream::open(vip).request(10_000, 100_000), 'o');
        });
    }
    assert_eq!(lab.dropped(), 0);
    lab.kernel.unpin_all().expect("unpin all");
}

#[test]
fn local_and_translated_packets_from_the_vip_are_dropped() {
    let lab = Lab::new();
    // Locally generated packets are dropped.
    lab.standby.ip(&format!("addr add {VIP}/32 dev lo"));
    let own = lab.standby.run(|| UdpSocket::bind((VIP, 9)).expect("bound"));
    let receiver = lab.client.run(|| UdpSocket::bind("10.67.0.3:99").expect("bound"));
    receiver.set_nonblocking(true).expect("non-blocking");
    let before = lab.dropped();
    wait_until("local packets are dropped", || {
        own.send_to(b"own", "10.67.0.3:99").ok();
        lab.dropped() > before
    });
    lab.standby.ip(&format!("addr del {VIP}/32 dev lo"));
    // Packets that get the VIP as their source through local NAT, like a container's replies, are
    // dropped too.
    lab.standby.run(|| {
        let rules = format!(
            "add table ip t; add chain ip t post {{ type nat hook postrouting priority 100; }}; \
             add rule ip t post ip saddr 10.66.0.3 snat to {VIP}"
        );
        assert!(Command::new("nft").arg(rules).status().expect("nftables is installed").success());
    });
    lab.guest.ip("route add 10.67.0.0/24 via 10.66.0.2");
    let guest = lab.guest.run(|| UdpSocket::bind("10.66.0.3:0").expect("bound"));
    let before = lab.dropped();
    wait_until("translated packets are dropped", || {
        guest.send_to(b"translated", "10.67.0.3:99").ok();
        lab.dropped() > before
    });
    assert!(receiver.recv_from(&mut [0; 16]).is_err(), "a dropped packet arrived");
    drop(lab.owner);
    lab.kernel.unpin_all().expect("unpin all");
}
