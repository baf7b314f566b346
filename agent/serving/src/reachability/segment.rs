//! Runs a [`Prober`] on a client interface. Every ARP request and neighbor solicitation of the agent is built
//! here. They pass the firewalls that drop pings.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use baton_cluster::{
    reachability::{
        budget::{Admission, Budget, Priority, Purpose},
        prober::{Answers, Packet, Probe, Prober, Request, Subject},
    },
    time::Instant,
};
use baton_config::Config;
use baton_host::timer::sleep;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AssignedAddress, share_network},
    beacon::{BeaconFrame, Payload},
    budgets::Port,
    frame::Frame,
    link::{self, Link},
    link_cache,
    neighbor_table::{self, Neighbor},
    route,
};
use baton_resources::check::ping::ping;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};

use super::sockets::Sockets;

/// The number of frames that are read from a socket at once.
const FRAMES_MAX: usize = 4_096;
/// Reserved addresses that only a default route matches. They are looked up, never contacted.
const BEYOND_GATEWAY: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(240, 0, 0, 1)), IpAddr::V6(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 1))];

/// The network behind one interface.
pub struct Segment {
    socket: RequestSocket,
    link: Link,
    /// The addresses from which this machine can ask.
    own: Vec<AssignedAddress>,
}

impl Segment {
    pub fn open(config: &Config, interface: &str) -> Result<Self, NetlinkError> {
        Self::with_vips(&config.as_written().vip_addresses().collect(), interface)
    }

    pub fn with_vips(vips: &BTreeSet<IpAddr>, interface: &str) -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let link = link::by_name(&mut socket, interface)?;
        // A request from a VIP would claim it, so a closed gate drops it.
        let mut own = address::list_in_order(&mut socket, link.index)?;
        own.retain(|address| !address.unusable && !vips.contains(&address.ip));
        Ok(Self { socket, link, own })
    }

    pub const fn link(&self) -> &Link {
        &self.link
    }

    pub fn port(&self) -> Port {
        Port::of(&self.link)
    }

    pub fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.own.iter().map(|own| own.ip)
    }

    /// Counts a request of a pair's tie-breaker toward the budget, unless that has no room for it.
    pub fn admit(&self, address: IpAddr, subject: Subject, priority: Priority) -> Option<Request> {
        let admit = |now, budget: &mut Budget| budget.admit(now, self.link.index, address, subject, priority);
        if let Admission::Send(request) = with_budget(&self.link, admit) { Some(request) } else { None }
    }

    /// Returns `None` if the interface has no address from which to ask.
    pub fn frame(&self, request: Request) -> Option<Frame> {
        Frame::probe(request.address, self.link.mac?, source(&self.own, request))
    }

    /// Records the answer to a request from [`Self::admit`].
    pub fn on_answer(&self, address: IpAddr) {
        with_budget(&self.link, |_, budget| budget.on_answer(self.link.index, address));
    }

    /// Counts a beacon toward the budget, or returns how long it has to wait.
    pub fn admit_beacon(&self) -> Result<(), Duration> {
        with_budget(&self.link, |now, budget| budget.spend(now, Purpose::Beacon).map_err(|due| due.since(now)))
    }

    pub fn beacon(&self, payload: Payload) -> Option<BeaconFrame> {
        let own = self.own_addresses().find_map(|ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None });
        Some(BeaconFrame { mac: self.link.mac?, address: own.unwrap_or(Ipv4Addr::UNSPECIFIED), payload })
    }

    pub fn gateways(&mut self) -> Vec<IpAddr> {
        BEYOND_GATEWAY.iter().filter_map(|beyond| route::gateway(&mut self.socket, *beyond, self.link.index)).collect()
    }

    /// Whether an address is in one of the interface's subnets, or behind one of its routers.
    pub fn leads_to(&mut self, ip: IpAddr) -> bool {
        self.own.iter().any(|own| share_network(own.ip, ip, own.prefix))
            || route::gateway(&mut self.socket, ip, self.link.index).is_some()
    }

    /// Returns the hosts with which this machine has exchanged packets, the most recent ones first.
    pub fn neighbors(&mut self) -> Vec<Neighbor> {
        let mut neighbors = neighbor_table::list(&mut self.socket).unwrap_or_default();
        neighbors.retain(|neighbor| neighbor.index == self.link.index);
        neighbors
    }

    /// Asks until `is_enough` accepts the answers or the probe is over. Addresses behind a router are pinged
    /// too, and `routed` addresses are only pinged.
    pub async fn ask(
        &mut self,
        mut probe: Probe,
        routed: &[IpAddr],
        is_enough: impl Fn(&Answers) -> bool,
    ) -> Result<Answers, NetlinkError> {
        let Self { socket, link, own } = self;
        // The silence of an address that cannot be asked would prove nothing.
        let has_ipv6 = own.iter().any(|own| own.ip.is_ipv6());
        probe.questions.iter_mut().for_each(|question| question.addresses.retain(|ip| ip.is_ipv4() || has_ipv6));
        if probe.questions.iter().all(|question| question.addresses.is_empty()) {
            return Ok(Answers::default());
        }
        let why = "the interface has no MAC address";
        let mac = link.mac.ok_or_else(|| NetlinkError::NoEthernet { device: link.name.clone(), why })?;
        let own_macs: Vec<_> = link_cache::list(socket)?.iter().filter_map(|link| link.mac).collect();
        let asks_ipv6 = probe.questions.iter().any(|question| question.addresses.iter().any(IpAddr::is_ipv6));
        let sockets = Sockets::take(link.index, asks_ipv6)?;
        let mut prober = Prober::new(link.index, probe);
        let mut pings = FuturesUnordered::new();
        while let Some(step) = with_budget(link, |now, budget| prober.next_step(now, budget, &is_enough)) {
            for request in step.ask {
                let ip = request.address;
                if !routed.contains(&ip) {
                    sockets.sender.send(Frame::probe(ip, mac, source(own, request)).as_slice());
                }
                if routed.contains(&ip) || (prober.accepts_pings() && route::gateway(socket, ip, link.index).is_some())
                {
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
            for listener in &sockets.listeners {
                listener.receive(FRAMES_MAX, |claim| {
                    if !own_macs.contains(&claim.mac) {
                        let packet =
                            if claim.solicited { Packet::NeighborReply(claim.mac.0) } else { Packet::Unsolicited };
                        prober.observe(claim.address, packet);
                    }
                });
            }
        }
        sockets.put_back();
        Ok(prober.answers().clone())
    }
}

fn with_budget<T>(link: &Link, action: impl FnOnce(Instant, &mut Budget) -> T) -> T {
    Port::of(link).with_budget(action)
}

/// Returns the address from which to ask, chosen as the kernel would.
///
/// A request from 0.0.0.0 is the last resort. Port filters drop it, and a machine that is checking its address
/// for conflicts takes it for a rival claim (RFC 5227, 2.1.1). A VIP's owner makes no such check, and a host in
/// another subnet may answer nothing else.
fn source(own: &[AssignedAddress], request: Request) -> IpAddr {
    let target = request.address;
    let anonymous = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let mut family = own.iter().filter(|own| own.ip.is_ipv4() == target.is_ipv4());
    if target.is_ipv6() {
        let is_link_local = |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        return family.map(|own| own.ip).max_by_key(is_link_local).unwrap_or(anonymous);
    }
    let in_subnet = family.clone().find(|own| share_network(own.ip, target, own.prefix));
    if request.may_ignore_own_address && (in_subnet.is_none() || request.subject == Subject::Vip) {
        return anonymous;
    }
    in_subnet.or(family.next()).map_or(anonymous, |own| own.ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_machine_in_the_subnet_is_never_asked_without_a_source_address() {
        let own = ["10.0.0.1", "192.0.2.1"].map(|ip| AssignedAddress {
            index: 2,
            ip: ip.parse().unwrap(),
            prefix: 24,
            unusable: false,
            deprecated: false,
        });
        for (address, subject, may_ignore_own_address, expected) in [
            ("192.0.2.254", Subject::Target, true, "192.0.2.1"),
            ("192.0.2.2", Subject::Neighbor, true, "192.0.2.1"),
            ("192.0.2.100", Subject::Vip, false, "192.0.2.1"),
            ("192.0.2.100", Subject::Vip, true, "0.0.0.0"),
            ("203.0.113.1", Subject::Target, false, "10.0.0.1"),
            ("203.0.113.1", Subject::Target, true, "0.0.0.0"),
        ] {
            let request = Request { address: address.parse().unwrap(), subject, may_ignore_own_address };
            assert_eq!(source(&own, request).to_string(), expected, "{request:?}");
        }
    }
}
