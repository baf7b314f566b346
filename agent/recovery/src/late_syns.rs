//! Holds the SYNs that a gate has dropped, until the node that serves next can accept them. Each client would
//! otherwise wait a second for its retransmission.
//!
//! A node that regains its lease delivers them to itself. One that has lost the group sends them to the group's
//! other nodes, over the channel, which passes any network.
//!
//! ```text
//! message  0xc1 | 0x80 | (length u8 | IP packet)*
//! ```

use std::{collections::HashMap, net::IpAddr};

use baton_ebpf::late_syn::HOLD_NS;
use baton_types::{gate::GateRole, ids::Nanos};

use crate::{connection::Key, replication::message::MAGIC, segment};

/// The replication has no such kind of message, so an earlier version ignores it.
const HEADER: [u8; 2] = [MAGIC, 0x80];
/// The most SYNs that are held. Further clients wait for their retransmission.
const SYNS_MAX: usize = 16_384;
const SYNS_PER_MESSAGE: usize = 100;

/// Whose gate has dropped a SYN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Own,
    Peer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Deliver,
    Send,
    Wait,
    Discard,
}

impl Fate {
    /// `accepts` says whether this node has the lease and the VIP.
    pub const fn of(origin: Origin, role: GateRole, accepts: bool) -> Self {
        match (role, origin) {
            (GateRole::Owner { .. }, _) if accepts => Self::Deliver,
            (GateRole::Owner { .. }, _) => Self::Wait,
            (_, Origin::Own) => Self::Send,
            // The owner has accepted the SYN. A second node that did so too would reset that connection.
            (GateRole::Receive { .. }, Origin::Peer) => Self::Discard,
            (GateRole::Closed | GateRole::Drain { .. }, Origin::Peer) => Self::Wait,
        }
    }
}

#[derive(Debug)]
struct Held {
    packet: Vec<u8>,
    origin: Origin,
    until: Nanos,
}

/// A SYN that has stopped waiting.
#[derive(Debug, PartialEq, Eq)]
pub struct Released {
    pub vip: IpAddr,
    pub packet: Vec<u8>,
    pub fate: Fate,
}

/// The newest SYN of each connection.
#[derive(Debug, Default)]
pub struct LateSyns(HashMap<(IpAddr, Key), Held>);

impl LateSyns {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Holds an IP packet, if it is a SYN without data.
    pub fn hold(&mut self, now: Nanos, origin: Origin, packet: &[u8]) {
        if self.0.len() < SYNS_MAX
            && let Some(connection) = segment::parse_bare_syn(packet)
        {
            let held = Held { packet: segment::with_whole_checksum(packet), origin, until: now + HOLD_NS };
            self.0.insert((connection.vip, connection.key), held);
        }
    }

    /// Holds the SYNs in a peer's message. Returns false for any other kind of message.
    pub fn receive(&mut self, now: Nanos, message: &[u8]) -> bool {
        let Some(mut rest) = message.strip_prefix(&HEADER) else { return false };
        while let Some((packet, more)) = rest.split_first().and_then(|(len, it)| it.split_at_checked((*len).into())) {
            self.hold(now, Origin::Peer, packet);
            rest = more;
        }
        true
    }

    /// Removes the SYNs that need not wait, and returns those that are not too old.
    pub fn release(&mut self, now: Nanos, mut fate_of: impl FnMut(IpAddr, Origin) -> Fate) -> Vec<Released> {
        let mut released = Vec::new();
        self.0.retain(|(vip, _), held| {
            let fate = if now < held.until { fate_of(*vip, held.origin) } else { Fate::Discard };
            if matches!(fate, Fate::Deliver | Fate::Send) {
                released.push(Released { vip: *vip, packet: std::mem::take(&mut held.packet), fate });
            }
            fate == Fate::Wait
        });
        released
    }
}

/// Returns the messages that carry these packets.
pub fn encode(packets: &[Vec<u8>]) -> impl Iterator<Item = Vec<u8>> {
    packets.chunks(SYNS_PER_MESSAGE).map(|packets| {
        let records = packets.iter().flat_map(|packet| [packet.len() as u8].into_iter().chain(packet.iter().copied()));
        HEADER.into_iter().chain(records).collect()
    })
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("late_syns", |bytes| _ = LateSyns::default().receive(0, &[&HEADER, bytes].concat()));

#[cfg(test)]
mod tests {
    use baton_types::ids::VoterId;
    use etherparse::PacketBuilder;

    use super::*;

    fn syn(port: u16) -> Vec<u8> {
        let mut bytes = Vec::new();
        let ip = PacketBuilder::ipv4([198, 51, 100, 7], [192, 0, 2, 100], 64);
        ip.tcp(port, 80, 1, 1024).syn().write(&mut bytes, &[]).unwrap();
        bytes
    }

    fn release(syns: &mut LateSyns, now: Nanos, role: GateRole, accepts: bool) -> Vec<(Fate, Vec<u8>)> {
        let released = syns.release(now, |_, origin| Fate::of(origin, role, accepts));
        released.into_iter().map(|it| (it.fate, it.packet)).collect()
    }

    const OWNER: GateRole = GateRole::Owner { steer: None };

    #[test]
    fn an_owner_that_regains_its_lease_accepts_each_connection_once() {
        let mut syns = LateSyns::default();
        (0..2).for_each(|now| syns.hold(now, Origin::Own, &syn(1)));
        assert_eq!(release(&mut syns, 2, OWNER, false), []);
        assert_eq!(release(&mut syns, 3, OWNER, true), [(Fate::Deliver, syn(1))]);
        assert!(syns.is_empty());
    }

    #[test]
    fn a_peers_syn_waits_for_a_takeover_and_is_never_sent_on() {
        let holding = || {
            let mut syns = LateSyns::default();
            assert!(encode(&[syn(1)]).all(|message| syns.receive(0, &message)));
            assert_eq!(release(&mut syns, 1, GateRole::Closed, false), []);
            syns
        };
        assert_eq!(release(&mut holding(), 2, OWNER, true), [(Fate::Deliver, syn(1))]);
        assert_eq!(release(&mut holding(), HOLD_NS, OWNER, true), []);
        let mut target = holding();
        assert_eq!(release(&mut target, 2, GateRole::Receive { from: VoterId(2) }, false), []);
        assert!(target.is_empty());
    }

    #[test]
    fn a_flood_is_bounded_and_sent_on_by_a_node_that_has_lost_the_group() {
        let mut syns = LateSyns::default();
        (0..20_000).for_each(|port| syns.hold(0, Origin::Own, &syn(port)));
        let released = release(&mut syns, 1, GateRole::Drain { to: VoterId(2) }, false);
        assert!(released.len() == SYNS_MAX && released.iter().all(|(fate, _)| *fate == Fate::Send));
    }
}
