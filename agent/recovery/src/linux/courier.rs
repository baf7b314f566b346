//! Reads the [`LateSyns`] from the gate, and sends or delivers them.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    os::fd::{AsFd as _, BorrowedFd},
};

use aya::maps::{MapData, RingBuf};
use baton_ebpf::late_syn::{MARK_TURN_AROUND, Record};
use baton_netlink::{RequestSocket, link};
use baton_types::ids::{MILLISECOND, Nanos, VoterId};
use socket2::{Domain, Socket, Type};
use tracing::{debug, info};

use super::packet;
use crate::{
    Agent,
    engine::Engine,
    late_syns::{self, Fate, LateSyns, Origin, Released},
    sweep::Hop,
};

/// Nothing reports that a lease has returned.
const LEASE_CHECK_INTERVAL: Nanos = 10 * MILLISECOND;
/// The most SYNs that one step reads, so that a flood cannot stall the thread's other work.
const READS_MAX: usize = 1_024;

pub struct Courier {
    me: VoterId,
    /// `None` without BPF, where nothing could deliver a SYN either.
    ring: Option<RingBuf<MapData>>,
    syns: LateSyns,
    /// It stays open, because closing a packet socket takes an RCU grace period.
    socket: Option<Socket>,
}

impl Courier {
    pub fn new(me: VoterId, ring: Option<RingBuf<MapData>>) -> Self {
        Self { me, ring, syns: LateSyns::default(), socket: None }
    }

    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.ring.as_ref().map(|ring| ring.as_fd())
    }

    /// Returns whether a peer's message was for the courier.
    pub fn receive_message(&mut self, now: Nanos, message: &[u8]) -> bool {
        self.ring.is_some() && self.syns.receive(now, message)
    }

    /// Takes the SYNs from the gate. `is_relayed` says that the [`Relay`](crate::relay::Relay) has them too.
    pub fn read(&mut self, now: Nanos, is_relayed: bool) {
        let Some(ring) = &mut self.ring else { return };
        for _ in 0..READS_MAX {
            let Some(record) = ring.next() else { break };
            if !is_relayed && let Some(packet) = Record::packet_in(&record) {
                self.syns.hold(now, Origin::Own, packet);
            }
        }
    }

    /// Returns when to continue.
    pub fn step(&mut self, now: Nanos, engine: &Engine<impl Agent>) -> Option<Nanos> {
        if self.syns.is_empty() {
            return None;
        }
        let holds_lease = engine.agent().holds_lease();
        let released = self.syns.release(now, |vip, origin| match engine.state_of(vip) {
            Some((_, role, is_serving)) => Fate::of(origin, role, is_serving && holds_lease),
            None => Fate::Discard,
        });
        let mut by_vip: BTreeMap<(IpAddr, bool), Vec<Vec<u8>>> = BTreeMap::new();
        for Released { vip, packet, fate } in released {
            by_vip.entry((vip, fate == Fate::Deliver)).or_default().push(packet);
        }
        for ((vip, is_delivered), packets) in by_vip {
            let Some((group, ..)) = engine.state_of(vip) else { continue };
            if !is_delivered {
                for message in late_syns::encode(&packets) {
                    let others = group.nodes.iter().filter(|node| **node != self.me);
                    others.for_each(|node| engine.agent().send(*node, &message));
                }
            } else if let Some((_, interface)) = group.interfaces.iter().find(|(address, _)| *address == vip) {
                match self.deliver(vip, interface, &packets) {
                    Ok(()) => info!(%vip, count = packets.len(), "accepted connection attempts that a gate had held"),
                    Err(error) => debug!(%vip, %error, "cannot deliver connection attempts"),
                }
            }
        }
        (!self.syns.is_empty() && !holds_lease).then_some(now + LEASE_CHECK_INTERVAL)
    }

    /// Makes the packets arrive on the VIP's interface, where the gate and the firewall see them like any others.
    fn deliver(&mut self, vip: IpAddr, interface: &str, packets: &[Vec<u8>]) -> io::Result<()> {
        let link = RequestSocket::open().and_then(|mut requests| link::by_name(&mut requests, interface));
        let link = link.map_err(io::Error::other)?;
        let socket = match &mut self.socket {
            Some(socket) => socket,
            none => {
                let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
                socket.set_mark(MARK_TURN_AROUND)?;
                none.insert(socket)
            }
        };
        let ethertype = if vip.is_ipv4() { libc::ETH_P_IP } else { libc::ETH_P_IPV6 };
        let hop = Hop { ifindex: link.index, mac: link.mac.map(|mac| mac.0).unwrap_or_default() };
        packets.iter().try_for_each(|syn| packet::send(socket, syn, ethertype as u16, hop))
    }
}
