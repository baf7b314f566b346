//! The packet socket of the [`Relay`]. It sees frames before tc ingress, where the gate drops them.
//!
//! Such a socket slows down every received packet, so it is bound only from the closing of a gate
//! until the next owner's announcement.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, Mutex, MutexGuard},
};

use baton_host::lock;
use baton_types::ids::Nanos;
use libc::{BPF_ABS, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W};
use rustix::net::{netdevice, sockopt};
use socket2::{Domain, SockFilter, Socket, Type};
use tracing::{debug, info, warn};

use super::packet::{self, instruction};
use crate::{
    Group,
    relay::{Frame, Relay},
    segment::SYN,
    sweep::Hop,
};

/// The size of each of the socket's queues, which have to absorb the clients of a whole service.
const QUEUE_BYTES: usize = 8 << 20;
/// Enough for the offload, Ethernet, IP and TCP headers.
const FRAME_BYTES: usize = 160;
/// The maximum number of frames per step, so that a flood cannot stall the thread's other work.
const READS_MAX: usize = 1024;

/// A socket that is opened in advance, so that a capture can start before the gate closes.
#[derive(Debug, Default)]
pub struct SpareSocket(Mutex<Option<Socket>>);

impl SpareSocket {
    /// Starts the capture without blocking. If that is not possible, [`Capture::begin`] starts it.
    pub fn start(&self) {
        if let Ok(Some(socket)) = self.0.try_lock().as_deref() {
            packet::bind(socket, libc::ETH_P_ALL as u16).ok();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Socket>> {
        lock(&self.0)
    }
}

#[derive(Debug, Default)]
pub struct Capture {
    spare: Arc<SpareSocket>,
    active: Option<Socket>,
    /// The VIPs and their interfaces, by row in the gate.
    groups: BTreeMap<u32, Vec<(IpAddr, String)>>,
    relay: Relay,
    relayed: u64,
}

impl Capture {
    pub fn spare(&self) -> Arc<SpareSocket> {
        Arc::clone(&self.spare)
    }

    /// Sets the groups. Held SYNs are discarded, because their VIP may now be in another group.
    pub fn set_groups(&mut self, groups: &[Group]) {
        let relayed = groups.iter().filter(|group| group.can_relay);
        (self.groups, self.relay) =
            (relayed.map(|group| (group.slot, group.interfaces.clone())).collect(), Relay::default());
        self.open_spare();
    }

    /// Starts to hold the SYNs of the group in a row.
    pub fn begin(&mut self, now: Nanos, slot: u32) {
        if self.active.is_none() {
            self.spare.start();
            self.active = self.spare.lock().take();
        }
        let Some(socket) = &self.active else { return };
        for (vip, interface) in self.groups.get(&slot).into_iter().flatten() {
            // An interface that is gone receives no SYNs.
            if let Ok(ifindex) = netdevice::name_to_index(socket, interface) {
                self.relay.hold(now, slot, *vip, ifindex);
            }
        }
    }

    pub const fn is_active(&self) -> bool {
        self.active.is_some()
    }

    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.active.as_ref().map(AsFd::as_fd)
    }

    /// Handles the frames that have arrived, and returns when the capture ends.
    pub fn step(&mut self, now: Nanos, is_closed: impl Fn(u32) -> bool) -> Option<Nanos> {
        let socket = self.active.as_ref()?;
        for frame in std::iter::from_fn(|| receive(socket)).take(READS_MAX) {
            for syn in self.relay.receive(now, frame, &is_closed) {
                // With protocol 0, the kernel takes the protocol from the frame.
                let hop = Hop { ifindex: syn.ifindex, ..Hop::default() };
                match packet::send(socket, &[&syn.offload[..], &syn.bytes].concat(), 0, hop) {
                    Ok(()) => self.relayed += 1,
                    Err(error) => debug!(%error, "cannot relay a connection attempt"),
                }
            }
        }
        let end = self.relay.expire(now);
        if end.is_none() {
            // Closing a packet socket takes an RCU grace period, so its successor is opened first.
            let _finished = self.active.take();
            self.open_spare();
            if let count @ 1.. = std::mem::take(&mut self.relayed) {
                info!(count, "relayed connection attempts to the new owner");
            }
        }
        end
    }

    fn open_spare(&self) {
        if self.groups.is_empty() || self.active.is_some() || self.spare.lock().is_some() {
            return;
        }
        match open() {
            Ok(socket) => *self.spare.lock() = Some(socket),
            Err(error) => warn!(%error, "cannot open a packet socket; clients that connect during a failover may wait"),
        }
    }
}

fn open() -> io::Result<Socket> {
    let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
    // Without this option, as on RHEL 8, `receive` skips the outgoing frames.
    packet::enable(&socket, libc::PACKET_IGNORE_OUTGOING).ok();
    packet::enable(&socket, libc::PACKET_VNET_HDR)?;
    socket.attach_filter(&filter())?;
    // Without the privilege, the default sizes only lose more packets.
    sockopt::set_socket_send_buffer_size_force(&socket, QUEUE_BYTES).ok();
    sockopt::set_socket_recv_buffer_size_force(&socket, QUEUE_BYTES).ok();
    Ok(socket)
}

fn receive(socket: &Socket) -> Option<Frame> {
    let mut buffer = [0; FRAME_BYTES];
    for _ in 0..READS_MAX {
        let (received, from) = packet::receive(socket, &mut buffer).ok()?;
        if from.sll_pkttype != libc::PACKET_OUTGOING {
            let (offload, bytes) = received.split_first_chunk()?;
            return Some(Frame { ifindex: from.sll_ifindex as u32, offload: *offload, bytes: bytes.to_vec() });
        }
    }
    None
}

/// Returns a filter that passes ARP, ICMPv6, and SYNs for this node's MAC address. A frame with a
/// VLAN tag is dropped, because it arrives again without the tag on the VLAN's interface.
fn filter() -> Vec<SockFilter> {
    // The positions that jumps lead to.
    const IPV6: u8 = 12;
    const FLAGS: u8 = 17;
    const PASS: u8 = 20;
    const DROP: u8 = 21;
    let statement = |code, value| (code, value, None, None);
    let load = |size, offset| statement(BPF_LD | size | BPF_ABS, offset);
    let metadata = |field| load(BPF_W, libc::SKF_AD_OFF + field);
    let if_equal = |value, target| (BPF_JMP | BPF_JEQ, value, Some(target), None);
    let unless_equal = |value, target| (BPF_JMP | BPF_JEQ, value, None, Some(target));
    let program = [
        metadata(libc::SKF_AD_VLAN_TAG_PRESENT),
        unless_equal(0, DROP),
        metadata(libc::SKF_AD_HATYPE),
        unless_equal(libc::ARPHRD_ETHER.into(), DROP),
        load(BPF_H, 12),
        if_equal(libc::ETH_P_ARP, PASS),
        unless_equal(libc::ETH_P_IP, IPV6),
        load(BPF_B, 14 + 9),
        unless_equal(libc::IPPROTO_TCP, DROP),
        statement(BPF_LDX | BPF_B | BPF_MSH, 14),
        statement(BPF_LD | BPF_B | BPF_IND, 14 + 13),
        (BPF_JMP | BPF_JEQ, 0, Some(FLAGS), Some(FLAGS)),
        // IPV6
        unless_equal(libc::ETH_P_IPV6, DROP),
        load(BPF_B, 14 + 6),
        if_equal(libc::IPPROTO_ICMPV6, PASS),
        unless_equal(libc::IPPROTO_TCP, DROP),
        load(BPF_B, 14 + 40 + 13),
        // FLAGS
        (BPF_JMP | BPF_JSET, SYN.into(), None, Some(DROP)),
        metadata(libc::SKF_AD_PKTTYPE),
        unless_equal(libc::PACKET_HOST.into(), DROP),
        // PASS
        statement(BPF_RET, FRAME_BYTES as i32),
        // DROP
        statement(BPF_RET, 0),
    ];
    let skip = |target: Option<u8>, next: u8| target.map_or(0, |target| target - next);
    let numbered = program.into_iter().zip(1..);
    numbered
        .map(|((code, value, yes, no), next)| instruction(code, skip(yes, next), skip(no, next), value as u32))
        .collect()
}
