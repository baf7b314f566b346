//! Checks and sets the network sysctls that a failover depends on.
//!
//! /proc/sys/net shows the network namespace of the thread that opens it.

use std::{fmt, fs, io, path::PathBuf};

use rustix::{
    fs::{StatVfsMountFlags, statvfs},
    io::Errno,
};

use super::{
    error::{NetlinkError, errno_of},
    link,
};

/// The settings that netlink can change even in a container, where /proc/sys is read-only.
const IPV4_OPTIONS: [(&str, u16); 3] = [("/arp_announce", 18), ("/arp_ignore", 19), ("/promote_secondaries", 20)];

/// How an interface's value combines with that of `conf/all` (see the kernel's ip-sysctl.rst).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// The namespace has a single value.
    Namespace,
    /// The larger of `conf/all` and `conf/DEVICE` applies.
    LargerOfAllAndDevice,
    /// Only `conf/DEVICE` applies.
    Device,
}

/// A sysctl and the values that a failover needs.
#[derive(Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The path below /proc/sys/net, with DEVICE as a placeholder for the interface name.
    path: &'static str,
    scope: Scope,
    /// The acceptable values, in the order in which [`Finding::apply`] tries them.
    allowed: &'static [i64],
    reason: &'static str,
}

/// The requirements for a client-facing interface.
pub const CLIENT_INTERFACE: [Requirement; 7] = [
    Requirement {
        path: "ipv4/conf/DEVICE/arp_ignore",
        scope: Scope::LargerOfAllAndDevice,
        allowed: &[1, 3],
        reason: "with 0, this node answers ARP requests for a VIP on its loopback interface during a drain; with \
                 2 or 8, it answers for no VIP",
    },
    Requirement {
        path: "ipv4/conf/DEVICE/arp_announce",
        scope: Scope::LargerOfAllAndDevice,
        allowed: &[2],
        reason: "otherwise this node's ARP requests may use a released VIP as their source and divert traffic \
                 from the owner",
    },
    Requirement {
        path: "ipv4/conf/DEVICE/promote_secondaries",
        scope: Scope::LargerOfAllAndDevice,
        allowed: &[1],
        reason: "otherwise removing the first VIP in a subnet also removes all the others",
    },
    Requirement {
        path: "ipv4/ip_nonlocal_bind",
        scope: Scope::Namespace,
        allowed: &[1],
        reason: "otherwise services on a standby cannot bind to the VIP before it is assigned",
    },
    Requirement {
        path: "ipv6/ip_nonlocal_bind",
        scope: Scope::Namespace,
        allowed: &[1],
        reason: "otherwise services on a standby cannot bind to the VIP before it is assigned",
    },
    Requirement {
        path: "ipv6/conf/DEVICE/disable_ipv6",
        scope: Scope::Device,
        allowed: &[0],
        reason: "otherwise IPv6 VIPs cannot be assigned to the interface",
    },
    Requirement {
        path: "ipv6/conf/DEVICE/accept_dad",
        scope: Scope::LargerOfAllAndDevice,
        allowed: &[1, 0],
        reason: "with 2, a duplicate link-local address disables IPv6 on the interface, including the VIPs",
    },
];

/// A sysctl that does not meet its requirement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    requirement: &'static Requirement,
    interface: String,
    current: i64,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let want: Vec<String> = self.requirement.allowed.iter().map(i64::to_string).collect();
        let want = want.join(" or ");
        write!(f, "{} is {} but should be {want} ({})", self.name(), self.current, self.requirement.reason)
    }
}

impl Finding {
    /// Returns the name that `sysctl` uses for the setting.
    pub fn name(&self) -> String {
        format!("net.{}", dotted(&self.path()))
    }

    /// Returns the path below /proc/sys/net.
    pub fn path(&self) -> String {
        self.requirement.path.replace("DEVICE", &self.interface)
    }

    pub fn is_for_ipv6(&self) -> bool {
        self.requirement.path.starts_with("ipv6")
    }

    /// Returns whether the setting matters only to services that bind to a VIP.
    pub fn is_for_services(&self) -> bool {
        self.requirement.scope == Scope::Namespace
    }

    /// Returns the effective value.
    pub fn current(&self) -> i64 {
        self.current
    }

    fn netlink_option(&self) -> Option<u16> {
        IPV4_OPTIONS.iter().find(|(name, _)| self.requirement.path.ends_with(name)).map(|(_, option)| *option)
    }

    /// Returns the assignment for `sysctl.conf` if the agent cannot apply it, as in a container.
    pub fn manual_assignment(&self) -> Option<String> {
        let mount = statvfs("/proc/sys/net").ok()?;
        if self.netlink_option().is_some() || !mount.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return None;
        }
        Some(format!("{} = {}", self.name(), self.requirement.allowed.first()?))
    }

    /// Sets the sysctl and verifies the effective value.
    ///
    /// # Errors
    /// Returns [`NetlinkError::Refused`] if /proc/sys is not writable, and
    /// [`NetlinkError::Invalid`] if `conf/all` overrides the value.
    pub fn apply(&self) -> Result<(), NetlinkError> {
        for value in self.requirement.allowed {
            match self.netlink_option() {
                Some(option) => link::set_ipv4_option(&self.interface, option, *value as u32)?,
                None => write(&self.path(), *value)?,
            }
            if check_one(self.requirement, &self.interface)?.is_none() {
                return Ok(());
            }
        }
        Err(NetlinkError::Invalid {
            object: format!("sysctl net.{}", dotted(&self.path())),
            why: "the value in conf.all overrides the interface's value; set it there too",
        })
    }
}

/// Checks an interface against [`CLIENT_INTERFACE`]. Sysctls that the kernel
/// lacks, as without IPv6, are skipped.
///
/// # Errors
/// Fails if a sysctl cannot be read, with ENODEV if the interface does not exist.
pub fn check(interface: &str) -> Result<Vec<Finding>, NetlinkError> {
    if !file("ipv4/conf", interface)?.is_dir() {
        return Err(NetlinkError::Refused {
            action: "check the sysctls of",
            object: format!("interface {interface}"),
            errno: Errno::NODEV,
            detail: String::new(),
        });
    }
    let mut findings = Vec::new();
    for requirement in &CLIENT_INTERFACE {
        findings.extend(check_one(requirement, interface)?);
    }
    Ok(findings)
}

fn check_one(requirement: &'static Requirement, interface: &str) -> Result<Option<Finding>, NetlinkError> {
    let Some(mut current) = read_optional(&requirement.path.replace("DEVICE", interface))? else {
        return Ok(None);
    };
    if requirement.scope == Scope::LargerOfAllAndDevice {
        current = current.max(read_optional(&requirement.path.replace("DEVICE", "all"))?.unwrap_or(0));
    }
    let bad = !requirement.allowed.contains(&current);
    Ok(bad.then(|| Finding { requirement, interface: interface.to_owned(), current }))
}

/// Returns whether the node forwards IPv6 on an interface, which its neighbor advertisements must
/// indicate (RFC 4861, 7.2.6).
pub fn is_ipv6_router(interface: &str) -> bool {
    matches!(read_optional(&format!("ipv6/conf/{interface}/forwarding")), Ok(Some(1..)))
}

/// Reads a numeric sysctl by its path below /proc/sys/net, such as `ipv4/conf/eth0/arp_notify`.
pub fn read(path: &str) -> Result<i64, NetlinkError> {
    read_optional(path)?.ok_or_else(|| refused("read", path, Errno::NOENT))
}

/// Writes a sysctl by its path below /proc/sys/net.
pub fn write(path: &str, value: i64) -> Result<(), NetlinkError> {
    fs::write(file(path, "")?, value.to_string()).map_err(|e| refused("set", path, errno_of(&e)))
}

fn read_optional(path: &str) -> Result<Option<i64>, NetlinkError> {
    match fs::read_to_string(file(path, "")?) {
        Ok(text) => text.trim().parse().map(Some).map_err(|_| refused("read", path, Errno::INVAL)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(refused("read", path, errno_of(&e))),
    }
}

/// Returns the full path of a sysctl. Paths that would escape /proc/sys/net are rejected.
fn file(path: &str, rest: &str) -> Result<PathBuf, NetlinkError> {
    let parts = || path.split('/').chain(Some(rest).filter(|r| !r.is_empty()));
    if parts().any(|part| part.is_empty() || part == "." || part == ".." || part.contains(['/', '\0'])) {
        let reason = "the path must not contain an empty component, '..', or an interface name with '/'";
        return Err(NetlinkError::Invalid { object: format!("sysctl {path}/{rest}"), why: reason });
    }
    Ok(parts().fold(PathBuf::from("/proc/sys/net"), |all, part| all.join(part)))
}

fn refused(action: &'static str, path: &str, errno: Errno) -> NetlinkError {
    NetlinkError::Refused { action, object: format!("sysctl net.{}", dotted(path)), errno, detail: String::new() }
}

/// Converts a path to the notation of sysctl(8), which swaps dots and slashes.
fn dotted(path: &str) -> String {
    path.chars()
        .map(|c| {
            if c == '/' {
                '.'
            } else if c == '.' {
                '/'
            } else {
                c
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_sysctl() {
        assert_eq!(dotted("ipv4/conf/eth0.10/arp_ignore"), "ipv4.conf.eth0/10.arp_ignore");
    }

    #[test]
    fn paths_cannot_leave_the_tree() {
        for bad in ["../kernel/panic", "ipv4//x", "", "ipv4/conf/../../../kernel/panic"] {
            assert!(matches!(read(bad), Err(NetlinkError::Invalid { .. })), "{bad}");
        }
        assert!(check("a/../../b").is_err());
    }

    #[test]
    fn finding_shows_value_and_reason() {
        let finding = Finding { requirement: &CLIENT_INTERFACE[0], interface: "eth0".into(), current: 0 };
        let text = finding.to_string();
        assert!(text.starts_with("net.ipv4.conf.eth0.arp_ignore is 0 but should be 1 or 3 (with 0"), "{text}");
    }
}
