//! Describes this machine for a join request: its interfaces, their addresses, and a stable claim
//! ID.

use std::{fs, path::Path};

use blake2::{Blake2s256, Digest};

use super::message::Interface;
use baton_netlink::{NetlinkError, RequestSocket, address, link};

/// Returns all interfaces with their addresses, except loopback and IPv6 link-local addresses.
///
/// # Errors
/// Fails if a netlink request fails.
pub fn local_interfaces() -> Result<Vec<Interface>, NetlinkError> {
    let mut socket = RequestSocket::open()?;
    let links = link::list(&mut socket)?;
    let present = address::list(&mut socket, 0)?;
    let is_routable = |ip: std::net::IpAddr| match ip {
        std::net::IpAddr::V4(ip) => !ip.is_loopback(),
        std::net::IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let addresses_of =
        |index| present.iter().filter(move |a| a.index == index && is_routable(a.ip)).map(|a| (a.ip, a.prefix));
    Ok(links
        .iter()
        .map(|link| Interface { name: link.name.clone(), addresses: addresses_of(link.index).collect() })
        .collect())
}

/// Returns an ID that is stable for this machine and file, and differs on every other machine. It
/// is a hash, because machine-id(5) must not be disclosed.
pub fn claim_id(file: &Path) -> String {
    let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
    let host = rustix::system::uname();
    let mut hash = Blake2s256::new_with_prefix(b"baton join claim 1");
    for part in [
        &fs::read("/etc/machine-id").unwrap_or_default()[..],
        host.nodename().to_bytes(),
        file.as_os_str().as_encoded_bytes(),
    ] {
        hash.update(part.len().to_le_bytes());
        hash.update(part);
    }
    hash.finalize().iter().take(16).map(|b| format!("{b:02x}")).collect()
}
