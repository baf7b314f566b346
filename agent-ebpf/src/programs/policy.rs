//! Decides which node gets a packet to a VIP during a planned move. The old owner keeps its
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
    layout::{Control, GateGroup, ROLE_DRAIN, ROLE_OWNER, gate_epoch, gate_peer, gate_role, tenure_row},
    steering::{
        FLOW_AGED, FLOW_FORMER, FLOW_LOCAL, FLOW_PEER, FLOW_REFERRED, FLOW_SOCKET, FLOW_UNKNOWN, MARK_FINAL,
        MARK_FROM_PEER,
    },
};

use super::{
    blank::blank,
    express::remember,
    flow::{self, Ends, classify, fragment_home, home, kind, note, note_fragment, settle, tcp_home},
    frame::{Frame, UDP, is_plain, mark},
    gate::record,
    maps::TENURES,
    socket,
    steer::{self, came, copy, is_link, send},
    vip::{FIRST, Found, LATER},
};

/// The actions in a verdict. These are integers so that we can hide their exact value from the BPF
/// verifier, which would otherwise explore each path separately and hit its complexity limit.
const PASS: u32 = 0;
const DROP: u32 = 1;
const TO_PEER: u32 = 2;
/// The packet passes, and the peer gets a copy.
const BOTH: u32 = 3;
/// The bits of a verdict that hold the action.
const FATE: u32 = 3;
/// A verdict flag: this node accepted a flow.
const ACCEPTED: u32 = 4;
/// A verdict flag: the flow owner in the verdict must be written to the flow's record.
const NEWS: u32 = 1 << 6;
/// All bits of a verdict.
const VERDICT: u32 = 0x7f;

/// Returns the verdict bits for a flow owner that is already on record.
#[inline(always)]
const fn known(home: u32) -> u32 {
    home << 3
}

/// Returns the verdict bits for a flow owner that must be recorded. The record is written in only
/// one place, because the verifier would check each place separately.
#[inline(always)]
const fn noted(home: u32) -> u32 {
    known(home) | NEWS
}

/// Returns a zero that the verifier treats as three unknown bits. The boot clock takes 73 years to
/// reach these bits.
///
/// Code that uses a value hidden with this zero is verified once, instead of once for each path
/// that computed the value. Otherwise, the numbers of paths would multiply.
#[inline(always)]
const fn blur(now: u64) -> u32 {
    (now >> 61) as u32
}

/// A packet to a VIP, with everything that the decision about it needs.
struct Case<'a> {
    frame: &'a TcContext,
    found: &'a Found,
    group: &'static GateGroup,
    flow: &'a Ends,
    kind: u32,
    word: u64,
    now: u64,
}

/// Returns the tc action for a packet to a VIP that arrived on a client-facing interface or was
/// redirected to it. The caller has checked that the gate is not closed and that the lease is
/// valid.
#[inline(always)]
pub fn arrive(
    frame: &TcContext,
    found: &Found,
    group: &'static GateGroup,
    control: &Control,
    word: u64,
    now: u64,
) -> i32 {
    let peer = gate_peer(word);
    let marked = mark(frame);
    if marked == MARK_FROM_PEER || marked == MARK_FINAL {
        frame.set_mark(0);
    }
    // SAFETY: the type consists of plain integers.
    let mut flow: Ends = unsafe { blank() };
    let kind = hide_from_verifier(classify(frame, found, &mut flow), blur(now));
    let found = &found.blurred(frame);
    let case = Case { frame, found, group, flow: &flow, kind, word, now };
    let role = gate_role(word);
    let mut origin = came::FRONT;
    let verdict = if role == ROLE_OWNER && peer == 0 {
        case.accept()
    } else if found.network != 14 || !is_plain(frame) {
        // A packet that has a VLAN tag or is not unicast to this machine is not steered.
        if role == ROLE_OWNER { PASS | ACCEPTED } else { DROP }
    } else {
        origin = hide_from_verifier(steer::origin(frame, control, peer, marked), blur(now) & 3);
        match (origin, role) {
            (came::FRONT, ROLE_OWNER) => case.owner(),
            // The target of a move may still have flows from an earlier move. It accepts no new
            // flows directly from clients.
            (came::FRONT, _) => case.drain(),
            (_, ROLE_DRAIN) => case.returned(),
            (came::FINAL, _) => PASS,
            _ => case.taken(),
        }
    };
    let end = End {
        verdict: hide_from_verifier(verdict, blur(now) * 0b100_1001 & VERDICT),
        came_by_front: hide_from_verifier(u32::from(origin == came::FRONT), blur(now) & 1) != 0,
        drains: hide_from_verifier(u32::from(role == ROLE_DRAIN), blur(now) & 1) != 0,
    };
    let case = Case { found: &found.blurred(frame), kind: hide_from_verifier(kind, blur(now)), ..case };
    case.carry_out(control, peer, &end)
}

/// The decision about a packet, which [`Packet::execute`] carries out.
struct End {
    verdict: u32,
    came_by_front: bool,
    drains: bool,
}

impl Case<'_> {
    /// Returns the recorded owner of a connectionless flow.
    #[inline(always)]
    fn home(&self) -> u32 {
        hide_from_verifier(home(&self.flow.key, self.now), blur(self.now))
    }

    /// Returns the recorded owner of a TCP flow.
    #[inline(always)]
    fn tcp_home(&self) -> u32 {
        hide_from_verifier(tcp_home(&self.flow.key, self.group, self.now), blur(self.now))
    }

    #[inline(always)]
    fn settle(&self, theirs: u32, ours: u32) -> u32 {
        hide_from_verifier(settle(&self.flow.key, self.found.slot(), theirs, ours, self.now), blur(self.now))
    }

    /// Whether the old owner has yet to report which connectionless flows it keeps.
    #[inline(always)]
    fn awaits_flows(&self) -> bool {
        let row = tenure_row(self.found.slot(), gate_epoch(self.word));
        TENURES.get(row).is_some_and(|tenure| self.now < tenure.flows_awaited.load())
    }

    #[inline(always)]
    fn socket(&self) -> u32 {
        hide_from_verifier(
            socket::lookup(self.frame, self.found, self.flow, self.kind == kind::SEGMENT),
            blur(self.now),
        )
    }

    /// The flow has a local socket. A segment creates a record for the following ones. An ICMP
    /// error does not, because anyone can forge one.
    #[inline(always)]
    fn keep(&self) -> u32 {
        if self.kind == kind::SEGMENT { PASS | noted(FLOW_SOCKET) } else { PASS }
    }

    /// The flow is unknown here, so it belongs to the peer. The record saves the socket lookup for
    /// its following segments.
    #[inline(always)]
    fn refer(&self) -> u32 {
        if self.kind == kind::SEGMENT { TO_PEER | noted(FLOW_REFERRED) } else { TO_PEER }
    }

    /// Accepts the packet as part of a local flow.
    #[inline(always)]
    fn accept(&self) -> u32 {
        if matches!(self.kind, kind::SYN | kind::DATAGRAM) {
            PASS | ACCEPTED | noted(FLOW_LOCAL)
        } else {
            PASS | ACCEPTED
        }
    }

    /// Handles a TCP segment on the new owner. An unknown flow belongs to the old owner.
    #[inline(always)]
    fn claim(&self) -> u32 {
        let home = self.tcp_home();
        match home {
            FLOW_PEER | FLOW_REFERRED => TO_PEER | known(home),
            FLOW_UNKNOWN | FLOW_FORMER | FLOW_AGED => match self.socket() {
                // The flow never had a socket, because it ends in NAT or in a container.
                socket::NONE if home == FLOW_FORMER => PASS,
                socket::NONE | socket::ENDED => self.refer(),
                _ => self.keep(),
            },
            _ => PASS | known(home),
        }
    }

    /// Handles a packet from a client on the new owner.
    #[inline(always)]
    fn owner(&self) -> u32 {
        match self.kind {
            kind::SYN | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.claim(),
            // The old owner will report its flows in a moment. Until then, it also accepts new
            // ones.
            kind::DATAGRAM if self.awaits_flows() && self.home() == FLOW_UNKNOWN => TO_PEER | noted(FLOW_PEER),
            kind::DATAGRAM => match self.settle(FLOW_PEER, FLOW_LOCAL) {
                flow::KEPT => TO_PEER | known(FLOW_PEER),
                flow::KNOWN => PASS | ACCEPTED | known(FLOW_LOCAL),
                // Leave the flow out of the cache, so that its record will show whether a second
                // packet arrives.
                _ => PASS | ACCEPTED,
            },
            kind::DATAGRAM_ERROR if self.home() == FLOW_PEER => TO_PEER,
            kind::DATAGRAM_ERROR => PASS,
            _ => self.later(),
        }
    }

    /// Handles a TCP segment from a client on the old owner.
    #[inline(always)]
    fn segment(&self) -> u32 {
        let home = self.tcp_home();
        match home {
            FLOW_PEER | FLOW_REFERRED => TO_PEER | known(home),
            FLOW_SOCKET => PASS | known(home),
            _ => match self.socket() {
                socket::NONE | socket::ENDED if home == FLOW_UNKNOWN => self.refer(),
                // If the group returns to this node, the record shows that this flow is still
                // active.
                socket::NONE if self.kind == kind::SEGMENT => self.socketless() | noted(FLOW_LOCAL),
                socket::NONE => self.socketless(),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
        }
    }

    /// Handles a SYN from a client on the old owner.
    #[inline(always)]
    fn refuse(&self) -> u32 {
        let home = self.tcp_home();
        // The SYN is repeated because the reply was lost, and the handshake must end where it
        // began. If an earlier SYN went to the peer, it began there.
        if home != FLOW_PEER && home != FLOW_REFERRED && self.socket() == socket::HALF_OPEN {
            return PASS;
        }
        // A new flow belongs to the new owner.
        self.group.new_steered.add(1);
        TO_PEER | if home == FLOW_PEER { known(home) } else { noted(FLOW_PEER) }
    }

    /// Handles a packet from a client on the old owner.
    #[inline(always)]
    fn drain(&self) -> u32 {
        match self.kind {
            kind::SYN => self.refuse(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.segment(),
            kind::DATAGRAM => match self.settle(FLOW_LOCAL, FLOW_PEER) {
                flow::KEPT => self.socketless() | known(FLOW_LOCAL),
                flow::KNOWN => TO_PEER | known(FLOW_PEER),
                _ => {
                    self.group.new_steered.add(1);
                    TO_PEER | known(FLOW_PEER)
                }
            },
            kind::DATAGRAM_ERROR if self.home() == FLOW_LOCAL => PASS,
            kind::DATAGRAM_ERROR | kind::QUERY => {
                // The drain lasts while a neighbor still sends its clients' requests here.
                self.group.new_steered.add(u64::from(self.kind == kind::QUERY && self.found.protocol == UDP));
                TO_PEER
            }
            _ => self.later(),
        }
    }

    /// Handles a packet that the old owner has steered to the new owner.
    #[inline(always)]
    fn taken(&self) -> u32 {
        match self.kind {
            kind::SYN | kind::DATAGRAM | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.claim(),
            kind::DATAGRAM_ERROR => PASS,
            kind::LATER if self.fragment() == FLOW_PEER => TO_PEER,
            _ => PASS,
        }
    }

    /// Handles a packet that the new owner has steered to the old owner. A flow that neither node
    /// knows ends here.
    #[inline(always)]
    fn returned(&self) -> u32 {
        match self.kind {
            // The new owner responds to these from the moment of the diversion, so this node must
            // not.
            kind::SYN | kind::QUERY => DROP,
            kind::SEGMENT if self.tcp_home() == FLOW_SOCKET => PASS | known(FLOW_SOCKET),
            kind::SEGMENT => match self.socket() {
                socket::NONE => self.socketless(),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
            kind::DATAGRAM => self.socketless() | noted(FLOW_LOCAL),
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
        hide_from_verifier(fragment_home(self.flow, self.found, self.now), blur(self.now))
    }

    /// A later fragment follows the first one. If the first has not been seen, both nodes get the
    /// fragment, and one of them can use it.
    #[inline(always)]
    fn later(&self) -> u32 {
        match self.fragment() {
            FLOW_PEER => TO_PEER,
            FLOW_LOCAL => PASS,
            _ => BOTH,
        }
    }

    #[inline(always)]
    fn carry_out(&self, control: &Control, peer: u8, end: &End) -> i32 {
        let verdict = end.verdict;
        if verdict & ACCEPTED != 0 && self.found.counts != 0 {
            record(self.found.slot(), self.word, false, self.now);
        }
        let home = verdict >> 3 & 7;
        if verdict & NEWS != 0 {
            note(&self.flow.key, self.found.slot(), home, self.now);
        }
        // An ICMP error is not cached, because its source differs from that of its flow. Neither is
        // a packet on an interface that is also a backplane link, because the peer's packets arrive
        // there too.
        if home != FLOW_UNKNOWN
            && peer != 0
            && end.came_by_front
            && self.kind <= kind::DATAGRAM
            && !is_link(control, self.frame.ifindex())
        {
            remember(self.frame, self.flow, self.found.slot(), home, self.now);
        }
        let verdict = verdict & FATE;
        if verdict == DROP {
            self.group.dropped_ingress.add(1);
            return self.frame.drop();
        }
        if self.found.fragment == FIRST {
            let home = if verdict == TO_PEER { FLOW_PEER } else { FLOW_LOCAL };
            note_fragment(self.flow, self.found, home, self.now);
        }
        if verdict == BOTH && copy(self.frame, control, peer, self.now) {
            self.group.steered.add(1);
        }
        if verdict == TO_PEER {
            let back = !end.came_by_front;
            if let Some(action) = send(self.frame, control, peer, back, self.now) {
                if back {
                    self.group.bounced.add(1);
                } else {
                    self.group.steered.add(1);
                }
                return action;
            }
            self.group.no_path.add(1);
            if end.drains {
                return self.frame.drop();
            }
        }
        if !end.came_by_front {
            self.group.taken.add(1);
        }
        if end.drains {
            self.group.drained.add(1);
        }
        self.frame.pass()
    }
}

/// Later fragments have no transport header, so they must be distinguished from the first.
const _: () = assert!(FIRST != LATER);
