//! Finds the interface of each VIP, and opens the sockets on it.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
};

use tracing::warn;

use crate::configuration::active::ActiveConfig;
use baton_cluster::{ids::GroupId, reachability::budget::Purpose};
use baton_config::OnConflict;
use baton_netlink::{
    NetlinkError, RequestSocket, address,
    budgets::Port,
    frame::Frame,
    link::{self, Mac},
    listener::{Family, Listener},
    packet::PacketSocket,
};

/// A VIP's configuration on this machine.
#[derive(Clone, Debug)]
pub(super) struct VipLocation {
    pub group: GroupId,
    /// The group's slot in the gate table.
    pub slot: u32,
    /// The interface on the VIP's network.
    pub device: String,
    pub on_conflict: OnConflict,
    pub virtual_mac: Option<Mac>,
}

/// An interface on a network with VIPs.
pub(super) struct ClientInterface {
    /// The name in the configuration, which may be an alternative name.
    pub(super) device: String,
    /// The name in the kernel.
    pub(super) name: String,
    pub(super) index: u32,
    pub(super) mac: Mac,
    port: Port,
    pub(super) sender: PacketSocket,
    pub(super) listeners: Vec<Listener>,
}

impl ClientInterface {
    /// Asks one machine whether it has a VIP. Nothing is sent without an own address or beyond the ARP budget.
    pub(super) fn ask(&self, vip: IpAddr, recipient: Mac) -> Result<(), NetlinkError> {
        let assigned = address::list_in_order(&mut RequestSocket::open()?, self.index)?;
        let mut own = assigned.iter().filter(|address| address.is_machine_address());
        if let Some(frame) = own.find_map(|own| Frame::probe(vip, self.mac, own.ip))
            && (vip.is_ipv6() || self.port.with_budget(|now, budget| budget.spend(now, Purpose::Optional)).is_ok())
        {
            self.sender.send(&[frame.only_to(recipient)]);
        }
        Ok(())
    }
}

/// Returns whether an address on an interface is the VIP. A link-local address is a different
/// address on each interface.
pub(super) fn refers_to_vip(address: IpAddr, device: &str, location: &VipLocation) -> bool {
    !matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) || location.device == device
}

pub(super) fn open_interfaces(locations: &HashMap<IpAddr, VipLocation>) -> Vec<ClientInterface> {
    let devices: BTreeSet<&String> = locations.values().map(|location| &location.device).collect();
    let open = |device: &str| -> Result<ClientInterface, NetlinkError> {
        let found = link::by_name(&mut RequestSocket::open()?, device)?;
        let why = "the interface has no MAC address";
        let mac = found.mac.ok_or_else(|| NetlinkError::NoEthernet { device: device.to_owned(), why })?;
        let has_family =
            |v4: bool| locations.iter().any(|(ip, location)| location.device == device && ip.is_ipv4() == v4);
        let ipv4 = locations.keys().filter_map(|ip| if let IpAddr::V4(ip) = ip { Some(*ip) } else { None });
        let mut listeners = Vec::new();
        if has_family(true)
            && let Some((first, last)) = ipv4.clone().min().zip(ipv4.max())
        {
            listeners.push(Listener::for_arp_from(found.index, first..=last)?);
        }
        if has_family(false) {
            listeners.push(Listener::open(found.index, Family::Advertisements)?);
        }
        Ok(ClientInterface {
            device: device.to_owned(),
            port: Port::of(&found),
            name: found.name,
            index: found.index,
            mac,
            sender: PacketSocket::open(found.index)?,
            listeners,
        })
    };
    let opened = devices.into_iter().filter_map(|device| {
        open(device)
            .map_err(|error| {
                warn!(
                    interface = %device,
                    %error,
                    "cannot watch for VIP conflicts on this interface until the agent is reloaded"
                )
            })
            .ok()
    });
    opened.collect()
}

pub(super) fn locate_vips(ActiveConfig { config, slots, .. }: &ActiveConfig) -> HashMap<IpAddr, VipLocation> {
    let vips = config.shared.groups.values().flat_map(|group| group.vips.iter().map(move |vip| (group, vip)));
    let locations = vips.filter_map(|(group, vip)| {
        let (slot, device) = (slots.of(&group.id)?, vip.interface.get(&config.this.id)?.clone());
        let (on_conflict, virtual_mac) = (group.on_conflict, group.virtual_mac.map(Mac));
        Some((vip.address, VipLocation { group: group.id.clone(), slot, device, on_conflict, virtual_mac }))
    });
    locations.collect()
}
