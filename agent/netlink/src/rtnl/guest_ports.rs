//! Finds the host-side interfaces of guests and containers, and takes them down while the node may
//! not serve.
//!
//! ```text
//! guest ── QEMU ── vnet0 ─┐
//! container ──── vethAB ──┴─ br0 ── eth0 ── network
//! ```

use std::{collections::BTreeSet, fs, io, path::Path};

use netlink_packet_route::{
    RouteNetlinkMessage,
    link::LinkAttribute,
    nsid::{NsIdAttribute, NsIdMessage},
};
use rtnetlink::LinkUnspec;
use rustix::io::Errno;

use crate::{
    NetlinkError, RequestSocket,
    error::UNDECODABLE,
    link::{self, Link},
};

/// The prefix that is added to the alias of a disabled interface. It shows operators the reason in
/// `ip link`, and lets the next agent find the interfaces to bring up again.
const MARK: &str = "baton: no lease";
const SEPARATOR: &str = "; ";
/// IFALIASZ (linux/if.h) without the terminating NUL.
const ALIAS_MAX: usize = 255;

/// A snapshot of the network interfaces.
pub struct GuestPorts {
    socket: RequestSocket,
    links: Vec<Link>,
}

impl GuestPorts {
    /// Lists all interfaces.
    pub fn list() -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        // Listing the links also makes the kernel assign IDs to their peer namespaces.
        let links = link::list(&mut socket)?;
        Ok(Self { socket, links })
    }

    /// Returns the interfaces that a QEMU process has open through `/dev/net/tun` or macvtap's
    /// `/dev/tapN`. Routed interfaces are excluded, because the kernel deletes the routes of an
    /// interface that goes down. Passed-through NICs have no host-side interface.
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn of_qemu(&self, pid: u32) -> io::Result<Vec<u32>> {
        let dir = Path::new("/proc").join(pid.to_string());
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(dir.join("fd"))? {
            let Ok(entry) = entry else { continue };
            // Skip descriptors that were closed in the meantime.
            let Ok(target) = fs::read_link(entry.path()) else { continue };
            let target = target.to_string_lossy();
            if let Some(number) = target.strip_prefix("/dev/tap") {
                found.extend(number.parse::<u32>());
            } else if target.starts_with("/dev/net/tun") {
                let text = fs::read_to_string(dir.join("fdinfo").join(entry.file_name())).unwrap_or_default();
                let name = tun_name(&text);
                found.extend(self.bridged().filter(|link| Some(&*link.name) == name).map(|link| link.index));
            }
        }
        Ok(found.into_iter().collect())
    }

    /// Returns the veth interfaces whose peers are in the network namespace of a process. The list
    /// is empty if the process shares our namespace. Routed interfaces are excluded, as in
    /// [`Self::of_qemu`].
    ///
    /// # Errors
    /// Fails if the process has exited.
    pub fn of_container(&mut self, pid: u32) -> Result<Vec<u32>, NetlinkError> {
        let mut message = NsIdMessage::default();
        message.attributes.push(NsIdAttribute::Pid(pid));
        let object = format!("network namespace of process {pid}");
        let RouteNetlinkMessage::NewNsId(response) = self.socket.get(&object, RouteNetlinkMessage::GetNsId(message))?
        else {
            return Err(UNDECODABLE);
        };
        let id = |attribute| if let NsIdAttribute::Id(id) = attribute { Some(id.cast_unsigned()) } else { None };
        let number = response.attributes.into_iter().find_map(id);
        let peer_in_namespace = |link: &&Link| link.peer_netns_id.is_some() && link.peer_netns_id == number;
        Ok(self.bridged().filter(peer_in_namespace).map(|link| link.index).collect())
    }

    /// Returns whether any interface is marked as disabled.
    pub fn any_disabled(&self) -> bool {
        self.links.iter().any(|link| original_alias(&link.alias).is_some())
    }

    fn bridged(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| link.controller.is_some())
    }

    /// Takes interfaces down and marks them, or brings up those that are marked. Returns the number
    /// of interfaces changed.
    ///
    /// # Errors
    /// Returns the first error, after trying all interfaces.
    pub fn set_enabled(&mut self, indexes: &[u32], enabled: bool) -> Result<usize, NetlinkError> {
        let needs_change = |link: &&Link| {
            indexes.contains(&link.index) && if enabled { original_alias(&link.alias).is_some() } else { link.up }
        };
        let links: Vec<&Link> = self.links.iter().filter(needs_change).collect();
        let mut result = Ok(links.len());
        for link in links {
            let change = LinkUnspec::new_with_ifindex(link.index);
            let (action, change, alias) = if enabled {
                ("bring up", change.up(), original_alias(&link.alias).unwrap_or_default().to_owned())
            } else {
                ("bring down", change.down(), marked_alias(&link.alias))
            };
            let request =
                self.socket.handle().link().set(change.append_attribute(LinkAttribute::IfAlias(alias)).build());
            // An interface that has been removed carries no traffic.
            let changed =
                self.socket.execute(action, &format!("interface {}", link.name), &[Errno::NODEV], request.execute());
            result = result.and_then(|count| changed.map(|()| count));
        }
        result
    }
}

/// Parses the interface name from the `fdinfo` of an open `/dev/net/tun`.
fn tun_name(text: &str) -> Option<&str> {
    text.lines().find_map(|line| line.strip_prefix("iff:")).map(str::trim).filter(|name| !name.is_empty())
}

fn marked_alias(alias: &str) -> String {
    // The alias is still marked if an operator brought the interface up manually.
    let former = original_alias(alias).unwrap_or(alias);
    if former.is_empty() || MARK.len() + SEPARATOR.len() + former.len() > ALIAS_MAX {
        return MARK.to_owned();
    }
    format!("{MARK}{SEPARATOR}{former}")
}

/// Returns the alias from before the marking, or `None` if the alias is not marked.
fn original_alias(alias: &str) -> Option<&str> {
    alias.strip_prefix(MARK).map(|rest| rest.strip_prefix(SEPARATOR).unwrap_or(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tun_name_is_parsed_from_fdinfo() {
        assert_eq!(tun_name("pos:\t0\nflags:\t0104002\nmnt_id:\t26\niff:\tvnet0\n"), Some("vnet0"));
        assert_eq!(tun_name("pos:\t0\niff:\t\n"), None);
    }

    #[test]
    fn alias_survives_marking() {
        for alias in ["", "uplink of web1", &"x".repeat(200)] {
            assert_eq!(original_alias(&marked_alias(alias)), Some(alias));
            assert_eq!(marked_alias(&marked_alias(alias)), marked_alias(alias));
        }
        assert_eq!((marked_alias(&"x".repeat(255)).as_str(), original_alias("mine")), (MARK, None));
    }
}
