//! Identifies the flow of a packet, and maintains the records of flows and fragments.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    layout::GateGroup,
    packet::{read_ipv6_address, read_u16, read_u32},
    steering::{FLOW_AGE_NS, FLOW_LOCAL, FLOW_UNKNOWN, FRAGMENT_AGE_NS, FlowKey, FlowState, FragmentKey, vip_number},
};

use super::{
    frame::{Frame, ICMP, ICMPV6, TCP, UDP},
    maps::{FLOWS, FRAGMENTS},
    vip::{Address, LATER, VipPacket, WHOLE, mapped, skip_extension_headers},
    zeroed::zeroed,
};

/// The kinds of packet within a flow. These are integers so that their value can be hidden from the
/// verifier.
pub mod kind {
    /// A TCP SYN without ACK, which opens a flow.
    pub const SYN: u32 = 0;
    /// Any other TCP segment.
    pub const SEGMENT: u32 = 1;
    /// A packet of a connectionless protocol.
    pub const DATAGRAM: u32 = 2;
    /// A request that any owner can respond to, such as an echo request or a DNS query.
    pub const QUERY: u32 = 3;
    /// An ICMP error about a TCP segment.
    pub const SEGMENT_ERROR: u32 = 4;
    /// An ICMP error about a datagram.
    pub const DATAGRAM_ERROR: u32 = 5;
    /// A fragment other than the first, which has no ports.
    pub const LATER: u32 = 6;
}

/// The two endpoints of a packet's flow.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Endpoints {
    /// The key in the flow table.
    pub key: FlowKey,
    /// The VIP.
    pub destination: Address,
}

/// The protocols besides TCP and UDP whose header begins with a source and a destination port:
/// DCCP, SCTP and UDP-Lite.
const WITH_PORTS: [u8; 3] = [33, 132, 136];

/// The UDP ports of DNS and NTP. Any node can answer any request, so a move need not keep these flows.
const STATELESS_PORTS: [u16; 2] = [53, 123];

/// Reads the endpoints in place. Returns false unless the headers are linear and have no VLAN tags,
/// IP options or extension headers.
#[inline(always)]
pub fn read_endpoints(frame: &TcContext, parsed: &VipPacket, flow: &mut Endpoints) -> bool {
    if parsed.network != 14 {
        return false;
    }
    if parsed.ipv6 != 0 {
        if parsed.transport != 54 {
            return false;
        }
        let Some(packet) = frame.linear::<58>() else {
            return false;
        };
        (flow.key.source, flow.destination) = (read_ipv6_address::<22, _>(packet), read_ipv6_address::<38, _>(packet));
        (flow.key.source_port, flow.key.destination_port) = (read_u16::<54, _>(packet), read_u16::<56, _>(packet));
        return true;
    }
    if parsed.transport != 34 {
        return false;
    }
    let Some(packet) = frame.linear::<38>() else {
        return false;
    };
    let prefix = mapped([0; 4]);
    (flow.key.source, flow.destination) = (prefix, prefix);
    (flow.key.source[3], flow.destination[3]) = (read_u32::<26, _>(packet), read_u32::<30, _>(packet));
    (flow.key.source_port, flow.key.destination_port) = (read_u16::<34, _>(packet), read_u16::<36, _>(packet));
    true
}

/// Returns the [`kind`] of the packet, and stores its endpoints in `flow`.
#[inline(always)]
pub fn classify(frame: &TcContext, parsed: &VipPacket, flow: &mut Endpoints) -> u32 {
    flow.key.vip = vip_number(parsed.vip);
    if (parsed.protocol == TCP || parsed.protocol == UDP)
        && parsed.fragment != LATER
        && read_endpoints(frame, parsed, flow)
    {
        flow.key.protocol = parsed.protocol;
        return by_ports(parsed, flow);
    }
    if parsed.ipv6 != 0 {
        // SAFETY: the addresses consist of plain words.
        let mut addresses: [Address; 2] = unsafe { zeroed() };
        if !frame.fill(parsed.network + 8, &mut addresses) {
            return kind::QUERY;
        }
        [flow.key.source, flow.destination] = addresses;
    } else {
        let Some([source, destination]) = frame.get::<[[u8; 4]; 2]>(parsed.network + 12) else {
            return kind::QUERY;
        };
        (flow.key.source, flow.destination) = (mapped(source), mapped(destination));
    }
    flow.key.protocol = parsed.protocol;
    if parsed.fragment == LATER {
        return kind::LATER;
    }
    if parsed.protocol == TCP || has_ports(parsed.protocol) {
        let Some([source, destination]) = frame.get::<[u16; 2]>(parsed.transport) else {
            return kind::QUERY;
        };
        (flow.key.source_port, flow.key.destination_port) = (source, destination);
        return by_ports(parsed, flow);
    }
    if parsed.ipv6 == 0 && parsed.protocol == ICMP {
        return match frame.get::<u8>(parsed.transport) {
            // Unreachable, time exceeded, parameter problem (RFC 792).
            Some(3 | 11 | 12) => quoted4(frame, parsed.transport + 8, flow),
            _ => kind::QUERY,
        };
    }
    if parsed.ipv6 != 0 && parsed.protocol == ICMPV6 {
        return match frame.get::<u8>(parsed.transport) {
            // Unreachable, too big, time exceeded, parameter problem (RFC 4443).
            Some(1..=4) => quoted6(frame, parsed.transport + 8, flow),
            _ => kind::QUERY,
        };
    }
    kind::DATAGRAM
}

#[inline(always)]
fn by_ports(parsed: &VipPacket, flow: &Endpoints) -> u32 {
    match (parsed.protocol == TCP, parsed.tracked != 0) {
        (true, true) => kind::SYN,
        (true, false) => kind::SEGMENT,
        _ if parsed.protocol == UDP && STATELESS_PORTS.contains(&u16::from_be(flow.key.destination_port)) => {
            kind::QUERY
        }
        _ => kind::DATAGRAM,
    }
}

#[inline(always)]
fn has_ports(protocol: u8) -> bool {
    protocol == UDP || WITH_PORTS.contains(&protocol)
}

/// Classifies an ICMP error by the IPv4 packet that it quotes. That packet was sent from the VIP,
/// so its endpoints are swapped.
#[inline(always)]
fn quoted4(frame: &TcContext, at: u32, flow: &mut Endpoints) -> u32 {
    let Some(ip) = frame.get::<[u8; 20]>(at) else {
        return kind::QUERY;
    };
    let later = u16::from_be_bytes([ip[6], ip[7]]) & 0x1fff != 0;
    let from = mapped([ip[12], ip[13], ip[14], ip[15]]);
    if ip[0] >> 4 != 4 || later || from != flow.destination {
        return kind::QUERY;
    }
    flow.key.source = mapped([ip[16], ip[17], ip[18], ip[19]]);
    quoted(frame, ip[9], at + u32::from(ip[0] & 0x0f) * 4, flow)
}

/// Like [`quoted4`] for IPv6, where the quoted packet may have extension headers.
#[inline(always)]
fn quoted6(frame: &TcContext, at: u32, flow: &mut Endpoints) -> u32 {
    let Some(next) = frame.get::<u8>(at + 6) else {
        return kind::QUERY;
    };
    // SAFETY: the addresses consist of plain words.
    let mut addresses: [Address; 2] = unsafe { zeroed() };
    if !frame.fill(at + 8, &mut addresses) || addresses[0] != flow.destination {
        return kind::QUERY;
    }
    flow.key.source = addresses[1];
    let end = skip_extension_headers(frame, next, at + 40);
    if end.fragment == LATER {
        return kind::QUERY;
    }
    quoted(frame, end.protocol, end.at, flow)
}

#[inline(always)]
fn quoted(frame: &TcContext, protocol: u8, at: u32, flow: &mut Endpoints) -> u32 {
    flow.key.protocol = protocol;
    if protocol == ICMP || protocol == ICMPV6 {
        return kind::QUERY;
    }
    if protocol == TCP || has_ports(protocol) {
        let Some([ours, theirs]) = frame.get::<[u16; 2]>(at) else {
            return kind::QUERY;
        };
        (flow.key.source_port, flow.key.destination_port) = (theirs, ours);
    }
    if protocol == TCP { kind::SEGMENT_ERROR } else { kind::DATAGRAM_ERROR }
}

/// Returns the recorded owner of a connectionless flow, unless the record has expired.
#[inline(always)]
pub fn flow_owner(key: &FlowKey, now: u64) -> u32 {
    // SAFETY: the row is read immediately, and a concurrent writer only replaces whole fields.
    match unsafe { FLOWS.get(key) } {
        Some(state) if now.saturating_sub(state.last_seen) < FLOW_AGE_NS => state.flow_owner,
        _ => FLOW_UNKNOWN,
    }
}

/// Returns the recorded owner of a TCP flow.
#[inline(always)]
pub fn tcp_flow_owner(key: &FlowKey, group: &GateGroup, now: u64) -> u32 {
    // SAFETY: as in `flow_owner`.
    match unsafe { FLOWS.get(key) } {
        Some(state) => state.tcp_flow_owner(group.since.load(), group.role_changed_at.load(), now),
        None => FLOW_UNKNOWN,
    }
}

/// Records a connection that this machine, or one behind it, opens from a VIP, so that the replies
/// are delivered here.
#[inline(always)]
pub fn record_outgoing(frame: &TcContext, parsed: &VipPacket, now: u64) {
    // SAFETY: the type consists of plain integers.
    let mut sent: Endpoints = unsafe { zeroed() };
    // A connection with VLAN tags or IP options is not recorded, and is found only by its socket.
    if read_endpoints(frame, parsed, &mut sent) {
        let key = FlowKey {
            source: sent.destination,
            source_port: sent.key.destination_port,
            destination_port: sent.key.source_port,
            vip: vip_number(parsed.vip),
            protocol: parsed.protocol,
            reserved: sent.key.reserved,
        };
        record_flow(&key, parsed.slot(), FLOW_LOCAL, now);
    }
}

/// Records the owner of a flow, and that the flow was seen now.
#[inline(always)]
pub fn record_flow(key: &FlowKey, slot: u32, flow_owner: u32, now: u64) {
    if let Some(state) = FLOWS.get_ptr_mut(key) {
        // SAFETY: the map row outlives this run of the program. Of two concurrent writers, the last
        // one wins.
        unsafe { (*state).record_packet(slot, flow_owner, now) };
        return;
    }
    insert_flow(key, slot, flow_owner, now);
}

/// The flow's record names `theirs`, and was kept.
pub const KEPT: u32 = 0;
/// The flow's record already named `ours`.
pub const KNOWN: u32 = 1;
/// The flow's record names `ours` from now on.
pub const NEW: u32 = 2;

/// Records a packet of a connectionless flow. An unexpired record that names `theirs` is kept.
/// Otherwise, the flow is recorded as `ours`.
#[inline(always)]
pub fn keep_or_claim(key: &FlowKey, slot: u32, theirs: u32, ours: u32, now: u64) -> u32 {
    let Some(state) = FLOWS.get_ptr_mut(key) else {
        insert_flow(key, slot, ours, now);
        return NEW;
    };
    // SAFETY: the map row outlives this run of the program. Of two concurrent writers, the last one
    // wins.
    unsafe {
        let alive = now.saturating_sub((*state).last_seen) < FLOW_AGE_NS;
        let flow_owner = (*state).flow_owner;
        if alive && flow_owner == theirs {
            (*state).record_packet(slot, theirs, now);
            return KEPT;
        }
        (*state).record_packet(slot, ours, now);
        if alive && flow_owner == ours { KNOWN } else { NEW }
    }
}

#[inline(always)]
fn insert_flow(key: &FlowKey, slot: u32, flow_owner: u32, now: u64) {
    // A full table evicts an entry. A failure leaves the flow unknown, which costs its packets one
    // more hop.
    if FLOWS.insert(key, FlowState { last_seen: now, flow_owner: flow_owner, slot }, 0).is_err() {}
}

#[inline(always)]
fn fragment_key(flow: &Endpoints, parsed: &VipPacket) -> FragmentKey {
    FragmentKey {
        source: flow.key.source,
        destination: flow.destination,
        id: parsed.id,
        protocol: u32::from(parsed.protocol),
    }
}

/// Returns where the first fragment of this packet went.
#[inline(always)]
pub fn fragment_owner(flow: &Endpoints, parsed: &VipPacket, now: u64) -> u32 {
    // SAFETY: as in `flow_owner`.
    match unsafe { FRAGMENTS.get(fragment_key(flow, parsed)) } {
        Some(state) if now.saturating_sub(state.last_seen) < FRAGMENT_AGE_NS => state.flow_owner,
        _ => FLOW_UNKNOWN,
    }
}

/// Records where a first fragment went.
#[inline(always)]
pub fn record_fragment(flow: &Endpoints, parsed: &VipPacket, flow_owner: u32, now: u64) {
    if parsed.fragment == WHOLE {
        return;
    }
    let state = FlowState { last_seen: now, flow_owner: flow_owner, slot: parsed.slot() };
    // Without the record, the later fragments go to both nodes.
    if FRAGMENTS.insert(fragment_key(flow, parsed), state, 0).is_err() {}
}
