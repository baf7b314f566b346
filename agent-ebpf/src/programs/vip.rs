//! Determines whether a packet concerns a VIP, and what kind of packet it is.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    index::hide_from_verifier,
    layout::Control,
    packet::{read_ipv6_address, read_u32},
    steering::vip_slot,
    vips::{USE_HASH_MAP, vip_bit, vip_cell},
};

use super::{
    frame::{ETHERTYPE_ARP, ETHERTYPE_IPV4, ETHERTYPE_IPV6, Frame, Head, ICMPV6, TCP, UDP, head},
    maps::{CELLS, VIPS},
    neighbour::{self, Claim},
    zeroed::zeroed,
};

/// The maximum number of IPv6 extension headers that are skipped.
const EXTENSIONS_MAX: usize = 6;

/// An address as a key of the VIP map: in network byte order, with IPv4 as ::ffff:a.b.c.d.
pub type Address = [u32; 4];

/// This is a sentinel instead of an `Option`, because the compiler may leave the payload of a
/// `None` uninitialized, and the verifier rejects a spill of an uninitialized register.
pub use baton_ebpf::vips::NO_VIP;

/// An unfragmented packet.
pub const WHOLE: u8 = 0;
/// The first fragment, which has the transport header.
pub const FIRST: u8 = 1;
/// A later fragment.
pub const LATER: u8 = 2;

/// What the gate needs to know about a packet.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct VipPacket {
    /// The VIP's value in the VIP map, or [`NO_VIP`].
    pub vip: u32,
    /// The offset of the IP header.
    pub network: u32,
    /// The offset of the transport header.
    pub transport: u32,
    /// The IP identification, which is used for fragments.
    pub id: u32,
    /// The transport protocol.
    pub protocol: u8,
    /// [`WHOLE`], [`FIRST`] or [`LATER`].
    pub fragment: u8,
    /// 1 for IPv6, and 0 for IPv4.
    pub ipv6: u8,
    /// Whether this is an ARP or neighbor discovery packet.
    pub neighbour: bool,
    /// 1 if this kind of packet counts for the tenure, and 0 otherwise. These are ARP and neighbor
    /// discovery responses and announcements, packets that open a flow, and packets of
    /// connectionless protocols.
    pub tracked: u8,
}

/// A packet that concerns no VIP.
pub const NOT_A_VIP: VipPacket = VipPacket {
    vip: NO_VIP,
    network: 0,
    transport: 0,
    id: 0,
    protocol: 0,
    fragment: WHOLE,
    ipv6: 0,
    neighbour: false,
    tracked: 0,
};

impl VipPacket {
    /// Returns the slot of the VIP's group.
    #[inline(always)]
    pub fn slot(&self) -> u32 {
        vip_slot(self.vip)
    }

    /// Returns a copy whose fields are unknown to the verifier, so that it checks the following
    /// code once instead of once for each parsing path.
    #[inline(always)]
    pub fn opaque(self, frame: &TcContext) -> Self {
        let zero = opaque_byte(frame);
        Self {
            network: hide_from_verifier(self.network, zero),
            transport: hide_from_verifier(self.transport, zero),
            id: hide_from_verifier(self.id, zero),
            protocol: hide_from_verifier(self.protocol.into(), zero) as u8,
            fragment: hide_from_verifier(self.fragment.into(), zero & 3) as u8,
            ipv6: hide_from_verifier(self.ipv6.into(), zero & 1) as u8,
            tracked: hide_from_verifier(self.tracked.into(), zero & 1) as u8,
            ..self
        }
    }
}

/// Returns a zero that the verifier treats as an unknown byte. No packet is 2^24 bytes long.
#[inline(always)]
fn opaque_byte(frame: &TcContext) -> u32 {
    frame.len() >> 24
}

/// Converts an IPv4 address to an [`Address`].
#[inline(always)]
pub fn mapped(address: [u8; 4]) -> Address {
    [0, 0, u32::from_ne_bytes([0, 0, 0xff, 0xff]), u32::from_ne_bytes(address)]
}

/// Whether the bit filter shows that an address is not a VIP.
#[inline(always)]
pub fn not_vip(control: &Control, address: &Address) -> bool {
    let (word, bit) = vip_bit(vip_cell(address));
    match control.vip_filter.get(word) {
        Some(filter) => filter.load() & bit == 0,
        None => false,
    }
}

/// Returns the value of an address in the VIP map, or [`NO_VIP`].
#[inline(always)]
pub fn vip(control: &Control, address: &Address) -> u32 {
    if not_vip(control, address) {
        return NO_VIP;
    }
    let Some(cell) = CELLS.get(vip_cell(address) as u32) else {
        return NO_VIP;
    };
    let cached = cell.lookup(address);
    if cached != USE_HASH_MAP {
        return cached;
    }
    // SAFETY: the value is copied immediately. Its element is reused only after a configuration
    // change.
    match unsafe { VIPS.get(address) } {
        Some(value) => *value,
        None => NO_VIP,
    }
}

/// Parses a packet, and returns [`NOT_A_VIP`] if it concerns no VIP. The destination address
/// decides if `ingress` is set, and the source address otherwise.
#[inline(always)]
pub fn find(frame: &TcContext, control: &Control, ingress: bool) -> VipPacket {
    let mut parsed = NOT_A_VIP;
    if find_fast(frame, control, ingress, &mut parsed) { parsed } else { find_slow(frame, control, ingress) }
}

pub const SYN: u8 = 0x02;
pub const ACK: u8 = 0x10;

/// Parses the common cases without copying: IPv4 without VLAN tags or options, and TCP or UDP
/// directly after an IPv6 header. Returns false for any other packet.
#[inline(always)]
fn find_fast(frame: &TcContext, control: &Control, ingress: bool, parsed: &mut VipPacket) -> bool {
    let Some(packet) = frame.linear::<34>() else {
        return false;
    };
    if [packet[12], packet[13]] == ETHERTYPE_IPV4 {
        let mut address = mapped([0; 4]);
        address[3] = if ingress { read_u32::<30, _>(packet) } else { read_u32::<26, _>(packet) };
        let vip = vip(control, &address);
        if vip == NO_VIP {
            return true;
        }
        if packet[14] != 0x45 {
            return false;
        }
        let protocol = packet[23];
        let fragment = fragment4([packet[20], packet[21]]);
        let id = u32::from(u16::from_ne_bytes([packet[18], packet[19]]));
        let opens = if protocol == TCP && fragment != LATER {
            let Some(packet) = frame.linear::<54>() else {
                return false;
            };
            packet[47] & (SYN | ACK) == SYN
        } else {
            fragment != LATER
        };
        let tracked = u8::from(opens);
        *parsed = VipPacket { vip, network: 14, transport: 34, id, protocol, fragment, tracked, ..NOT_A_VIP };
        return true;
    }
    if [packet[12], packet[13]] == ETHERTYPE_IPV6 && (packet[20] == TCP || packet[20] == UDP) {
        let protocol = packet[20];
        let Some(packet) = frame.linear::<54>() else {
            return false;
        };
        let vip = vip(
            control,
            &if ingress { read_ipv6_address::<38, _>(packet) } else { read_ipv6_address::<22, _>(packet) },
        );
        if vip == NO_VIP {
            return true;
        }
        let opens = if protocol == TCP {
            let Some(packet) = frame.linear::<68>() else {
                return false;
            };
            packet[67] & (SYN | ACK) == SYN
        } else {
            true
        };
        *parsed =
            VipPacket { vip, network: 14, transport: 54, protocol, ipv6: 1, tracked: u8::from(opens), ..NOT_A_VIP };
        return true;
    }
    false
}

/// Returns the kind of fragment that the flags and offset field of an IPv4 header indicates.
#[inline(always)]
fn fragment4(bits: [u8; 2]) -> u8 {
    match u16::from_be_bytes(bits) & 0x3fff {
        0 => WHOLE,
        0x2000 => FIRST,
        _ => LATER,
    }
}

/// Parses any packet, including those that [`find_fast`] cannot.
#[inline(always)]
fn find_slow(frame: &TcContext, control: &Control, ingress: bool) -> VipPacket {
    let Some((network, head)) = head(frame) else {
        return NOT_A_VIP;
    };
    // Hide the offset from the verifier, so that it checks packets with and without VLAN tags
    // together. No packet is 2^27 bytes long.
    let network = network ^ (frame.len() >> 27);
    if head.ethertype == ETHERTYPE_IPV4 {
        ipv4(frame, control, network, &head, ingress)
    } else if head.ethertype == ETHERTYPE_IPV6 {
        ipv6(frame, control, network, head.ip[6], ingress)
    } else if head.ethertype == ETHERTYPE_ARP {
        // SAFETY: the address consists of plain words.
        let mut address: Address = unsafe { zeroed() };
        match neighbour::arp(frame, network, ingress, &mut address) {
            Claim::None => NOT_A_VIP,
            claim => VipPacket {
                vip: vip(control, &address),
                neighbour: true,
                tracked: u8::from(claim == Claim::Response),
                ..NOT_A_VIP
            },
        }
    } else {
        NOT_A_VIP
    }
}

#[inline(always)]
fn ipv4(frame: &TcContext, control: &Control, network: u32, head: &Head, ingress: bool) -> VipPacket {
    let at = if ingress { 16 } else { 12 };
    let vip = vip(control, &mapped([head.ip[at], head.ip[at + 1], head.ip[at + 2], head.ip[at + 3]]));
    if vip == NO_VIP {
        return NOT_A_VIP;
    }
    let protocol = head.ip[9];
    let transport = network + u32::from(head.ip[0] & 0x0f) * 4;
    let fragment = fragment4([head.ip[6], head.ip[7]]);
    VipPacket {
        vip,
        network,
        transport,
        id: u32::from(u16::from_ne_bytes([head.ip[4], head.ip[5]])),
        protocol,
        fragment,
        tracked: u8::from(fragment != LATER && opens_flow(frame, protocol, transport)),
        ..NOT_A_VIP
    }
}

/// Parses an IPv6 packet. For neighbor discovery, the target address decides. Extension headers are
/// skipped, because they may precede a neighbor discovery message.
#[inline(always)]
fn ipv6(frame: &TcContext, control: &Control, network: u32, next: u8, ingress: bool) -> VipPacket {
    // SAFETY: the addresses consist of plain words.
    let mut addresses: [Address; 2] = unsafe { zeroed() };
    if !frame.fill(network + 8, &mut addresses) {
        return NOT_A_VIP;
    }
    let known = vip(control, &addresses[usize::from(ingress)]);
    // Unrelated TCP and UDP traffic is the common case, and needs no further parsing.
    if known == NO_VIP && (next == TCP || next == UDP) {
        return NOT_A_VIP;
    }
    let end = skip_extension_headers(frame, next, network + 40);
    let parsed = VipPacket {
        vip: known,
        network,
        transport: end.at,
        id: end.id,
        protocol: end.protocol,
        fragment: end.fragment,
        ipv6: 1,
        ..NOT_A_VIP
    };
    if end.protocol == ICMPV6 && end.fragment != LATER {
        let [source, target] = &mut addresses;
        let named = source_claims(frame, end.at, ingress) && known != NO_VIP;
        match neighbour::discovery(frame, end.at, ingress, source, target) {
            // The packet's link-layer address option would make its receivers associate the VIP
            // with this node.
            Claim::None if named => return VipPacket { neighbour: true, ..parsed },
            Claim::None => {}
            claim => {
                let target_vip = vip(control, target);
                let vip = if target_vip == NO_VIP { known } else { target_vip };
                return VipPacket { vip, neighbour: true, tracked: u8::from(claim == Claim::Response), ..parsed };
            }
        }
    }
    if known == NO_VIP {
        return NOT_A_VIP;
    }
    let tracked = u8::from(end.fragment != LATER && opens_flow(frame, end.protocol, end.at));
    VipPacket { tracked, ..parsed }
}

/// Whether an outgoing ICMPv6 packet is a neighbor discovery message (RFC 4861), which carries the
/// link-layer address of its source.
#[inline(always)]
fn source_claims(frame: &TcContext, transport: u32, ingress: bool) -> bool {
    !ingress && matches!(frame.get::<u8>(transport), Some(133..=137))
}

/// The end of a chain of IPv6 extension headers.
#[derive(Clone, Copy)]
pub struct HeaderChainEnd {
    /// The protocol of the header after the chain.
    pub protocol: u8,
    /// [`WHOLE`], [`FIRST`] or [`LATER`].
    pub fragment: u8,
    /// The offset of that header.
    pub at: u32,
    /// The identification in the fragment header.
    pub id: u32,
}

/// Skips the extension headers (RFC 8200). If the chain is too long or truncated, returns the
/// position reached so far.
#[inline(always)]
pub fn skip_extension_headers(frame: &TcContext, first: u8, start: u32) -> HeaderChainEnd {
    let mut end = HeaderChainEnd { protocol: first, fragment: WHOLE, at: start, id: 0 };
    for _ in 0..EXTENSIONS_MAX {
        // Hop-by-hop, routing, destination options, mobility, HIP, shim6; authentication; fragment.
        match end.protocol {
            0 | 43 | 60 | 135 | 139 | 140 => {
                let Some(header) = frame.get::<[u8; 2]>(end.at) else {
                    break;
                };
                end.protocol = header[0];
                end.at += (u32::from(header[1]) + 1) * 8;
            }
            51 => {
                let Some(header) = frame.get::<[u8; 2]>(end.at) else {
                    break;
                };
                end.protocol = header[0];
                end.at += (u32::from(header[1]) + 2) * 4;
            }
            44 => {
                let Some(header) = frame.get::<[u8; 8]>(end.at) else {
                    break;
                };
                end.protocol = header[0];
                end.at += 8;
                end.id = u32::from_ne_bytes([header[4], header[5], header[6], header[7]]);
                let bits = u16::from_be_bytes([header[2], header[3]]);
                if bits & 0xfff8 != 0 {
                    end.fragment = LATER;
                } else if bits & 1 != 0 {
                    end.fragment = FIRST;
                }
            }
            _ => break,
        }
    }
    let zero = opaque_byte(frame);
    let protocol = hide_from_verifier(end.protocol.into(), zero) as u8;
    HeaderChainEnd { protocol, fragment: hide_from_verifier(end.fragment.into(), zero & 3) as u8, ..end }
}

/// Whether a packet opens a flow: a TCP SYN without ACK, or anything that is not TCP.
#[inline(always)]
fn opens_flow(frame: &TcContext, protocol: u8, transport: u32) -> bool {
    if protocol != TCP {
        return true;
    }
    match frame.get::<u8>(transport + 13) {
        Some(flags) => flags & (SYN | ACK) == SYN,
        None => true,
    }
}
