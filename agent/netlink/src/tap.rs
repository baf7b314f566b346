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
/// The size of the `virtio_net_hdr` before each frame, which is all zeros unless the frame needs an offload.
pub const HEADER_BYTES: usize = 10;
/// The size of the largest frame, including that header.
pub const FRAME_BYTES_MAX: usize = HEADER_BYTES + 14 + 65_536;
const MTU: u32 = 65_535 - 14;

/// The interface exists until this is dropped or the process exits.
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
        request.ifr_ifru.ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as libc::c_short;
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

    /// Lets the kernel pass on large TCP packets and partial checksums. Otherwise it segments and completes them.
    pub fn set_offloads(&self, is_enabled: bool) -> io::Result<()> {
        let all = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
        let offloads = libc::c_ulong::from(if is_enabled { all } else { 0 });
        // SAFETY: The argument is an integer.
        let result = unsafe { libc::ioctl(self.file.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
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
