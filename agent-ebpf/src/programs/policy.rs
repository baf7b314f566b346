//! Decides which node gets a packet to a VIP during a drain. The old owner keeps its
//! existing flows, and the new owner gets all others. This implements the table in
//! docs/concepts/connection-draining.md.
//!
//! ```text
//! client ─► new owner ─ unknown flow ────────► backplane ─► old owner: passes
//! client ─► old owner ─ new or unknown flow ─► backplane ─► new owner: passes if new or known,
//!                                                           otherwise sent back as final
//! ```

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    index::hide_from_verifier,
    layout::{Control, GateGroup, ROLE_DRAIN, ROLE_OWNER, ROLE_RECEIVE, gate_epoch, gate_peer, gate_role, tenure_row},
    steering::{
        FLOW_AGED, FLOW_FORMER, FLOW_LOCAL, FLOW_PEER, FLOW_REFERRED, FLOW_SOCKET, FLOW_UNKNOWN, HOP_LIMIT_FINAL,
        MARK_FROM_PEER,
    },
};

use super::{
    fast_path::cache_flow,
    flow::{
        self, Endpoints, classify, flow_owner, fragment_owner, keep_or_claim, kind, record_flow, record_fragment,
        tcp_flow_owner,
    },
    frame::{Frame, TCP, UDP, is_untagged_unicast, mark},
    gate::{DELIVERY_INTERVAL_NS, record_delivery, record_tenure},
    hop_limit,
    maps::TENURES,
    socket,
    steer::{copy, is_from_peer, is_link, send},
    vip::{FIRST, LATER, VipPacket},
    zeroed::zeroed,
};

/// The actions in a verdict. These are integers so that we can hide their exact value from the BPF
/// verifier, which would otherwise explore each path separately and hit its complexity limit.
const PASS: u32 = 0;
const DROP: u32 = 1;
const TO_PEER: u32 = 2;
/// The packet passes, and the peer gets a copy.
const BOTH: u32 = 3;
/// The bits of a verdict that hold the action.
const ACTION_MASK: u32 = 3;
/// A verdict flag: this node accepted a flow.
const ACCEPTED: u32 = 4;
/// A verdict flag: the flow owner in the verdict must be written to the flow's record.
const UPDATE_RECORD: u32 = 1 << 6;
/// All bits of a verdict.
const VERDICT_MASK: u32 = 0x7f;

/// How much later than the draining node the owner may learn that a drain has ended. This affects
/// only the record of a tenure, and never what happens to a packet.
const OWNER_LAG_NS: u64 = 1_000_000_000;

/// Returns the verdict bits for a flow owner that is already on record.
#[inline(always)]
const fn known(flow_owner: u32) -> u32 {
    flow_owner << 3
}

/// Returns the verdict bits for a flow owner that must be recorded. The record is written in only
/// one place, because the verifier would check each place separately.
#[inline(always)]
const fn recorded(flow_owner: u32) -> u32 {
    known(flow_owner) | UPDATE_RECORD
}

/// Returns a zero that the verifier treats as three unknown bits. The boot clock takes 73 years to
/// reach these bits.
///
/// Code that uses a value hidden with this zero is verified once, instead of once for each path
/// that computed the value. Otherwise, the numbers of paths would multiply.
#[inline(always)]
const fn opaque_bits(now: u64) -> u32 {
    (now >> 61) as u32
}

/// A packet to a VIP, with everything that the decision about it needs.
struct Packet<'a> {
    frame: &'a TcContext,
    parsed: &'a VipPacket,
    control: &'a Control,
    group: &'static GateGroup,
    flow: &'a Endpoints,
    kind: u32,
    word: u64,
    now: u64,
}

/// Returns the tc action for a packet to a VIP that arrived on a client-facing interface or was
/// redirected to it. The caller has checked that the gate is not closed and that the lease is
/// valid.
#[inline(always)]
pub fn ingress(
    frame: &TcContext,
    parsed: &VipPacket,
    group: &'static GateGroup,
    control: &Control,
    word: u64,
    now: u64,
) -> i32 {
    let peer = gate_peer(word);
    let marked = mark(frame);
    if marked == MARK_FROM_PEER {
        frame.set_mark(0);
    }
    // SAFETY: the type consists of plain integers.
    let mut flow: Endpoints = unsafe { zeroed() };
    let kind = hide_from_verifier(classify(frame, parsed, &mut flow), opaque_bits(now));
    let parsed = &parsed.opaque(frame);
    let packet = Packet { frame, parsed, control, group, flow: &flow, kind, word, now };
    let role = gate_role(word);
    let mut from_peer = false;
    let verdict = if role == ROLE_OWNER && peer == 0 {
        packet.accept()
    } else if parsed.network != 14 || !is_untagged_unicast(frame) {
        // A packet that has a VLAN tag or is not unicast to this machine is not steered.
        if role == ROLE_OWNER { PASS | ACCEPTED } else { DROP }
    } else {
        let is_steered = marked == MARK_FROM_PEER || (is_link(control, frame.ifindex()) && is_from_peer(frame, peer));
        from_peer = hide_from_verifier(u32::from(is_steered), opaque_bits(now) & 1) != 0;
        match (from_peer, role) {
            (false, ROLE_OWNER) => packet.on_new_owner(),
            // The target of a move may still have flows from an earlier move. It accepts no new
            // flows directly from clients.
            (false, _) => packet.on_old_owner(),
            (true, ROLE_DRAIN) => packet.steered_to_old_owner(),
            (true, _) => packet.steered_to_new_owner(),
        }
    };
    let decision = Decision {
        verdict: hide_from_verifier(verdict, opaque_bits(now) * 0b100_1001 & VERDICT_MASK),
        from_client: hide_from_verifier(u32::from(!from_peer), opaque_bits(now) & 1) != 0,
        drains: hide_from_verifier(u32::from(role == ROLE_DRAIN), opaque_bits(now) & 1) != 0,
    };
    let packet = Packet { parsed: &parsed.opaque(frame), kind: hide_from_verifier(kind, opaque_bits(now)), ..packet };
    packet.execute(peer, &decision)
}

/// The decision about a packet, which [`Packet::execute`] carries out.
struct Decision {
    verdict: u32,
    from_client: bool,
    drains: bool,
}

impl Packet<'_> {
    /// Returns the recorded owner of a connectionless flow.
    #[inline(always)]
    fn flow_owner(&self) -> u32 {
        hide_from_verifier(flow_owner(&self.flow.key, self.now), opaque_bits(self.now))
    }

    /// Returns the recorded owner of a TCP flow.
    #[inline(always)]
    fn tcp_flow_owner(&self) -> u32 {
        hide_from_verifier(tcp_flow_owner(&self.flow.key, self.group, self.now), opaque_bits(self.now))
    }

    /// Leaves a connectionless flow with the old owner (`theirs`), or gives it to the new one.
    #[inline(always)]
    fn keep_or_claim(&self, theirs: u32, ours: u32) -> u32 {
        // No record names `FLOW_UNKNOWN`, so nothing is kept.
        let theirs = if self.control.drains_only_tcp(self.parsed.slot()) { FLOW_UNKNOWN } else { theirs };
        let theirs = hide_from_verifier(theirs, opaque_bits(self.now));
        hide_from_verifier(
            keep_or_claim(&self.flow.key, self.parsed.slot(), theirs, ours, self.now),
            opaque_bits(self.now),
        )
    }

    /// Whether the old owner has yet to report which connectionless flows it keeps.
    #[inline(always)]
    fn awaits_flows(&self) -> bool {
        let row = tenure_row(self.parsed.slot(), gate_epoch(self.word));
        TENURES.get(row).is_some_and(|tenure| self.now < tenure.flows_awaited.load())
    }

    /// Whether the group is moving back to this node, and the owner may still steer the datagrams of
    /// the previous move's drain here.
    #[inline(always)]
    fn is_returning_target(&self) -> bool {
        // For a target, the last recorded change of role is the end of its drain.
        let drain_ended = self.group.role_changed_at.load();
        gate_role(self.word) == ROLE_RECEIVE && self.group.since.load() < drain_ended + OWNER_LAG_NS
    }

    #[inline(always)]
    fn socket(&self) -> u32 {
        hide_from_verifier(
            socket::lookup(self.frame, self.parsed, self.flow, self.kind == kind::SEGMENT),
            opaque_bits(self.now),
        )
    }

    /// The flow has a local socket. A segment creates a record for the following ones. An ICMP
    /// error does not, because anyone can forge one.
    #[inline(always)]
    fn keep(&self) -> u32 {
        if self.kind == kind::SEGMENT { PASS | recorded(FLOW_SOCKET) } else { PASS }
    }

    /// The flow is unknown here, so it belongs to the peer. The record saves the socket lookup for
    /// its following segments.
    #[inline(always)]
    fn refer(&self) -> u32 {
        if self.kind == kind::SEGMENT { TO_PEER | recorded(FLOW_REFERRED) } else { TO_PEER }
    }

    /// Accepts the packet as part of a local flow.
    #[inline(always)]
    fn accept(&self) -> u32 {
        if matches!(self.kind, kind::SYN | kind::DATAGRAM) {
            PASS | ACCEPTED | recorded(FLOW_LOCAL)
        } else {
            PASS | ACCEPTED
        }
    }

    /// Handles a TCP segment on the new owner. An unknown flow belongs to the old owner.
    #[inline(always)]
    fn segment_on_new_owner(&self) -> u32 {
        let flow_owner = self.tcp_flow_owner();
        match flow_owner {
            FLOW_PEER | FLOW_REFERRED => TO_PEER | known(flow_owner),
            FLOW_UNKNOWN | FLOW_FORMER | FLOW_AGED => match self.socket() {
                // The flow never had a socket, because it ends in NAT or in a container.
                socket::NONE if flow_owner == FLOW_FORMER => PASS,
                socket::NONE | socket::ENDED => self.refer(),
                _ => self.keep(),
            },
            _ => PASS | known(flow_owner),
        }
    }

    /// Handles a packet from a client on the new owner.
    #[inline(always)]
    fn on_new_owner(&self) -> u32 {
        match self.kind {
            kind::SYN | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.segment_on_new_owner(),
            // The old owner will report its flows in a moment. Until then, it also accepts new
            // ones.
            kind::DATAGRAM if self.awaits_flows() && self.flow_owner() == FLOW_UNKNOWN => TO_PEER | recorded(FLOW_PEER),
            kind::DATAGRAM => match self.keep_or_claim(FLOW_PEER, FLOW_LOCAL) {
                flow::KEPT => TO_PEER | known(FLOW_PEER),
                flow::KNOWN => PASS | ACCEPTED | known(FLOW_LOCAL),
                // Leave the flow out of the cache, so that its record will show whether a second
                // packet arrives.
                _ => PASS | ACCEPTED,
            },
            kind::DATAGRAM_ERROR if self.flow_owner() == FLOW_PEER => TO_PEER,
            kind::DATAGRAM_ERROR => PASS,
            _ => self.later_fragment(),
        }
    }

    /// Handles a TCP segment from a client on the old owner.
    #[inline(always)]
    fn segment_on_old_owner(&self) -> u32 {
        let flow_owner = self.tcp_flow_owner();
        match flow_owner {
            FLOW_PEER | FLOW_REFERRED => TO_PEER | known(flow_owner),
            FLOW_SOCKET => PASS | known(flow_owner),
            _ => match self.socket() {
                socket::NONE | socket::ENDED if flow_owner == FLOW_UNKNOWN => self.refer(),
                // If the group returns to this node, the record shows that this flow is still
                // active.
                socket::NONE if self.kind == kind::SEGMENT => self.socketless() | recorded(FLOW_LOCAL),
                socket::NONE => self.socketless(),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
        }
    }

    /// Handles a SYN from a client on the old owner.
    #[inline(always)]
    fn syn_on_old_owner(&self) -> u32 {
        let flow_owner = self.tcp_flow_owner();
        // The SYN is repeated because the reply was lost, and the handshake must end where it
        // began. If an earlier SYN went to the peer, it began there.
        if flow_owner != FLOW_PEER && flow_owner != FLOW_REFERRED && self.socket() == socket::HALF_OPEN {
            return PASS;
        }
        // A new flow belongs to the new owner.
        self.group.new_steered.add(1);
        TO_PEER | if flow_owner == FLOW_PEER { known(flow_owner) } else { recorded(FLOW_PEER) }
    }

    /// Handles a packet from a client on the old owner.
    #[inline(always)]
    fn on_old_owner(&self) -> u32 {
        match self.kind {
            kind::SYN => self.syn_on_old_owner(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.segment_on_old_owner(),
            kind::DATAGRAM => match self.keep_or_claim(FLOW_LOCAL, FLOW_PEER) {
                flow::KEPT => self.socketless() | known(FLOW_LOCAL),
                flow::KNOWN => TO_PEER | known(FLOW_PEER),
                _ => {
                    self.group.new_steered.add(1);
                    TO_PEER | known(FLOW_PEER)
                }
            },
            kind::DATAGRAM_ERROR if self.flow_owner() == FLOW_LOCAL => PASS,
            kind::DATAGRAM_ERROR | kind::QUERY => {
                // The drain lasts while a neighbor still sends its clients' requests here.
                self.group.new_steered.add(u64::from(self.kind == kind::QUERY && self.parsed.protocol == UDP));
                TO_PEER
            }
            _ => self.later_fragment(),
        }
    }

    /// Handles a packet that the old owner has steered to the new owner.
    #[inline(always)]
    fn steered_to_new_owner(&self) -> u32 {
        match self.kind {
            // The owner may not have diverted yet. This node then serves the datagram as part of its
            // drain, which is no claim to the group.
            kind::DATAGRAM if self.is_returning_target() => PASS | recorded(FLOW_LOCAL),
            kind::SYN | kind::DATAGRAM | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.segment_on_new_owner(),
            kind::DATAGRAM_ERROR => PASS,
            kind::LATER if self.fragment() == FLOW_PEER => TO_PEER,
            _ => PASS,
        }
    }

    /// Handles a packet that the new owner has steered to the old owner. A flow that neither node
    /// knows ends here.
    #[inline(always)]
    fn steered_to_old_owner(&self) -> u32 {
        match self.kind {
            // The new owner responds to these from the moment of the diversion, so this node must
            // not.
            kind::SYN | kind::QUERY => DROP,
            kind::DATAGRAM if self.control.drains_only_tcp(self.parsed.slot()) => DROP,
            kind::SEGMENT if self.tcp_flow_owner() == FLOW_SOCKET => PASS | known(FLOW_SOCKET),
            kind::SEGMENT => match self.socket() {
                // As for a client's segment, the record keeps the flow here if the group returns.
                socket::NONE => self.socketless() | recorded(FLOW_LOCAL),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
            kind::DATAGRAM => self.socketless() | recorded(FLOW_LOCAL),
            _ => PASS,
        }
    }

    /// Passes a drained packet that has no local socket. No socket will show when its flow ends, so
    /// the time is recorded.
    #[inline(always)]
    fn socketless(&self) -> u32 {
        self.group.drained_at.store(self.now);
        PASS
    }

    #[inline(always)]
    fn fragment(&self) -> u32 {
        hide_from_verifier(fragment_owner(self.flow, self.parsed, self.now), opaque_bits(self.now))
    }

    /// A later fragment follows the first one. If the first has not been seen, both nodes get the
    /// fragment, and one of them can use it.
    #[inline(always)]
    fn later_fragment(&self) -> u32 {
        match self.fragment() {
            FLOW_PEER => TO_PEER,
            FLOW_LOCAL => PASS,
            _ => BOTH,
        }
    }

    #[inline(always)]
    fn execute(&self, peer: u8, decision: &Decision) -> i32 {
        let (control, verdict) = (self.control, decision.verdict);
        if verdict & ACCEPTED != 0 && self.parsed.tracked != 0 {
            record_tenure(self.parsed.slot(), self.word, self.now);
            if self.parsed.protocol == TCP && self.now > control.last_syn.load() + DELIVERY_INTERVAL_NS {
                control.last_syn.store(self.now);
            }
        }
        if decision.from_client {
            record_delivery(self.parsed, self.word, self.now);
        }
        let flow_owner = verdict >> 3 & 7;
        if verdict & UPDATE_RECORD != 0 {
            record_flow(&self.flow.key, self.parsed.slot(), flow_owner, self.now);
        }
        // An ICMP error is not cached, because its source differs from that of its flow. Neither is
        // a packet on an interface that is also a backplane link, because the peer's packets arrive
        // there too.
        if flow_owner != FLOW_UNKNOWN
            && peer != 0
            && decision.from_client
            && self.kind <= kind::DATAGRAM
            && !is_link(control, self.frame.ifindex())
        {
            cache_flow(self.frame, self.flow, self.parsed.slot(), flow_owner, self.now);
        }
        let mut verdict = verdict & ACTION_MASK;
        // A packet from the peer is sent back only once.
        if verdict == TO_PEER && !decision.from_client {
            let is_final = hop_limit::read(self.frame) == HOP_LIMIT_FINAL;
            if is_final || !hop_limit::write(self.frame, HOP_LIMIT_FINAL) {
                verdict = PASS;
            }
        }
        if verdict == DROP {
            self.group.dropped_ingress.add(1);
            return self.frame.drop();
        }
        if self.parsed.fragment == FIRST {
            let flow_owner = if verdict == TO_PEER { FLOW_PEER } else { FLOW_LOCAL };
            record_fragment(self.flow, self.parsed, flow_owner, self.now);
        }
        if verdict == BOTH && copy(self.frame, control, peer, self.now) {
            self.group.steered.add(1);
        }
        if verdict == TO_PEER {
            let back = !decision.from_client;
            if let Some(action) = send(self.frame, control, peer, self.now) {
                if back {
                    self.group.bounced.add(1);
                } else {
                    self.group.steered.add(1);
                }
                return action;
            }
            self.group.no_path.add(1);
            // The kernel would reset a connection that it does not know, although the peer may return.
            // The client sends the segment again.
            if decision.drains || self.kind == kind::SEGMENT {
                return self.frame.drop();
            }
        }
        if !decision.from_client {
            self.group.taken.add(1);
        }
        if decision.drains {
            self.group.drained.add(1);
        }
        self.frame.pass()
    }
}

/// Later fragments have no transport header, so they must be distinguished from the first.
const _: () = assert!(FIRST != LATER);
