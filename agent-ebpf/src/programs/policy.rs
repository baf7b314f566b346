//! What becomes of a packet to a VIP that may concern two nodes: the old owner of a move, which keeps the flows it has, and
//! the new one. The table of docs/concepts/connection-draining.md, row by row.
//!
//! ```text
//!              client ──► front of the new owner ──── not known ───► backplane ──► old owner: passes
//!              client ──► front of the old owner ──── new, or not known ─► backplane ──► new owner: passes if new or known,
//!                                                                                        else back, as final: passes
//! ```

use aya_ebpf::programs::TcContext;
use baton_ebpf::{
    index::forgotten,
    layout::{Control, GateGroup, ROLE_DRAIN, ROLE_OWNER, gate_epoch, gate_peer, gate_role, tenure_row},
    steering::{
        HOME_AGED, HOME_FORMER, HOME_LOCAL, HOME_PEER, HOME_REFERRED, HOME_SOCKET, HOME_UNKNOWN, MARK_FINAL, MARK_TAKEN,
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

/// What is to become of the packet. Numbers rather than an enumeration, so that they can be blurred.
const PASS: u32 = 0;
const DROP: u32 = 1;
const TO_PEER: u32 = 2;
/// It passes, and the peer gets a copy.
const BOTH: u32 = 3;
/// The bits of these.
const FATE: u32 = 3;
/// Beside one of them: a flow was accepted.
const ACCEPTED: u32 = 4;
/// Beside [`known`]: the record does not say so yet.
const NEWS: u32 = 1 << 6;
/// All bits.
const VERDICT: u32 = 0x7f;

/// Beside one of them: whose the flow is by the record.
#[inline(always)]
const fn known(home: u32) -> u32 {
    home << 3
}

/// Beside one of them: what is to be recorded of the flow. It is done at one place, since the verifier follows each of them.
#[inline(always)]
const fn noted(home: u32) -> u32 {
    known(home) | NEWS
}

/// Zero, which the verifier takes for any three bits: the boot clock needs 73 years to get there. What is blurred by it is
/// checked once, and not once more for each way in which it was found: the ways multiply.
#[inline(always)]
const fn blur(now: u64) -> u32 {
    (now >> 61) as u32
}

/// A packet under judgement.
struct Case<'a> {
    frame: &'a TcContext,
    found: &'a Found,
    group: &'static GateGroup,
    flow: &'a Ends,
    kind: u32,
    word: u64,
    now: u64,
}

/// Decides about a packet to a VIP that came by a front, or was handed in there. The role is not the closed one, and the lease
/// holds.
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
    if marked == MARK_TAKEN || marked == MARK_FINAL {
        frame.set_mark(0);
    }
    // SAFETY: plain integers.
    let mut flow: Ends = unsafe { blank() };
    let kind = forgotten(classify(frame, found, &mut flow), blur(now));
    let found = &found.blurred(frame);
    let case = Case { frame, found, group, flow: &flow, kind, word, now };
    let role = gate_role(word);
    let mut origin = came::FRONT;
    let verdict = if role == ROLE_OWNER && peer == 0 {
        case.accept()
    } else if found.network != 14 || !is_plain(frame) {
        // What is tagged, or not for this machine alone, is not steered.
        if role == ROLE_OWNER { PASS | ACCEPTED } else { DROP }
    } else {
        origin = forgotten(steer::origin(frame, control, peer, marked), blur(now) & 3);
        match (origin, role) {
            (came::FRONT, ROLE_OWNER) => case.owner(),
            // The next owner may have flows of its own, from before an earlier move; it takes nothing new by its front.
            (came::FRONT, _) => case.drain(),
            (_, ROLE_DRAIN) => case.returned(),
            (came::FINAL, _) => PASS,
            _ => case.taken(),
        }
    };
    let end = End {
        verdict: forgotten(verdict, blur(now) * 0b100_1001 & VERDICT),
        came_by_front: forgotten(u32::from(origin == came::FRONT), blur(now) & 1) != 0,
        drains: forgotten(u32::from(role == ROLE_DRAIN), blur(now) & 1) != 0,
    };
    let case = Case { found: &found.blurred(frame), kind: forgotten(kind, blur(now)), ..case };
    case.carry_out(control, peer, &end)
}

/// What was decided about it, as [`Case::carry_out`] needs it.
struct End {
    verdict: u32,
    came_by_front: bool,
    drains: bool,
}

impl Case<'_> {
    /// Whose a datagram's flow is by the record.
    #[inline(always)]
    fn home(&self) -> u32 {
        forgotten(home(&self.flow.key, self.now), blur(self.now))
    }

    /// Whose a segment's flow is by the record.
    #[inline(always)]
    fn tcp_home(&self) -> u32 {
        forgotten(tcp_home(&self.flow.key, self.group, self.now), blur(self.now))
    }

    #[inline(always)]
    fn settle(&self, theirs: u32, ours: u32) -> u32 {
        forgotten(settle(&self.flow.key, self.found.slot(), theirs, ours, self.now), blur(self.now))
    }

    /// Whether the old owner has still to tell which flows without connections are its own.
    #[inline(always)]
    fn awaits_flows(&self) -> bool {
        let row = tenure_row(self.found.slot(), gate_epoch(self.word));
        TENURES.get(row).is_some_and(|tenure| self.now < tenure.flows_awaited.load())
    }

    #[inline(always)]
    fn socket(&self) -> u32 {
        forgotten(socket::lookup(self.frame, self.found, self.flow, self.kind == kind::SEGMENT), blur(self.now))
    }

    /// The flow has a socket here: its next segments are known by the record. Anybody can make up an error about a flow.
    #[inline(always)]
    fn keep(&self) -> u32 {
        if self.kind == kind::SEGMENT { PASS | noted(HOME_SOCKET) } else { PASS }
    }

    /// The flow is not known here, so it is the peer's, and its next segments cost no look for a socket.
    #[inline(always)]
    fn refer(&self) -> u32 {
        if self.kind == kind::SEGMENT { TO_PEER | noted(HOME_REFERRED) } else { TO_PEER }
    }

    /// This node takes the packet as one of a flow of its own.
    #[inline(always)]
    fn accept(&self) -> u32 {
        if matches!(self.kind, kind::SYN | kind::DATAGRAM) {
            PASS | ACCEPTED | noted(HOME_LOCAL)
        } else {
            PASS | ACCEPTED
        }
    }

    /// A segment at the new owner: what it does not know is the old owner's.
    #[inline(always)]
    fn claim(&self) -> u32 {
        let home = self.tcp_home();
        match home {
            HOME_PEER | HOME_REFERRED => TO_PEER | known(home),
            HOME_UNKNOWN | HOME_FORMER | HOME_AGED => match self.socket() {
                // It never had one, and ends in NAT or a container.
                socket::NONE if home == HOME_FORMER => PASS,
                socket::NONE | socket::ENDED => self.refer(),
                _ => self.keep(),
            },
            _ => PASS | known(home),
        }
    }

    /// By the front of the new owner.
    #[inline(always)]
    fn owner(&self) -> u32 {
        match self.kind {
            kind::SYN | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.claim(),
            // Whose it is will be told in a moment, and the old owner takes new ones as well.
            kind::DATAGRAM if self.awaits_flows() && self.home() == HOME_UNKNOWN => TO_PEER | noted(HOME_PEER),
            kind::DATAGRAM => match self.settle(HOME_PEER, HOME_LOCAL) {
                flow::KEPT => TO_PEER | known(HOME_PEER),
                flow::KNOWN => PASS | ACCEPTED | known(HOME_LOCAL),
                // The record is to tell that there was a second one.
                _ => PASS | ACCEPTED,
            },
            kind::DATAGRAM_ERROR if self.home() == HOME_PEER => TO_PEER,
            kind::DATAGRAM_ERROR => PASS,
            _ => self.later(),
        }
    }

    /// A segment by the front of the old owner.
    #[inline(always)]
    fn segment(&self) -> u32 {
        let home = self.tcp_home();
        match home {
            HOME_PEER | HOME_REFERRED => TO_PEER | known(home),
            HOME_SOCKET => PASS | known(home),
            _ => match self.socket() {
                socket::NONE | socket::ENDED if home == HOME_UNKNOWN => self.refer(),
                // Should the group come back, it is known that this one lives.
                socket::NONE if self.kind == kind::SEGMENT => self.socketless() | noted(HOME_LOCAL),
                socket::NONE => self.socketless(),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
        }
    }

    /// A SYN by the front of the old owner.
    #[inline(always)]
    fn refuse(&self) -> u32 {
        let home = self.tcp_home();
        // It is repeated because the answer was lost: the handshake ends where it began. What went to the peer before began there.
        if home != HOME_PEER && home != HOME_REFERRED && self.socket() == socket::HALF_OPEN {
            return PASS;
        }
        // A new flow is the new owner's.
        self.group.new_steered.add(1);
        TO_PEER | if home == HOME_PEER { known(home) } else { noted(HOME_PEER) }
    }

    /// By the front of the old owner.
    #[inline(always)]
    fn drain(&self) -> u32 {
        match self.kind {
            kind::SYN => self.refuse(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.segment(),
            kind::DATAGRAM => match self.settle(HOME_LOCAL, HOME_PEER) {
                flow::KEPT => self.socketless() | known(HOME_LOCAL),
                flow::KNOWN => TO_PEER | known(HOME_PEER),
                _ => {
                    self.group.new_steered.add(1);
                    TO_PEER | known(HOME_PEER)
                }
            },
            kind::DATAGRAM_ERROR if self.home() == HOME_LOCAL => PASS,
            kind::DATAGRAM_ERROR | kind::QUERY => {
                // The drain lasts while a neighbor still sends its clients' requests here.
                self.group.new_steered.add(u64::from(self.kind == kind::QUERY && self.found.protocol == UDP));
                TO_PEER
            }
            _ => self.later(),
        }
    }

    /// Over the backplane, from the old owner to the next one.
    #[inline(always)]
    fn taken(&self) -> u32 {
        match self.kind {
            kind::SYN | kind::DATAGRAM | kind::QUERY => self.accept(),
            kind::SEGMENT | kind::SEGMENT_ERROR => self.claim(),
            kind::DATAGRAM_ERROR => PASS,
            kind::LATER if self.fragment() == HOME_PEER => TO_PEER,
            _ => PASS,
        }
    }

    /// Over the backplane, from the new owner to the old one: the home of what is known to neither.
    #[inline(always)]
    fn returned(&self) -> u32 {
        match self.kind {
            // The next owner answers these from the moment of the diversion, so this node must not.
            kind::SYN | kind::QUERY => DROP,
            kind::SEGMENT if self.tcp_home() == HOME_SOCKET => PASS | known(HOME_SOCKET),
            kind::SEGMENT => match self.socket() {
                socket::NONE => self.socketless(),
                socket::ENDED => PASS,
                _ => self.keep(),
            },
            kind::DATAGRAM => self.socketless() | noted(HOME_LOCAL),
            _ => PASS,
        }
    }

    /// A packet of a drain that no socket's end will tell of.
    #[inline(always)]
    fn socketless(&self) -> u32 {
        self.group.drained_at.store(self.now);
        PASS
    }

    #[inline(always)]
    fn fragment(&self) -> u32 {
        forgotten(fragment_home(self.flow, self.found, self.now), blur(self.now))
    }

    /// A later fragment follows its first one; where that has not come by, both nodes get it, and one can use it.
    #[inline(always)]
    fn later(&self) -> u32 {
        match self.fragment() {
            HOME_PEER => TO_PEER,
            HOME_LOCAL => PASS,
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
        // An error has another source than the flow that it is about, and by a device that is a link, too, the peer's packets come.
        if home != HOME_UNKNOWN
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
            let home = if verdict == TO_PEER { HOME_PEER } else { HOME_LOCAL };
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

/// Later fragments have no transport header to be judged by.
const _: () = assert!(FIRST != LATER);
