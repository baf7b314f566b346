//! Looks up network interfaces and their state.

use std::fmt;

use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};

use super::{error::NetlinkError, socket::RequestSocket, wire};

pub(super) const RTM_NEWLINK: u16 = 16;
pub(super) const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
/// struct ifinfomsg (linux/rtnetlink.h) is this long.
const HEADER_LEN: usize = 16;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_QDISC: u16 = 6;
const IFLA_MASTER: u16 = 10;
const IFLA_LINKINFO: u16 = 18;
const IFLA_IFALIAS: u16 = 20;
const IFLA_LINK_NETNSID: u16 = 37;
const IFLA_PROP_LIST: u16 = 52;
const IFLA_ALT_IFNAME: u16 = 53;
/// IFLA_INFO_KIND and IFLA_INFO_SLAVE_KIND, in the one above (linux/if_link.h).
const INFO_KIND: u16 = 1;
const INFO_PORT_KIND: u16 = 4;
/// ARPHRD_ETHER (linux/if_arp.h).
const ETHERNET: u16 = 1;
/// AF_BRIDGE: such messages are about a bridge's port, not about the link.
const AF_BRIDGE: u8 = 7;

/// A MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// An interface as reported by the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The ifindex. An interface that is re-created gets a new one.
    pub index: u32,
    pub name: String,
    /// The alternative names (`ip link property`), which are accepted wherever a name is.
    pub altnames: Vec<String>,
    /// The MAC address, or `None` if the interface is not Ethernet, such as loopback or a tunnel.
    pub mac: Option<Mac>,
    pub mtu: u32,
    /// Whether the interface is administratively up (IFF_UP).
    pub up: bool,
    /// Whether the interface has a carrier (IFF_LOWER_UP).
    pub carrier: bool,
    /// Whether the interface is operational (IFF_RUNNING): up, with a carrier, and not dormant (RFC
    /// 2863).
    pub running: bool,
    /// The ifindex of the bond or bridge that the interface belongs to.
    pub controller: Option<u32>,
    /// Whether the controller takes all incoming traffic, as a bridge, bond or team does. A VRF
    /// does not.
    pub port: bool,
    /// Whether the interface is a bridge.
    pub bridge: bool,
    /// The text set by `ip link set INTERFACE alias TEXT`.
    pub alias: String,
    /// The ID of the network namespace of the veth peer, if that is another namespace.
    pub peer_netns_id: Option<u32>,
}

impl Link {
    /// Returns whether `name` is the interface's name or one of its alternative names.
    pub fn has_name(&self, name: &str) -> bool {
        self.name == name || self.altnames.iter().any(|other| other == name)
    }

    /// Returns whether the interface can carry traffic.
    pub fn ready(&self) -> bool {
        self.up && self.carrier && self.running
    }

    /// Describes why the interface cannot carry traffic, or returns `None` if it can.
    pub fn problem(&self) -> Option<&'static str> {
        if !self.up {
            Some("the interface is administratively down (ip link set INTERFACE up)")
        } else if !self.carrier {
            Some("the interface has no carrier; check the cable, switch port or peer")
        } else if !self.running {
            Some(
                "the interface is not operational; its lower interface is down, or it is waiting for \
                     authentication",
            )
        } else {
            None
        }
    }
}

/// Read an RTM_NEWLINK or RTM_DELLINK payload.
pub fn parse(payload: &[u8]) -> Option<Link> {
    if *payload.first()? == AF_BRIDGE {
        return None;
    }
    let ethernet = wire::u16_at(payload, 2)? == ETHERNET;
    let flags = LinkFlags::from_bits_retain(wire::u32_at(payload, 8)?);
    let mut link = Link {
        index: wire::u32_at(payload, 4)?,
        up: flags.contains(LinkFlags::Up),
        carrier: flags.contains(LinkFlags::LowerUp),
        running: flags.contains(LinkFlags::Running),
        ..Link::default()
    };
    for (kind, value) in wire::attributes(payload, HEADER_LEN) {
        match kind {
            IFLA_IFNAME => link.name = wire::text(value),
            IFLA_PROP_LIST => {
                let names = wire::attributes(value, 0).filter(|(kind, _)| *kind == IFLA_ALT_IFNAME);
                link.altnames = names.map(|(_, value)| wire::text(value)).collect();
            }
            IFLA_ADDRESS if ethernet => link.mac = <[u8; 6]>::try_from(value).ok().map(Mac),
            IFLA_MTU => link.mtu = wire::u32_at(value, 0).unwrap_or(0),
            IFLA_MASTER => link.controller = wire::u32_at(value, 0),
            IFLA_IFALIAS => link.alias = wire::text(value),
            IFLA_LINK_NETNSID => link.peer_netns_id = wire::u32_at(value, 0),
            IFLA_LINKINFO => {
                for (kind, value) in wire::attributes(value, 0) {
                    match kind {
                        INFO_KIND => link.bridge = wire::text(value) == "bridge",
                        INFO_PORT_KIND => link.port = wire::text(value) != "vrf",
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    (!link.name.is_empty()).then_some(link)
}

/// All devices.
///
/// # Errors
/// As [`RequestSocket::dump`].
pub fn list(socket: &mut RequestSocket) -> Result<Vec<Link>, NetlinkError> {
    let kept = socket.dump(RTM_GETLINK, &LinkMessage::default())?;
    Ok(kept.iter().filter(|(kind, _)| *kind == RTM_NEWLINK).filter_map(|(_, payload)| parse(payload)).collect())
}

/// The device of a name.
///
/// # Errors
/// [`NetlinkError::Refused`] with ENODEV when there is none.
pub fn by_name(socket: &mut RequestSocket, name: &str) -> Result<Link, NetlinkError> {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    one(socket, &message, format!("interface {name}"))
}

/// The queueing discipline that packets wait in before they leave by a device: "pfifo_fast", "mq"
/// for one a hardware queue.
///
/// # Errors
/// [`NetlinkError::Refused`] with ENODEV when there is no such device.
pub fn qdisc(socket: &mut RequestSocket, name: &str) -> Result<Option<String>, NetlinkError> {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    let (_, payload) = socket.get(RTM_GETLINK, &message, &format!("interface {name}"))?;
    let found = wire::attributes(&payload, HEADER_LEN).find(|(kind, _)| *kind == IFLA_QDISC);
    Ok(found.map(|(_, value)| wire::text(value)))
}

/// The device of an ifindex.
///
/// # Errors
/// [`NetlinkError::Refused`] with ENODEV when there is none.
pub fn by_index(socket: &mut RequestSocket, index: u32) -> Result<Link, NetlinkError> {
    let mut message = LinkMessage::default();
    message.header.index = index;
    one(socket, &message, format!("interface with index {index}"))
}

/// The devices of an Ethernet address: several may share one (a bond and its members, VLANs).
///
/// # Errors
/// As [`RequestSocket::dump`].
pub fn by_mac(socket: &mut RequestSocket, mac: Mac) -> Result<Vec<Link>, NetlinkError> {
    Ok(list(socket)?.into_iter().filter(|link| link.mac == Some(mac)).collect())
}

fn one(socket: &mut RequestSocket, message: &LinkMessage, object: String) -> Result<Link, NetlinkError> {
    let (_, payload) = socket.get(RTM_GETLINK, message, &object)?;
    parse(&payload)
        .ok_or(NetlinkError::Invalid { object, why: "the kernel's response contains no name; please report this bug" })
}
