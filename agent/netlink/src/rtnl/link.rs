//! Looks up network interfaces and their state.

use std::{fmt, io};

use netlink_packet_core::DefaultNla;
use netlink_packet_route::{
    AddressFamily, RouteNetlinkMessage,
    link::{
        InfoData, InfoKind, InfoMacVlan, InfoPortKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage,
        LinkXdp, MacVlanMode, Prop,
    },
};

use crate::{NetlinkError, RequestSocket, error::UNDECODABLE, transport::wire};

/// Loopback is the first interface of every network namespace (`LOOPBACK_IFINDEX`, include/net/flow.h).
pub const LOOPBACK: u32 = 1;

/// A MAC address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// The kinds of interface that Baton treats differently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    Bridge,
    Vrf,
    /// A macvlan or ipvlan, which gets only those frames of its lower interface that are for its own address.
    SingleMac,
    /// A veth, tun or tap, whose other end may belong to a container or a virtual machine.
    Endpoint,
    #[default]
    Other,
}

impl Kind {
    fn of(info: &[LinkInfo]) -> Self {
        let passthrough = InfoMacVlan::Mode(MacVlanMode::Passthrough);
        let gets_all_frames =
            info.iter().any(|it| matches!(it, LinkInfo::Data(InfoData::MacVlan(data)) if data.contains(&passthrough)));
        match info.iter().find(|it| matches!(it, LinkInfo::Kind(_))) {
            Some(LinkInfo::Kind(InfoKind::Bridge)) => Self::Bridge,
            Some(LinkInfo::Kind(InfoKind::Vrf)) => Self::Vrf,
            Some(LinkInfo::Kind(InfoKind::MacVlan | InfoKind::IpVlan)) if !gets_all_frames => Self::SingleMac,
            Some(LinkInfo::Kind(InfoKind::Veth | InfoKind::Tun)) => Self::Endpoint,
            _ => Self::Other,
        }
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
    pub kind: Kind,
    /// The ifindex of the interface below a VLAN or macvlan.
    pub lower: Option<u32>,
    /// The text set by `ip link set INTERFACE alias TEXT`.
    pub alias: String,
    /// The ID of the network namespace of the veth peer, if that is another namespace.
    pub peer_netns_id: Option<u32>,
}

/// Whether a backplane can carry what clients send to an interface. An interface below a tunnel has
/// up to 70 bytes more than the clients, for the encapsulation.
pub fn fits_client_packets(backplane_mtu: u32, client_mtu: u32) -> bool {
    backplane_mtu >= client_mtu || (backplane_mtu >= 1500 && client_mtu - backplane_mtu <= 70)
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

    /// Returns `None` for a message without a name, and for one that describes a bridge port rather
    /// than the link itself.
    pub(crate) fn from_message(LinkMessage { header, attributes, .. }: LinkMessage) -> Option<Self> {
        let mut link = Self {
            index: header.index,
            up: header.flags.contains(LinkFlags::Up),
            carrier: header.flags.contains(LinkFlags::LowerUp),
            running: header.flags.contains(LinkFlags::Running),
            ..Self::default()
        };
        for attribute in attributes {
            match attribute {
                LinkAttribute::IfName(name) => link.name = name,
                LinkAttribute::PropList(properties) => {
                    let name = |property| if let Prop::AltIfName(name) = property { Some(name) } else { None };
                    link.altnames = properties.into_iter().filter_map(name).collect();
                }
                LinkAttribute::Address(bytes) if header.link_layer_type == LinkLayerType::Ether => {
                    link.mac = bytes.try_into().ok().map(Mac);
                }
                LinkAttribute::Link(index) => link.lower = Some(index),
                LinkAttribute::Mtu(mtu) => link.mtu = mtu,
                LinkAttribute::Controller(index) => link.controller = Some(index),
                LinkAttribute::IfAlias(alias) => link.alias = alias,
                LinkAttribute::LinkNetNsId(id) => link.peer_netns_id = Some(id.cast_unsigned()),
                LinkAttribute::LinkInfo(info) => {
                    link.kind = Kind::of(&info);
                    link.port =
                        info.iter().any(|info| matches!(info, LinkInfo::PortKind(kind) if *kind != InfoPortKind::Vrf));
                }
                _ => {}
            }
        }
        if link.peer_netns_id.is_some() {
            // The index belongs to the other namespace.
            link.lower = None;
        }
        (header.interface_family != AddressFamily::Bridge && !link.name.is_empty()).then_some(link)
    }
}

/// Returns all interfaces.
pub fn list(socket: &mut RequestSocket) -> Result<Vec<Link>, NetlinkError> {
    let messages = socket.dump("interfaces", |handle| handle.link().dump().execute())?;
    Ok(messages.into_iter().filter_map(Link::from_message).collect())
}

/// Looks up an interface by its name or an alternative name. Fails with ENODEV if there is none.
pub fn by_name(socket: &mut RequestSocket, name: &str) -> Result<Link, NetlinkError> {
    Link::from_message(message_by_name(socket, name)?).ok_or(UNDECODABLE)
}

/// Looks up an interface by its ifindex. Fails with ENODEV if there is none.
pub fn by_index(socket: &mut RequestSocket, index: u32) -> Result<Link, NetlinkError> {
    Link::from_message(message_by_index(socket, index)?).ok_or(UNDECODABLE)
}

/// Sends a change of the loopback interface that changes nothing, which needs CAP_NET_ADMIN.
pub fn try_change(socket: &mut RequestSocket) -> Result<(), NetlinkError> {
    let request = socket.handle().link().set(rtnetlink::LinkUnspec::new_with_ifindex(1).build());
    socket.execute("change", "an interface", &[], request.execute())
}

/// Sets one of an interface's IPv4 sysctls, by its `IPV4_DEVCONF_*` number (linux/ip.h).
pub(crate) fn set_ipv4_option(name: &str, option: u16, value: u32) -> Result<(), NetlinkError> {
    const IFLA_INET_CONF: u16 = 1;
    let mut nested = value.to_ne_bytes().to_vec();
    for kind in [option, IFLA_INET_CONF, libc::AF_INET as u16] {
        let inner = std::mem::take(&mut nested);
        wire::put(&mut nested, kind, &inner);
    }
    let mut socket = RequestSocket::open()?;
    let mut message = rtnetlink::LinkUnspec::new_with_ifindex(by_name(&mut socket, name)?.index).build();
    message.attributes.push(LinkAttribute::Other(DefaultNla::new(libc::IFLA_AF_SPEC, nested)));
    let request = socket.handle().link().set(message);
    socket.execute("change", &format!("the IPv4 settings of {name}"), &[], request.execute())
}

/// Sets the MAC address and the MTU of an interface, and brings it up.
pub(crate) fn bring_up(socket: &mut RequestSocket, index: u32, mac: Mac, mtu: u32) -> Result<(), NetlinkError> {
    let message = rtnetlink::LinkUnspec::new_with_ifindex(index).address(mac.0.to_vec()).mtu(mtu).up().build();
    let request = socket.handle().link().set(message).execute();
    socket.execute("configure", &format!("interface with index {index}"), &[], request)
}

/// Returns the root qdisc of an interface, such as "pfifo_fast", or "mq" for a multi-queue NIC.
pub fn qdisc(socket: &mut RequestSocket, name: &str) -> Result<Option<String>, NetlinkError> {
    let qdisc = |attribute| if let LinkAttribute::Qdisc(qdisc) = attribute { Some(qdisc) } else { None };
    Ok(message_by_name(socket, name)?.attributes.into_iter().find_map(qdisc))
}

/// Returns the ID of the XDP program on an interface, in any mode.
pub fn xdp_program(socket: &mut RequestSocket, index: u32) -> Result<Option<u32>, NetlinkError> {
    let xdp = |attribute| if let LinkAttribute::Xdp(xdp) = attribute { xdp } else { Vec::new() };
    Ok(message_by_index(socket, index)?.attributes.into_iter().flat_map(xdp).find_map(|attribute| match attribute {
        LinkXdp::ProgId(id) | LinkXdp::DrvProgId(id) | LinkXdp::SkbProgId(id) | LinkXdp::HwProgId(id) => Some(id),
        _ => None,
    }))
}

fn message_by_name(socket: &mut RequestSocket, name: &str) -> Result<LinkMessage, NetlinkError> {
    let mut request = LinkMessage::default();
    request.attributes.push(LinkAttribute::IfName(name.to_owned()));
    get(socket, &format!("interface {name}"), request)
}

fn message_by_index(socket: &mut RequestSocket, index: u32) -> Result<LinkMessage, NetlinkError> {
    let mut request = LinkMessage::default();
    request.header.index = index;
    get(socket, &format!("interface with index {index}"), request)
}

fn get(socket: &mut RequestSocket, object: &str, request: LinkMessage) -> Result<LinkMessage, NetlinkError> {
    match socket.get(object, RouteNetlinkMessage::GetLink(request))? {
        RouteNetlinkMessage::NewLink(link) => Ok(link),
        _ => Err(UNDECODABLE),
    }
}

/// Returns the argument of an ioctl about an interface.
pub(crate) fn interface_request(interface: &str) -> io::Result<libc::ifreq> {
    // SAFETY: `ifreq` consists of integers, integer arrays and pointers, for all of which zero is
    // valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    let max_len = request.ifr_name.len() - 1;
    if interface.len() > max_len {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    for (to, from) in request.ifr_name.iter_mut().zip(interface.bytes()) {
        *to = from as libc::c_char;
    }
    Ok(request)
}
