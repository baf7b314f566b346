//! Packet sockets that receive address claims (ARP or neighbor advertisements) on an interface.
//!
//! Like the kernel's own neighbor discovery, they see packets only after the gate at tc ingress.

use std::{
    ffi::c_int,
    mem,
    net::Ipv4Addr,
    ops::RangeInclusive,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
};

use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};

use crate::{
    beacon,
    claim::Claim,
    error::{NetlinkError, setup_error},
    packet::{bind, bound_interface, last_errno, open_raw},
};

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;
/// Enough for the longest frame that is parsed.
const FRAME_BYTES: usize = 128;

/// The protocol that a listener receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// ARP, for IPv4 addresses.
    Arp,
    /// Neighbor advertisements, for IPv6 addresses.
    Advertisements,
}

/// A non-blocking socket that receives claims on one interface.
#[derive(Debug)]
pub struct Listener {
    socket: OwnedFd,
}

impl Listener {
    /// Listens on the interface `index`. Requires CAP_NET_RAW.
    pub fn open(index: u32, family: Family) -> Result<Self, NetlinkError> {
        let socket = open_raw().map_err(setup_error("the listening packet socket"))?;
        let protocol = match family {
            Family::Arp => ETH_P_ARP,
            Family::Advertisements => {
                // Drop all other IPv6 packets in the kernel, because a busy interface receives
                // many.
                attach_filter(&socket, &advertisement_filter())
                    .map_err(setup_error("the listening packet socket's filter"))?;
                ETH_P_IPV6
            }
        };
        bind(&socket, index, protocol).map_err(setup_error("the listening packet socket's interface"))?;
        Ok(Self { socket })
    }

    /// Like [`Self::open`] for ARP, but the kernel drops claims outside a range of addresses. Every ARP
    /// broadcast of the network would otherwise wake the reader.
    pub fn for_arp_from(index: u32, senders: RangeInclusive<Ipv4Addr>) -> Result<Self, NetlinkError> {
        Self::for_filtered_arp(index, &sender_filter(&senders))
    }

    /// Like [`Self::open`] for ARP, but the kernel drops all requests except [beacons](beacon).
    pub fn for_replies_and_beacons(index: u32) -> Result<Self, NetlinkError> {
        const OPERATION: u32 = 14 + 6;
        const TARGET: u32 = 14 + 24;
        let filter = [
            instruction(LOAD_TWO_BYTES, 0, 0, OPERATION),
            instruction(IF_EQUAL, 2, 0, libc::ARPOP_REPLY.into()),
            instruction(LOAD_FOUR_BYTES, 0, 0, TARGET),
            instruction(IF_EQUAL, 0, 1, beacon::ADDRESS.to_bits()),
            instruction(RETURN, 0, 0, FRAME_BYTES as u32),
            instruction(RETURN, 0, 0, 0),
        ];
        Self::for_filtered_arp(index, &filter)
    }

    fn for_filtered_arp(index: u32, filter: &[libc::sock_filter]) -> Result<Self, NetlinkError> {
        let listener = Self::open(index, Family::Arp)?;
        attach_filter(&listener.socket, filter).map_err(setup_error("the listening packet socket's filter"))?;
        Ok(listener)
    }

    /// Returns false once the interface has been removed, even if another one has got its index.
    pub fn is_bound(&self) -> bool {
        bound_interface(&self.socket).is_ok_and(|index| index > 0)
    }

    /// Reads up to `limit` frames and calls `each` for every claim. Returns whether more frames may
    /// be queued.
    pub fn receive(&self, limit: usize, mut each: impl FnMut(Claim)) -> bool {
        self.receive_frames(limit, |frame| Claim::parse(frame).into_iter().for_each(&mut each))
    }

    /// Like [`Self::receive`], with the beginning of each frame.
    pub fn receive_frames(&self, limit: usize, mut each: impl FnMut(&[u8])) -> bool {
        let mut frame = [0; FRAME_BYTES];
        for _ in 0..limit {
            match recv(&self.socket, &mut frame[..], RecvFlags::empty()) {
                Ok((length, _)) => each(frame.get(..length).unwrap_or_default()),
                // ENETDOWN is reported once, and the socket resumes when the interface comes back
                // up.
                Err(Errno::INTR | Errno::NETDOWN) => {}
                Err(_) => return false,
            }
        }
        true
    }
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// BPF_LD | BPF_B | BPF_ABS.
pub(crate) const LOAD_BYTE: u16 = 0x30;
/// BPF_LD | BPF_H | BPF_ABS, which loads a big-endian value.
pub(crate) const LOAD_TWO_BYTES: u16 = 0x28;
/// BPF_LD | BPF_W | BPF_ABS.
const LOAD_FOUR_BYTES: u16 = 0x20;
/// BPF_JMP | BPF_JEQ | BPF_K.
pub(crate) const IF_EQUAL: u16 = 0x15;
/// BPF_RET | BPF_K.
pub(crate) const RETURN: u16 = 0x06;

/// Builds a classic BPF instruction.
pub(crate) fn instruction(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// Returns a socket filter that passes only neighbor advertisements without extension headers.
fn advertisement_filter() -> [libc::sock_filter; 6] {
    const NEXT_HEADER: u32 = 14 + 6;
    const KIND: u32 = 14 + 40;
    [
        instruction(LOAD_BYTE, 0, 0, NEXT_HEADER),
        instruction(IF_EQUAL, 0, 3, 58),
        instruction(LOAD_BYTE, 0, 0, KIND),
        instruction(IF_EQUAL, 0, 1, 136),
        instruction(RETURN, 0, 0, FRAME_BYTES as u32),
        instruction(RETURN, 0, 0, 0),
    ]
}

/// Returns a socket filter that passes only ARP packets whose sender is in a range.
fn sender_filter(senders: &RangeInclusive<Ipv4Addr>) -> [libc::sock_filter; 5] {
    const SENDER: u32 = 14 + 14;
    [
        instruction(LOAD_FOUR_BYTES, 0, 0, SENDER),
        instruction((libc::BPF_JMP | libc::BPF_JGE) as u16, 0, 2, senders.start().to_bits()),
        instruction((libc::BPF_JMP | libc::BPF_JGT) as u16, 1, 0, senders.end().to_bits()),
        instruction(RETURN, 0, 0, FRAME_BYTES as u32),
        instruction(RETURN, 0, 0, 0),
    ]
}

/// Attaches a classic BPF filter to a socket.
pub(crate) fn attach_filter(socket: &impl AsRawFd, program: &[libc::sock_filter]) -> Result<(), Errno> {
    let len = u16::try_from(program.len()).map_err(|_| Errno::INVAL)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    let size = libc::socklen_t::try_from(mem::size_of_val(&program)).map_err(|_| Errno::INVAL)?;
    let (level, name): (c_int, c_int) = (libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
    // SAFETY: The pointer and size describe a live `sock_fprog` whose instructions outlive the
    // call.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const program).cast(), size) };
    if result < 0 { Err(last_errno()) } else { Ok(()) }
}
