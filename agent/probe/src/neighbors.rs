//! Asks the local network which machines have an address.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use baton_netlink::{
    RequestSocket, address,
    budgets::Port,
    frame::Frame,
    link,
    listener::{Family, Listener},
    packet::PacketSocket,
    route,
};
use baton_types::arp_budget::Purpose;

/// How long one request waits for answers.
const ROUND: Duration = Duration::from_millis(200);
const FRAMES_MAX: usize = 1_024;

/// ARP requests or neighbor solicitations for one address.
pub struct NeighborProbe {
    address: IpAddr,
    interface: u32,
    port: Port,
    request: Frame,
    sender: PacketSocket,
    listener: Listener,
    netlink: RequestSocket,
}

impl NeighborProbe {
    /// Returns `None` if the address is behind a router or on this machine, or without `CAP_NET_RAW`.
    pub fn open(address: IpAddr) -> Option<Self> {
        let mut netlink = RequestSocket::open().ok()?;
        let interface = route::next_hop(&mut netlink, address, None).filter(|hop| hop.gateway.is_none())?.index;
        let link = link::by_index(&mut netlink, interface).ok()?;
        let own = address::list_in_order(&mut netlink, interface).ok()?;
        let source =
            own.iter().find(|own| own.is_machine_address() && address::share_network(own.ip, address, own.prefix))?;
        let family = if address.is_ipv4() { Family::Arp } else { Family::Advertisements };
        Some(Self {
            address,
            interface,
            port: Port::of(&link),
            request: Frame::probe(address, link.mac?, source.ip)?,
            sender: PacketSocket::open(interface).ok()?,
            listener: Listener::open(interface, family).ok()?,
            netlink,
        })
    }

    /// Sends one request, and returns the number of machines that have the address, including this one.
    pub async fn count_holders(&mut self) -> usize {
        while self.address.is_ipv4()
            && let Err(wait) =
                self.port.with_budget(|now, budget| budget.spend(now, Purpose::Optional).map_err(|due| due.since(now)))
        {
            tokio::time::sleep(wait).await;
        }
        self.listener.receive(FRAMES_MAX, drop);
        let assigned = address::find(&mut self.netlink, self.interface, &[self.address].into());
        let is_local = assigned.is_ok_and(|found| !found.is_empty());
        // A request that cannot be sent gets no answer, as a client's would.
        self.sender.send_bytes(self.request.as_bytes()).ok();
        tokio::time::sleep(ROUND).await;
        let mut macs = BTreeSet::new();
        self.listener.receive(FRAMES_MAX, |claim| {
            if claim.solicited && claim.address == self.address {
                macs.insert(claim.mac.0);
            }
        });
        macs.len() + usize::from(is_local)
    }
}
