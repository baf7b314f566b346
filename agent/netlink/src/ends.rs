//! The host's ends of the network devices of guests and containers: finding them, and switching them off while their owner must be silent.
//!
//! ```text
//! guest ── QEMU ── vnet0 ─┐                      the host's ends
//! container ──── vethAB ──┴─ br0 ── eth0 ── network
//! ```

use std::{collections::BTreeSet, fs, io, path::Path};

use netlink_packet_route::{
    link::{LinkAttribute, LinkFlags, LinkMessage},
    nsid::{NsidAttribute, NsidMessage},
};

use rustix::io::Errno;

use super::{
    batch::Batch,
    error::NetlinkError,
    link::{self, Link},
    socket::RequestSocket,
    wire,
};

const RTM_SETLINK: u16 = 19;
const RTM_GETNSID: u16 = 90;
/// struct rtgenmsg (linux/rtnetlink.h), with its padding.
const GENERIC_LEN: usize = 4;
const NETNSA_NSID: u16 = 1;

/// What `ip link` shows as the alias of a device that was switched off here, before the one that it had. It tells operators why, and the next
/// agent which ones to switch on.
const MARK: &str = "baton: no lease";
const BETWEEN: &str = "; ";
/// IFALIASZ (linux/if.h), with its last zero.
const ALIAS_MAX: usize = 255;

/// The network devices as they are now.
pub struct Ends {
    socket: RequestSocket,
    links: Vec<Link>,
}

impl Ends {
    /// Looks at all devices.
    ///
    /// # Errors
    /// The kernel's.
    pub fn look() -> Result<Self, NetlinkError> {
        let mut socket = RequestSocket::open()?;
        // The kernel numbers the namespaces of others when it lists the links that lead there.
        let links = link::list(&mut socket)?;
        Ok(Self { socket, links })
    }

    /// The devices through which a QEMU speaks: `/dev/net/tun`, and macvtap's `/dev/tapN`. Left out are those that are routed: the kernel forgets the
    /// routes through a device that is switched off. Network cards that were passed through to the guest have none.
    ///
    /// # Errors
    /// The kernel's, when the process has ended.
    pub fn of_qemu(&self, pid: u32) -> io::Result<Vec<u32>> {
        let folder = Path::new("/proc").join(pid.to_string());
        let mut found = BTreeSet::new();
        for entry in fs::read_dir(folder.join("fd"))? {
            let Ok(entry) = entry else { continue };
            // One that was closed meanwhile is none.
            let Ok(target) = fs::read_link(entry.path()) else { continue };
            let target = target.to_string_lossy();
            if let Some(number) = target.strip_prefix("/dev/tap") {
                found.extend(number.parse::<u32>());
            } else if target.starts_with("/dev/net/tun") {
                let text = fs::read_to_string(folder.join("fdinfo").join(entry.file_name())).unwrap_or_default();
                let name = tun(&text);
                found.extend(self.bridged().filter(|link| Some(&*link.name) == name).map(|link| link.index));
            }
        }
        Ok(found.into_iter().collect())
    }

    /// The devices here whose other ends are in the network namespace of a process (veth); none if it has no namespace of its own. Left out are those
    /// that are routed, as with [`Self::of_qemu`].
    ///
    /// # Errors
    /// The kernel's, when the process has ended.
    pub fn of_container(&mut self, pid: u32) -> Result<Vec<u32>, NetlinkError> {
        let mut message = NsidMessage::default();
        message.attributes.push(NsidAttribute::Pid(pid));
        let (_, payload) = self.socket.get(RTM_GETNSID, &message, &format!("network namespace of process {pid}"))?;
        let number = wire::attributes(&payload, GENERIC_LEN)
            .find(|(kind, _)| *kind == NETNSA_NSID)
            .and_then(|(_, value)| wire::u32_at(value, 0));
        let leads_there = |link: &&Link| link.other_namespace.is_some() && link.other_namespace == number;
        Ok(self.bridged().filter(leads_there).map(|link| link.index).collect())
    }

    /// Whether any device was switched off so.
    pub fn are_off(&self) -> bool {
        self.links.iter().any(|link| unmarked(&link.alias).is_some())
    }

    fn bridged(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| link.controller.is_some())
    }

    /// Switches devices off, and marks them; or switches on those of them that were switched off so. Returns how many.
    ///
    /// # Errors
    /// The first that the kernel refused.
    pub fn switch(&mut self, devices: &[u32], on: bool) -> Result<usize, NetlinkError> {
        let concerned =
            |link: &&Link| devices.contains(&link.index) && if on { unmarked(&link.alias).is_some() } else { link.up };
        let links: Vec<&Link> = self.links.iter().filter(concerned).collect();
        if links.is_empty() {
            return Ok(0);
        }
        let mut batch = Batch::new();
        for (tag, link) in links.iter().enumerate() {
            let mut message = LinkMessage::default();
            message.header.index = link.index;
            message.header.change_mask = LinkFlags::Up;
            message.header.flags = if on { LinkFlags::Up } else { LinkFlags::empty() };
            let alias = if on { unmarked(&link.alias).unwrap_or_default().to_owned() } else { marked(&link.alias) };
            message.attributes.push(LinkAttribute::IfAlias(alias));
            batch.push(RTM_SETLINK, 0, &message, tag);
        }
        let mut failure = None;
        self.socket.transact(&mut batch, 0..links.len(), |tag, errno, detail| {
            // One that has gone since is off.
            if failure.is_none() && errno != Errno::NODEV {
                let object = links.get(tag).map_or_else(String::new, |link| format!("interface {}", link.name));
                let action = if on { "bring up" } else { "bring down" };
                failure = Some(NetlinkError::Refused { action, object, errno, detail: detail.to_owned() });
            }
        })?;
        failure.map_or(Ok(links.len()), Err)
    }
}

/// The device of an open `/dev/net/tun`, by its `fdinfo`.
fn tun(text: &str) -> Option<&str> {
    text.lines().find_map(|line| line.strip_prefix("iff:")).map(str::trim).filter(|name| !name.is_empty())
}

fn marked(alias: &str) -> String {
    // Somebody may have switched it on by hand.
    let former = unmarked(alias).unwrap_or(alias);
    if former.is_empty() || MARK.len() + BETWEEN.len() + former.len() > ALIAS_MAX {
        return MARK.to_owned();
    }
    format!("{MARK}{BETWEEN}{former}")
}

/// The alias that a device had before it was marked; `None`: it is not.
fn unmarked(alias: &str) -> Option<&str> {
    alias.strip_prefix(MARK).map(|rest| rest.strip_prefix(BETWEEN).unwrap_or(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_device_of_a_descriptor_is_found() {
        assert_eq!(tun("pos:\t0\nflags:\t0104002\nmnt_id:\t26\niff:\tvnet0\n"), Some("vnet0"));
        assert_eq!(tun("pos:\t0\niff:\t\n"), None);
    }

    #[test]
    fn an_alias_comes_back_as_it_was() {
        for alias in ["", "uplink of web1", &"x".repeat(200)] {
            assert_eq!(unmarked(&marked(alias)), Some(alias));
            assert_eq!(marked(&marked(alias)), marked(alias));
        }
        assert_eq!((marked(&"x".repeat(255)).as_str(), unmarked("mine")), (MARK, None));
    }
}
