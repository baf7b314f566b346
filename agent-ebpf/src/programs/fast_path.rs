//! The fast path for a packet whose flow had another packet on the same client-facing interface a
//! moment ago.
//!
//! The earlier result comes from the cache in `recent`. The group's role and the lease are still
//! checked for every packet. All other packets go through `gate` and `policy`.

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    layout::{Control, ROLE_DRAIN, ROLE_OWNER, gate_peer},
    packet::{read_ipv6_address, read_u32},
    recent::FlowId,
    steering::{FLOW_LOCAL, FLOW_PEER, FLOW_REFERRED, FLOW_SOCKET, FLOW_UNKNOWN, MARK_FROM_PEER},
};

use super::{
    flow::Endpoints,
    frame::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, Frame, TCP, UDP, is_untagged_unicast, mark},
    gate::record_tenure,
    maps::{GATE, RECENT},
    snapshot::GateSnapshot,
    steer::send,
    vip::{Address, mapped, not_vip},
};

/// The fast path made no decision, and has not changed the packet.
pub const UNDECIDED: i32 = i32::MIN;

const SYN: u8 = 0x02;

/// The addresses, ports and protocol of a packet.
struct FlowTuple {
    source: Address,
    destination: Address,
    ports: u32,
    protocol: u8,
}

/// The results of [`read`].
const NOT_A_VIP: u32 = 0;
const SIMPLE: u32 = 1;
const OTHER: u32 = 2;

/// Reads the flow of an unfragmented TCP or UDP packet that has no VLAN tags, IP options or SYN
/// flag.
#[inline(always)]
fn read(frame: &TcContext, control: &Control, tuple: &mut FlowTuple) -> u32 {
    let Some(packet) = frame.linear::<38>() else {
        return OTHER;
    };
    if [packet[12], packet[13]] == ETHERTYPE_IPV4 {
        tuple.destination = mapped([0; 4]);
        tuple.destination[3] = read_u32::<30, _>(packet);
        if not_vip(control, &tuple.destination) {
            return NOT_A_VIP;
        }
        // A fragment has an offset or the "more fragments" flag.
        if packet[14] != 0x45 || packet[20] & 0x3f != 0 || packet[21] != 0 {
            return OTHER;
        }
        tuple.protocol = packet[23];
        tuple.source = mapped([0; 4]);
        tuple.source[3] = read_u32::<26, _>(packet);
        tuple.ports = read_u32::<34, _>(packet);
        if packet[23] == UDP {
            return SIMPLE;
        }
        return match frame.linear::<54>() {
            Some(packet) if packet[23] == TCP && packet[47] & SYN == 0 => SIMPLE,
            _ => OTHER,
        };
    }
    if [packet[12], packet[13]] != ETHERTYPE_IPV6 {
        return OTHER;
    }
    let Some(packet) = frame.linear::<58>() else {
        return OTHER;
    };
    tuple.protocol = packet[20];
    (tuple.source, tuple.destination) = (read_ipv6_address::<22, _>(packet), read_ipv6_address::<38, _>(packet));
    tuple.ports = read_u32::<54, _>(packet);
    if packet[20] == UDP {
        return SIMPLE;
    }
    match frame.linear::<68>() {
        Some(packet) if packet[20] == TCP && packet[67] & SYN == 0 => SIMPLE,
        _ => OTHER,
    }
}

/// Returns the tc action for a packet at the ingress of a client-facing interface, or
/// [`UNDECIDED`].
#[inline(always)]
pub fn decide(frame: &TcContext, control: &Control) -> i32 {
    let changed = control.flows_changed.load();
    if changed == u64::MAX {
        return UNDECIDED;
    }
    let mut tuple = FlowTuple { source: [0; 4], destination: [0; 4], ports: 0, protocol: 0 };
    match read(frame, control, &mut tuple) {
        NOT_A_VIP => return frame.pass(),
        SIMPLE => {}
        _ => return UNDECIDED,
    }
    let flow = FlowId::of(tuple.source, tuple.destination, tuple.ports, tuple.protocol, frame.ifindex());
    let Some(row) = RECENT.get(flow.row()) else {
        return UNDECIDED;
    };
    let cached = row.lookup(&flow);
    if cached.flow_owner() == FLOW_UNKNOWN || mark(frame) == MARK_FROM_PEER || !is_untagged_unicast(frame) {
        return UNDECIDED;
    }
    let Some(group) = GATE.get(cached.slot()) else {
        return UNDECIDED;
    };
    let gate = GateSnapshot::take(group, control);
    let GateSnapshot { word, now, .. } = gate;
    let role = gate.role();
    let peer = gate_peer(word);
    if !gate.is_open() || peer == 0 || !cached.is_fresh(changed, now) {
        return UNDECIDED;
    }
    if cached.flow_owner() == FLOW_PEER || cached.flow_owner() == FLOW_REFERRED {
        return match send(frame, control, peer, now) {
            Some(action) => {
                group.steered.add(1);
                action
            }
            None => UNDECIDED,
        };
    }
    match cached.flow_owner() {
        FLOW_SOCKET => {}
        FLOW_LOCAL if role == ROLE_OWNER && tuple.protocol == TCP => {}
        FLOW_LOCAL if role == ROLE_OWNER => record_tenure(cached.slot(), word, now),
        FLOW_LOCAL if tuple.protocol == UDP => group.drained_at.store(now),
        _ => return UNDECIDED,
    }
    if role == ROLE_DRAIN {
        group.drained.add(1);
    }
    frame.pass()
}

/// Caches the flow owner of a packet that arrived on a client-facing interface.
#[inline(always)]
pub fn cache_flow(frame: &TcContext, flow: &Endpoints, slot: u32, flow_owner: u32, now: u64) {
    let ports = u32::from(flow.key.source_port) | u32::from(flow.key.destination_port) << 16;
    let flow = FlowId::of(flow.key.source, flow.destination, ports, flow.key.protocol, frame.ifindex());
    if let Some(row) = RECENT.get(flow.row()) {
        row.store(&flow, slot, flow_owner, now);
    }
}
