//! What can go wrong between the agent and the kernel's network stack: the object, the errno and the next step.

use rustix::io::Errno;

/// An error of the netlink layer. Each text names the object, the cause and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetlinkError {
    /// A socket could not be opened or set up.
    #[error("cannot set up {what}: {errno}; {}", remedy(*errno))]
    Setup {
        /// Which socket, or which step of its set-up.
        what: &'static str,
        /// The kernel's answer.
        errno: Errno,
    },
    /// The kernel refused one request.
    #[error("cannot {action} {object}: {errno}{}; {}", detail_text(detail), remedy(*errno))]
    Refused {
        /// What was asked, as a verb: "add", "delete", "find".
        action: &'static str,
        /// The object: "address 192.0.2.10/32 on eth0".
        object: String,
        /// The kernel's answer.
        errno: Errno,
        /// The kernel's own explanation (NLMSGERR_ATTR_MSG), empty if it gave none.
        detail: String,
    },
    /// Sending to or receiving from the kernel failed as a whole.
    #[error("netlink {action} failed: {errno}; {}", remedy(*errno))]
    Transport {
        /// "send" or "receive".
        action: &'static str,
        /// The kernel's answer.
        errno: Errno,
    },
    /// The kernel did not answer within the bound.
    #[error(
        "a netlink request timed out after {waited_ms} ms because the kernel's rtnl lock is held; look \
                 for a process that is stuck in ip, tc or a driver"
    )]
    NoAnswer {
        /// How long was waited, in milliseconds.
        waited_ms: u64,
    },
    /// A value cannot be expressed to the kernel.
    #[error("invalid {object}: {why}")]
    Invalid {
        /// The object.
        object: String,
        /// What is wrong and what would be right.
        why: &'static str,
    },
    /// The gate is not on a device: an address there would be served without a lease.
    #[error(
        "interface {device} (index {index}) was created after the agent started and has no gate \
                 attached; the agent must be reloaded"
    )]
    Ungated {
        /// The device.
        device: String,
        /// Its number.
        index: u32,
    },
    /// A device cannot carry announcements.
    #[error("cannot send gratuitous ARP or unsolicited NA on {device}: {why}")]
    NoEthernet {
        /// The device.
        device: String,
        /// What it lacks and what to do.
        why: &'static str,
    },
}

impl NetlinkError {
    /// The errno behind this error, if there is one.
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::Setup { errno, .. } | Self::Refused { errno, .. } | Self::Transport { errno, .. } => Some(*errno),
            Self::NoAnswer { .. } | Self::Invalid { .. } | Self::NoEthernet { .. } | Self::Ungated { .. } => None,
        }
    }
}

fn detail_text(detail: &str) -> String {
    if detail.is_empty() { String::new() } else { format!(" (kernel message: {detail})") }
}

/// The next step for an errno, as it is met in network configuration.
pub fn remedy(errno: Errno) -> &'static str {
    match errno {
        Errno::PERM | Errno::ACCESS => "grant the agent CAP_NET_ADMIN and CAP_NET_RAW",
        Errno::NODEV | Errno::NXIO => {
            "check that the interface exists (ip link) and that the configured name is correct"
        }
        Errno::NETDOWN => "bring the interface up (ip link set INTERFACE up)",
        Errno::EXIST => "it already exists and may be managed by another program",
        Errno::ADDRNOTAVAIL | Errno::SRCH | Errno::NOENT => {
            "it does not exist and may have been removed by another program"
        }
        Errno::NETUNREACH | Errno::HOSTUNREACH => "add a route to the gateway first",
        Errno::INVAL | Errno::RANGE => "check the prefix length, label and scope in the configuration",
        Errno::NOMEM => "the kernel is low on memory; will retry",
        // What a tc program drops on its way out comes back as this, too.
        Errno::NOBUFS => {
            "a kernel queue is full, or the gate is closed on this node (`baton status` shows the \
                     owner); will retry"
        }
        Errno::AGAIN => "the queue is full or the kernel is slow; will retry",
        Errno::OPNOTSUPP | Errno::AFNOSUPPORT => {
            "the kernel does not support this; check that IPv6 is not disabled \
                     (net.ipv6.conf.INTERFACE.disable_ipv6)"
        }
        _ => "check dmesg and `ip -d address` for the state of the interface",
    }
}
