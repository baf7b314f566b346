//! Runs a [`Prober`] on a client interface. ARP and neighbor discovery pass the firewalls that drop
//! pings.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use baton_cluster::reachability::prober::{Answers, Pace, Packet, Prober};
use baton_netlink::{
    NetlinkError, RequestSocket, address,
    claim::Claim,
    frame::Frame,
    link::{self, Link},
    listener::{Family, Listener},
    packet::PacketSocket,
    route,
};
use baton_resources::check::ping::ping;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{task::spawn_blocking, time::sleep};

/// The number of frames that are read from a socket at once.
const FRAMES_MAX: usize = 4_096;
/// Reserved addresses that only a default route matches. They are looked up, never contacted.
const BEYOND_GATEWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1))];

/// Returns the source address for neighbor solicitations on an interface, preferably the link-local one.
pub(super) fn ipv6_source(
    socket: &mut RequestSocket,
    index: u32,
    is_allowed: impl Fn(&IpAddr) -> bool,
) -> Result<Option<Ipv6Addr>, NetlinkError> {
    let usable = address::list(socket, index)?.into_iter().filter(|own| !own.unusable && is_allowed(&own.ip));
    let ipv6 = usable.filter_map(|own| if let IpAddr::V6(ip) = own.ip { Some(ip) } else { None });
    Ok(ipv6.max_by_key(Ipv6Addr::is_unicast_link_local))
}

/// Passes a received ARP packet or neighbor advertisement to a prober.
pub(super) fn observe_claim(prober: &mut Prober, claim: Claim) {
    let packet = if claim.solicited { Packet::NeighborReply(claim.mac.0) } else { Packet::Unsolicited };
    prober.observe(claim.address, packet);
}

/// The network behind one interface.
pub struct Segment {
    socket: RequestSocket,
    link: Link,
}

impl Segment {
    pub fn open(interface: &str) -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        Ok(Self { link: link::by_name(&mut socket, interface)?, socket })
    }

    pub fn gateways(&mut self) -> Vec<IpAddr> {
        BEYOND_GATEWAY.iter().filter_map(|beyond| route::gateway(&mut self.socket, *beyond, self.link.index)).collect()
    }

    /// Returns the IPv4 hosts with which this machine has recently exchanged packets.
    pub fn neighbors(&self) -> Vec<IpAddr> {
        let table = fs::read_to_string("/proc/thread-self/net/arp").unwrap_or_default();
        let complete = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [address, _, "0x2", .., interface] if interface == self.link.name => address.parse().ok(),
            _ => None,
        };
        table.lines().filter_map(complete).collect()
    }

    /// Asks until `is_enough` accepts the answers or the last round is over. Addresses behind a
    /// router are pinged too, and `routed` ones are only pinged.
    pub async fn ask(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
        routed: &[IpAddr],
        pace: Pace,
        is_enough: impl Fn(&Answers) -> bool,
    ) -> Result<Answers, NetlinkError> {
        let Self { socket, link } = self;
        let why = "the interface has no MAC address";
        let mac = link.mac.ok_or_else(|| NetlinkError::NoEthernet { device: link.name.clone(), why })?;
        let source = ipv6_source(socket, link.index, |_| true)?;
        let mut prober = Prober::new(addresses.iter().copied().filter(|ip| ip.is_ipv4() || source.is_some()), pace);
        let own_macs: Vec<_> = link::list(socket)?.into_iter().filter_map(|link| link.mac).collect();
        let sender = PacketSocket::open(link.index)?;
        let listeners = [Listener::open(link.index, Family::Arp)?, Listener::open(link.index, Family::Advertisements)?];
        let mut pings = FuturesUnordered::new();
        while let Some(step) = prober.next_step(&is_enough) {
            for ip in step.ask {
                if !routed.contains(&ip) {
                    sender.send(&[Frame::probe(ip, mac, source.unwrap_or(Ipv6Addr::UNSPECIFIED))]);
                }
                if routed.contains(&ip) || route::gateway(socket, ip, link.index).is_some() {
                    pings.push(ping(ip, Some(&link.name)).map(move |reply| (ip, reply)));
                }
            }
            let mut pause = std::pin::pin!(sleep(step.wait));
            loop {
                tokio::select! {
                    biased;
                    Some((ip, reply)) = pings.next() => {
                        if reply.is_ok() {
                            prober.observe(ip, Packet::EchoReply);
                        }
                    }
                    () = &mut pause => break,
                }
            }
            for listener in &listeners {
                listener.receive(FRAMES_MAX, |claim| {
                    if !own_macs.contains(&claim.mac) {
                        observe_claim(&mut prober, claim);
                    }
                });
            }
        }
        // Closing a packet socket blocks for tens of milliseconds.
        spawn_blocking(move || drop((sender, listeners)));
        Ok(prober.answers().clone())
    }
}
