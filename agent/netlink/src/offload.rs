//! Queries large receive offload (LRO), with which a NIC merges packets before the kernel sees
//! them.

use std::{io, os::fd::AsRawFd as _};

use rustix::net::{AddressFamily, SocketType, socket};

use crate::link::interface_request;

/// From linux/sockios.h.
const SIOCETHTOOL: libc::Ioctl = 0x8946;
/// From linux/ethtool.h.
const ETHTOOL_GFLAGS: u32 = 0x25;
/// From linux/ethtool.h.
const ETH_FLAG_LRO: u32 = 1 << 15;

/// `struct ethtool_value` from linux/ethtool.h.
#[repr(C)]
struct EthtoolValue {
    command: u32,
    data: u32,
}

/// Returns whether LRO is enabled. Fails if the interface does not exist or its driver does not
/// report the flag.
pub fn lro_enabled(interface: &str) -> io::Result<bool> {
    let any = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    let mut value = EthtoolValue { command: ETHTOOL_GFLAGS, data: 0 };
    let mut request = interface_request(interface)?;
    request.ifr_ifru.ifru_data = (&raw mut value).cast();
    // SAFETY: The kernel reads the name and the command, and writes only to `value`, which outlives
    // the call.
    let result = unsafe { libc::ioctl(any.as_raw_fd(), SIOCETHTOOL, &raw mut request) };
    if result == 0 { Ok(value.data & ETH_FLAG_LRO != 0) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::lro_enabled;

    #[test]
    fn loopback_has_no_lro_and_unknown_interfaces_fail() {
        assert!(!lro_enabled("lo").unwrap());
        assert!(lro_enabled("nosuchdevice0").is_err());
        assert!(lro_enabled("a name that is much too long").is_err());
    }
}
