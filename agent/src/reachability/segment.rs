//! Asks which addresses answer on a client interface. ARP and neighbor discovery pass the firewalls
//! that drop pings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use baton_netlink::{
    NetlinkError, RequestSocket, address,
    frame::Frame,
    link::{self, Link},
    listener::{Family, Listener},
    packet::PacketSocket,
    route,
};
use baton_resources::check::ping::ping;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::{task::spawn_blocking, time::sleep};

/// The number of requests for each address. A single one may be lost.
pub const ROUNDS: u32 = 3;
/// The number of frames that are read from a socket at once.
const FRAMES_MAX: usize = 4_096;
/// Reserved addresses that only a default route matches. They are looked up, never contacted.
const BEYOND_GATEWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1))];

/// Whether each address has answered. Addresses that could not be asked are missing.
pub type Answers = BTreeMap<IpAddr, bool>;

/// Returns whether any of the addresses has answered, or `None` if none was asked.
pub fn any_answered<'a>(answers: &Answers, addresses: impl IntoIterator<Item = &'a IpAddr>) -> Option<bool> {
    addresses.into_iter().filter_map(|address| answers.get(address).copied()).max()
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

    /// Asks for up to [`ROUNDS`] rounds, until `is_enough` accepts the answers. Addresses behind a
    /// router are pinged too, and `routed` ones are only pinged.
    pub async fn ask(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
        routed: &[IpAddr],
        round: Duration,
        is_enough: impl Fn(&Answers) -> bool,
    ) -> Result<Answers, NetlinkError> {
        let Self { socket, link } = self;
        let why = "the interface has no MAC address";
        let mac = link.mac.ok_or_else(|| NetlinkError::NoEthernet { device: link.name.clone(), why })?;
        let own = address::list(socket, link.index)?.into_iter().filter(|own| !own.unusable);
        let own = own.filter_map(|own| if let IpAddr::V6(ip) = own.ip { Some(ip) } else { None });
        let source = own.max_by_key(Ipv6Addr::is_unicast_link_local);
        let mut answers: Answers =
            addresses.iter().filter(|ip| ip.is_ipv4() || source.is_some()).map(|ip| (*ip, false)).collect();
        let own_macs: Vec<_> = link::list(socket)?.into_iter().filter_map(|link| link.mac).collect();
        let sender = PacketSocket::open(link.index)?;
        let listeners = [Listener::open(link.index, Family::Arp)?, Listener::open(link.index, Family::Advertisements)?];
        let mut pings = FuturesUnordered::new();
        'rounds: for _ in 0..ROUNDS {
            for ip in answers.iter().filter(|(_, answered)| !**answered).map(|(ip, _)| *ip) {
                if !routed.contains(&ip) {
                    sender.send(&[Frame::probe(ip, mac, source.unwrap_or(Ipv6Addr::UNSPECIFIED))]);
                }
                if routed.contains(&ip) || route::gateway(socket, ip, link.index).is_some() {
                    pings.push(ping(ip, Some(&link.name)).map(move |reply| reply.ok().map(|()| ip)));
                }
            }
            // Most replies arrive immediately.
            for pause in [round / 8, round - round / 8] {
                let (mut replies, mut pause) = (Vec::new(), std::pin::pin!(sleep(pause)));
                loop {
                    tokio::select! {
                        biased;
                        Some(reply) = pings.next() => replies.extend(reply),
                        () = &mut pause => break,
                    }
                }
                for listener in &listeners {
                    // An announcement does not prove that this machine's packets arrive.
                    listener.receive(FRAMES_MAX, |claim| {
                        replies.extend((claim.solicited && !own_macs.contains(&claim.mac)).then_some(claim.address))
                    });
                }
                answers.iter_mut().for_each(|(ip, answered)| *answered |= replies.contains(ip));
                if is_enough(&answers) {
                    break 'rounds;
                }
            }
        }
        // Closing a packet socket blocks for tens of milliseconds.
        spawn_blocking(move || drop((sender, listeners)));
        Ok(answers)
    }
}
