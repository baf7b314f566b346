//! A TAP interface, which passes Ethernet frames between the kernel and this process.

use std::{
    fs::{File, OpenOptions},
    io,
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
};

use crate::{
    NetlinkError, RequestSocket,
    link::{self, Mac},
    sysctl,
};

pub const DEVICE: &str = "/dev/net/tun";
/// The size of the largest frame.
pub const FRAME_BYTES_MAX: usize = 65_535;
const MTU: u32 = FRAME_BYTES_MAX as u32 - 14;

/// The interface exists until this is dropped or the process exits. It has no offloads, so the kernel
/// segments the packets and completes their checksums.
#[derive(Debug)]
pub struct Tap {
    /// Each read or write transfers one frame, and never blocks.
    pub file: File,
    pub index: u32,
    mac: Mac,
}

impl Tap {
    pub fn create(name: &str, mac: Mac) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(DEVICE)?;
        let mut request = link::interface_request(name)?;
        request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
        // SAFETY: The kernel accesses only `request`, which outlives the call.
        if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // Without this, the interface only gets a link-local address that nothing uses.
        sysctl::write(&format!("ipv6/conf/{name}/disable_ipv6"), 1).ok();
        let found = RequestSocket::open().and_then(|mut socket| link::by_name(&mut socket, name));
        let tap = Self { file, index: found.map_err(io::Error::other)?.index, mac };
        tap.restore().map_err(io::Error::other)?;
        Ok(tap)
    }

    /// Brings the interface up with its MAC address, which udev or a network manager may have changed.
    pub fn restore(&self) -> Result<(), NetlinkError> {
        let mut socket = RequestSocket::open()?;
        let found = link::by_index(&mut socket, self.index)?;
        if found.up && found.mac == Some(self.mac) && found.mtu == MTU {
            return Ok(());
        }
        link::bring_up(&mut socket, self.index, self.mac, MTU)
    }
}
