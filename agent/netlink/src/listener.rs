//! Packet sockets that hear who claims addresses on a device: ARP, or the neighbour advertisements among IPv6 packets.
//!
//! They stand behind the gate (tc ingress), as the kernel's own neighbour discovery does.

use std::{
    ffi::c_int,
    mem,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use rustix::{
    io::Errno,
    net::{RecvFlags, recv},
};

use super::{
    claim::Claim,
    error::NetlinkError,
    packet::{bind, last_errno},
};

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;
/// Enough for the longest frame that is read.
const FRAME_BYTES: usize = 128;

/// What a listener hears.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// ARP, for IPv4 addresses.
    Arp,
    /// Neighbour advertisements, for IPv6 addresses.
    Advertisements,
}

/// A socket that hears claims on one device. It never blocks.
#[derive(Debug)]
pub struct Listener {
    socket: OwnedFd,
}

impl Listener {
    /// Listens on the device `index`.
    ///
    /// # Errors
    /// [`NetlinkError::Setup`] when the kernel refuses (EPERM without CAP_NET_RAW, ENODEV).
    pub fn open(index: u32, family: Family) -> Result<Self, NetlinkError> {
        let setup = |what| move |errno| NetlinkError::Setup { what, errno };
        // SAFETY: socket(2) takes no pointers. Protocol 0: nothing is received before the filter and the device are set.
        let fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK, 0) };
        if fd < 0 {
            return Err(NetlinkError::Setup { what: "the listening packet socket", errno: last_errno() });
        }
        // SAFETY: the kernel has just given this descriptor to us alone.
        let socket = unsafe { OwnedFd::from_raw_fd(fd) };
        let protocol = match family {
            Family::Arp => ETH_P_ARP,
            Family::Advertisements => {
                // All other IPv6 packets end in the kernel: on a busy front there are many.
                filter(&socket, &advertisements()).map_err(setup("the listening packet socket's filter"))?;
                ETH_P_IPV6
            }
        };
        bind(&socket, index, protocol).map_err(setup("the listening packet socket's interface"))?;
        Ok(Self { socket })
    }

    /// The claims that have come, at most `limit` frames' worth. Returns whether there may be more.
    pub fn hear(&self, limit: usize, mut each: impl FnMut(Claim)) -> bool {
        let mut frame = [0; FRAME_BYTES];
        for _ in 0..limit {
            match recv(&self.socket, &mut frame[..], RecvFlags::empty()) {
                Ok((length, _)) => {
                    if let Some(claim) = frame.get(..length).and_then(Claim::read) {
                        each(claim);
                    }
                }
                // ENETDOWN is told once; the socket goes on when the device is back.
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
pub(super) const LOAD_BYTE: u16 = 0x30;
/// BPF_LD | BPF_H | BPF_ABS: two bytes, the first one as the higher.
pub(super) const LOAD_TWO_BYTES: u16 = 0x28;
/// BPF_JMP | BPF_JEQ | BPF_K.
pub(super) const IF_EQUAL: u16 = 0x15;
/// BPF_RET | BPF_K.
pub(super) const RETURN: u16 = 0x06;

/// An instruction of classic BPF.
pub(super) fn step(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// The filter that passes neighbour advertisements without extension headers (classic BPF, linux/filter.h).
fn advertisements() -> [libc::sock_filter; 6] {
    const NEXT_HEADER: u32 = 14 + 6;
    const KIND: u32 = 14 + 40;
    [
        step(LOAD_BYTE, 0, 0, NEXT_HEADER),
        step(IF_EQUAL, 0, 3, 58),
        step(LOAD_BYTE, 0, 0, KIND),
        step(IF_EQUAL, 0, 1, 136),
        step(RETURN, 0, 0, FRAME_BYTES as u32),
        step(RETURN, 0, 0, 0),
    ]
}

/// Has a socket receive only what a program of classic BPF passes.
pub(super) fn filter(socket: &impl AsRawFd, program: &[libc::sock_filter]) -> Result<(), Errno> {
    let len = u16::try_from(program.len()).map_err(|_| Errno::INVAL)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    let size = libc::socklen_t::try_from(mem::size_of_val(&program)).map_err(|_| Errno::INVAL)?;
    let (level, name): (c_int, c_int) = (libc::SOL_SOCKET, libc::SO_ATTACH_FILTER);
    // SAFETY: the pointer and the size describe a live sock_fprog, whose filter outlives the call; the kernel only reads them.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const program).cast(), size) };
    if result < 0 { Err(last_errno()) } else { Ok(()) }
}
