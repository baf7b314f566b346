//! Captures and replays heartbeats, as a host on the backplane could do without the cluster key.

use std::{
    ffi::CString,
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_ebpf::wire::{self, Heartbeat, KIND_HEARTBEAT, Words};

use crate::{topology::Machine, wait};

/// The length of the Ethernet, IPv4 (without options) and UDP headers.
const HEADERS: usize = 14 + 20 + 8;
/// A member that rests sends few heartbeats on each path.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A captured heartbeat.
#[derive(Clone, Debug)]
pub struct Captured {
    pub frame: Vec<u8>,
    /// The signed payload.
    pub words: Words,
}

/// A packet socket on one interface, which sees outgoing heartbeats after they are stamped and
/// signed.
#[derive(Debug)]
pub struct Tap {
    socket: OwnedFd,
}

impl Tap {
    pub fn open(machine: &Machine, interface: &str) -> Result<Self> {
        let interface = CString::new(interface)?;
        let socket = machine.ns.run(move || open(&interface))?.context("cannot open a packet socket; run as root")?;
        Ok(Self { socket })
    }

    /// Captures `count` heartbeats that the machine sends to voter `to`.
    pub fn heartbeats(&self, to: u8, count: usize) -> Result<Vec<Captured>> {
        let mut found = Vec::new();
        wait::until(TIMEOUT, "heartbeats on the wire", || {
            let mut frame = [0u8; 256];
            for _ in 0..1_024 {
                let (fd, data) = (self.socket.as_raw_fd(), frame.as_mut_ptr().cast());
                // SAFETY: `data` points to a live buffer of the given length.
                let length = unsafe { libc::recv(fd, data, frame.len(), libc::MSG_DONTWAIT) };
                let Ok(length) = usize::try_from(length) else {
                    break;
                };
                let frame = &frame[..length.min(frame.len())];
                found.extend(heartbeat(frame, to).map(|words| Captured { frame: frame.to_vec(), words }));
            }
            Ok(found.len() >= count)
        })?;
        found.truncate(count);
        Ok(found)
    }

    /// Sends the frames repeatedly at full speed until a deadline. Returns the number that the
    /// kernel accepted.
    pub fn flood(&self, heartbeats: &[Captured], until: Instant) -> u64 {
        let mut sent = 0;
        while Instant::now() < until {
            sent += heartbeats.iter().filter(|heartbeat| self.put(heartbeat) >= 0).count() as u64;
        }
        sent
    }

    /// Sends the frames once, unchanged.
    pub fn send(&self, heartbeats: &[Captured]) -> Result<()> {
        for heartbeat in heartbeats {
            ensure!(self.put(heartbeat) >= 0, "a frame was not sent: {}", io::Error::last_os_error());
        }
        Ok(())
    }

    fn put(&self, heartbeat: &Captured) -> isize {
        // SAFETY: The pointer and length describe a live buffer.
        unsafe { libc::send(self.socket.as_raw_fd(), heartbeat.frame.as_ptr().cast(), heartbeat.frame.len(), 0) }
    }
}

/// Returns the payload of the frame if it is a stamped heartbeat to voter `to`.
fn heartbeat(frame: &[u8], to: u8) -> Option<Words> {
    let words = wire::from_bytes(frame.get(HEADERS..)?)?;
    let heartbeat = Heartbeat::read(&words);
    (words[0] as u32 == wire::MAGIC && heartbeat.kind == KIND_HEARTBEAT && heartbeat.to == to && heartbeat.stamp != 0)
        .then_some(words)
}

fn open(interface: &CString) -> Result<OwnedFd> {
    let protocol = (libc::ETH_P_ALL as u16).to_be();
    // SAFETY: All zeros is a valid `sockaddr_ll`, and it outlives bind(2). The new descriptor has
    // no other owner.
    unsafe {
        let fd = libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, i32::from(protocol));
        ensure!(fd >= 0, io::Error::last_os_error());
        let socket = OwnedFd::from_raw_fd(fd);
        let mut address: libc::sockaddr_ll = std::mem::zeroed();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = protocol;
        address.sll_ifindex = libc::if_nametoindex(interface.as_ptr()) as i32;
        let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
        ensure!(libc::bind(fd, (&raw const address).cast(), length) == 0, io::Error::last_os_error());
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stamped_heartbeats_to_the_voter_are_captured() {
        let mut words = Heartbeat { kind: KIND_HEARTBEAT, node: 1, to: 2, stamp: 5, ..Heartbeat::default() }.words();
        let frame = |words: &Words| [&[0; HEADERS][..], &wire::to_bytes(words)].concat();
        assert_eq!(heartbeat(&frame(&words), 2), Some(words));
        assert_eq!(heartbeat(&frame(&words), 3), None);
        assert_eq!(heartbeat(&frame(&words)[..HEADERS + 71], 2), None);
        words[3] = 0;
        assert_eq!(heartbeat(&frame(&words), 2), None, "it has not been stamped");
        assert_eq!(heartbeat(&[], 2), None);
    }
}
