//! Which flow a packet belongs to, and what is recorded of flows and of fragments.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    layout::GateGroup,
    packet::{half, word, words},
    steering::{FLOW_AGE_NS, FRAGMENT_AGE_NS, FlowKey, FlowState, FragmentKey, HOME_LOCAL, HOME_UNKNOWN, vip_number},
};

use super::{
    blank::blank,
    frame::{Frame, ICMP, ICMPV6, TCP, UDP},
    maps::{FLOWS, FRAGMENTS},
    vip::{Address, Found, LATER, WHOLE, mapped, walk},
};

/// What a packet is to its flow. Numbers rather than an enumeration, so that they can be blurred.
pub mod kind {
    /// A TCP SYN without ACK: it opens a flow.
    pub const SYN: u32 = 0;
    /// Any other TCP segment.
    pub const SEGMENT: u32 = 1;
    /// A packet of a protocol without connections.
    pub const DATAGRAM: u32 = 2;
    /// An echo request, a DNS query and the like: every owner can answer it.
    pub const QUERY: u32 = 3;
    /// An ICMP error about a TCP segment.
    pub const SEGMENT_ERROR: u32 = 4;
    /// An ICMP error about a datagram.
    pub const DATAGRAM_ERROR: u32 = 5;
    /// A later fragment: its ports are elsewhere.
    pub const LATER: u32 = 6;
}

/// Both ends of a packet's flow.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct Ends {
    /// As the table has it.
    pub key: FlowKey,
    /// The VIP.
    pub destination: Address,
}

/// The protocols that begin with a source and a destination port, beside TCP and UDP: DCCP, SCTP, UDP-Lite (IANA).
const WITH_PORTS: [u8; 3] = [33, 132, 136];

/// The UDP ports of DNS and NTP. Any node can answer any request, so a move need not keep these flows.
const STATELESS_PORTS: [u16; 2] = [53, 123];

/// Reads the flow's ends in place where nothing stands between them, as [`super::vip::quick`] found it; false where it takes more.
#[inline(always)]
pub fn ends(frame: &TcContext, found: &Found, flow: &mut Ends) -> bool {
    if found.network != 14 {
        return false;
    }
    if found.ipv6 != 0 {
        let Some(packet) = frame.linear::<58>().filter(|_| found.transport == 54) else {
            return false;
        };
        (flow.key.source, flow.destination) = (words::<22, _>(packet), words::<38, _>(packet));
        (flow.key.source_port, flow.key.destination_port) = (half::<54, _>(packet), half::<56, _>(packet));
        return true;
    }
    let Some(packet) = frame.linear::<38>().filter(|_| found.transport == 34) else {
        return false;
    };
    let prefix = mapped([0; 4]);
    (flow.key.source, flow.destination) = (prefix, prefix);
    (flow.key.source[3], flow.destination[3]) = (word::<26, _>(packet), word::<30, _>(packet));
    (flow.key.source_port, flow.key.destination_port) = (half::<34, _>(packet), half::<36, _>(packet));
    true
}

/// What the packet is, and in `flow` its flow.
#[inline(always)]
pub fn classify(frame: &TcContext, found: &Found, flow: &mut Ends) -> u32 {
    flow.key.vip = vip_number(found.vip);
    if (found.protocol == TCP || found.protocol == UDP) && found.fragment != LATER && ends(frame, found, flow) {
        flow.key.protocol = found.protocol;
        return by_ports(found, flow);
    }
    if found.ipv6 != 0 {
        // SAFETY: plain words.
        let mut addresses: [Address; 2] = unsafe { blank() };
        if !frame.fill(found.network + 8, &mut addresses) {
            return kind::QUERY;
        }
        [flow.key.source, flow.destination] = addresses;
    } else {
        let Some([source, destination]) = frame.get::<[[u8; 4]; 2]>(found.network + 12) else {
            return kind::QUERY;
        };
        (flow.key.source, flow.destination) = (mapped(source), mapped(destination));
    }
    flow.key.protocol = found.protocol;
    if found.fragment == LATER {
        return kind::LATER;
    }
    if found.protocol == TCP || has_ports(found.protocol) {
        let Some([source, destination]) = frame.get::<[u16; 2]>(found.transport) else {
            return kind::QUERY;
        };
        (flow.key.source_port, flow.key.destination_port) = (source, destination);
        return by_ports(found, flow);
    }
    if found.ipv6 == 0 && found.protocol == ICMP {
        return match frame.get::<u8>(found.transport) {
            // Unreachable, time exceeded, parameter problem (RFC 792).
            Some(3 | 11 | 12) => quoted4(frame, found.transport + 8, flow),
            _ => kind::QUERY,
        };
    }
    if found.ipv6 != 0 && found.protocol == ICMPV6 {
        return match frame.get::<u8>(found.transport) {
            // Unreachable, too big, time exceeded, parameter problem (RFC 4443).
            Some(1..=4) => quoted6(frame, found.transport + 8, flow),
            _ => kind::QUERY,
        };
    }
    kind::DATAGRAM
}

#[inline(always)]
fn by_ports(found: &Found, flow: &Ends) -> u32 {
    match (found.protocol == TCP, found.counts != 0) {
        (true, true) => kind::SYN,
        (true, false) => kind::SEGMENT,
        _ if found.protocol == UDP && STATELESS_PORTS.contains(&u16::from_be(flow.key.destination_port)) => kind::QUERY,
        _ => kind::DATAGRAM,
    }
}

#[inline(always)]
fn has_ports(protocol: u8) -> bool {
    protocol == UDP || WITH_PORTS.contains(&protocol)
}

/// The flow of the packet that an ICMP error quotes: it left from the VIP, so its ends change places.
#[inline(always)]
fn quoted4(frame: &TcContext, at: u32, flow: &mut Ends) -> u32 {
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

/// The same of IPv6, whose quoted packet may have extension headers.
#[inline(always)]
fn quoted6(frame: &TcContext, at: u32, flow: &mut Ends) -> u32 {
    let Some(next) = frame.get::<u8>(at + 6) else {
        return kind::QUERY;
    };
    // SAFETY: plain words.
    let mut addresses: [Address; 2] = unsafe { blank() };
    if !frame.fill(at + 8, &mut addresses) || addresses[0] != flow.destination {
        return kind::QUERY;
    }
    flow.key.source = addresses[1];
    let end = walk(frame, next, at + 40);
    if end.fragment == LATER {
        return kind::QUERY;
    }
    quoted(frame, end.protocol, end.at, flow)
}

#[inline(always)]
fn quoted(frame: &TcContext, protocol: u8, at: u32, flow: &mut Ends) -> u32 {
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

/// Whose a flow without connections is by the record, if it was seen of late.
#[inline(always)]
pub fn home(key: &FlowKey, now: u64) -> u32 {
    // SAFETY: the row is read at once; a writer in between writes one field at a time.
    match unsafe { FLOWS.get(key) } {
        Some(state) if now.saturating_sub(state.last_seen) < FLOW_AGE_NS => state.home,
        _ => HOME_UNKNOWN,
    }
}

/// Whose a flow of TCP is by the record.
#[inline(always)]
pub fn tcp_home(key: &FlowKey, group: &GateGroup, now: u64) -> u32 {
    // SAFETY: as in `home`.
    match unsafe { FLOWS.get(key) } {
        Some(state) => state.of_tcp(group.since.load(), group.turned.load(), now),
        None => HOME_UNKNOWN,
    }
}

/// Records a connection that this machine, or what stands behind it, opens from a VIP: its answers will come here.
#[inline(always)]
pub fn open(frame: &TcContext, found: &Found, now: u64) {
    // SAFETY: plain integers.
    let mut sent: Ends = unsafe { blank() };
    // With tags or options it is found by its socket alone.
    if ends(frame, found, &mut sent) {
        let key = FlowKey {
            source: sent.destination,
            source_port: sent.key.destination_port,
            destination_port: sent.key.source_port,
            vip: vip_number(found.vip),
            protocol: found.protocol,
            reserved: sent.key.reserved,
        };
        note(&key, found.slot(), HOME_LOCAL, now);
    }
}

/// Records whose a flow is, and that it was seen now.
#[inline(always)]
pub fn note(key: &FlowKey, slot: u32, home: u32, now: u64) {
    if let Some(state) = FLOWS.get_ptr_mut(key) {
        // SAFETY: a row of the map, which outlives the program's run; of two writers the last one wins.
        unsafe { (*state).seen(slot, home, now) };
        return;
    }
    note_new(key, slot, home, now);
}

/// The flow's record says `theirs`, and is kept.
pub const KEPT: u32 = 0;
/// It said `ours` before.
pub const KNOWN: u32 = 1;
/// It says `ours` from now on.
pub const NEW: u32 = 2;

/// A packet of a flow without connections came: a living record of `theirs` stays, else it becomes one of `ours`.
#[inline(always)]
pub fn settle(key: &FlowKey, slot: u32, theirs: u32, ours: u32, now: u64) -> u32 {
    let Some(state) = FLOWS.get_ptr_mut(key) else {
        note_new(key, slot, ours, now);
        return NEW;
    };
    // SAFETY: a row of the map, which outlives the program's run; of two writers the last one wins.
    unsafe {
        let alive = now.saturating_sub((*state).last_seen) < FLOW_AGE_NS;
        let home = (*state).home;
        if alive && home == theirs {
            (*state).last_seen = now;
            return KEPT;
        }
        (*state).seen(slot, ours, now);
        if alive && home == ours { KNOWN } else { NEW }
    }
}

#[inline(always)]
fn note_new(key: &FlowKey, slot: u32, home: u32, now: u64) {
    // A full table makes room by itself; a failure leaves the flow unknown, which costs its packets one way more.
    if FLOWS.insert(key, FlowState { last_seen: now, home, slot }, 0).is_err() {}
}

#[inline(always)]
fn fragment_key(flow: &Ends, found: &Found) -> FragmentKey {
    FragmentKey {
        source: flow.key.source,
        destination: flow.destination,
        id: found.id,
        protocol: u32::from(found.protocol),
    }
}

/// Where the first fragment of a later one's packet went.
#[inline(always)]
pub fn fragment_home(flow: &Ends, found: &Found, now: u64) -> u32 {
    // SAFETY: as in `home`.
    match unsafe { FRAGMENTS.get(fragment_key(flow, found)) } {
        Some(state) if now.saturating_sub(state.last_seen) < FRAGMENT_AGE_NS => state.home,
        _ => HOME_UNKNOWN,
    }
}

/// Records where a first fragment went.
#[inline(always)]
pub fn note_fragment(flow: &Ends, found: &Found, home: u32, now: u64) {
    if found.fragment == WHOLE {
        return;
    }
    let state = FlowState { last_seen: now, home, slot: found.slot() };
    // Without the record the later fragments go both ways.
    if FRAGMENTS.insert(fragment_key(flow, found), state, 0).is_err() {}
}
