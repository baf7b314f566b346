//! Errors of the kernel's network stack.

use std::io;

use rustix::io::Errno;

/// A netlink or packet socket error. Each message names the object, the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetlinkError {
    /// A socket could not be opened or configured.
    #[error("cannot set up {what}: {errno}; {}", remedy(*errno))]
    Setup {
        /// The socket or the setup step.
        what: &'static str,
        errno: Errno,
    },
    /// The kernel refused one request.
    #[error("cannot {action} {object}: {errno}{}; {}", detail_text(detail), remedy(*errno))]
    Refused {
        /// The operation as a verb, such as "add", "delete" or "find".
        action: &'static str,
        /// The object, such as "address 192.0.2.10/32 on eth0".
        object: String,
        errno: Errno,
        /// The kernel's extended error message (NLMSGERR_ATTR_MSG), if any.
        detail: String,
    },
    /// Communication with the kernel failed.
    #[error("netlink {action} failed: {errno}; {}", remedy(*errno))]
    Transport {
        /// The step that failed, such as "send" or "receive".
        action: &'static str,
        errno: Errno,
    },
    /// The kernel did not respond in time.
    #[error(
        "a netlink request timed out after {waited_ms} ms because the kernel's rtnl lock is held; look \
                 for a process that is stuck in ip, tc or a driver"
    )]
    NoAnswer { waited_ms: u64 },
    /// A value is not valid in a request.
    #[error("invalid {object}: {why}")]
    Invalid {
        object: String,
        /// The problem, and what is expected instead.
        why: &'static str,
    },
    /// The gate is not attached to an interface, so an address there would be served without a
    /// lease.
    #[error(
        "interface {device} (index {index}) was created after the agent started and has no gate \
                 attached; the agent must be reloaded"
    )]
    Ungated { device: String, index: u32 },
    /// An interface cannot send announcements.
    #[error("cannot send gratuitous ARP or unsolicited NA on {device}: {why}")]
    NoEthernet {
        device: String,
        /// The problem and its remedy.
        why: &'static str,
    },
}

impl NetlinkError {
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::Setup { errno, .. } | Self::Refused { errno, .. } | Self::Transport { errno, .. } => Some(*errno),
            Self::NoAnswer { .. } | Self::Invalid { .. } | Self::NoEthernet { .. } | Self::Ungated { .. } => None,
        }
    }
}

/// The error for a response that the netlink libraries could not decode.
pub(crate) const UNDECODABLE: NetlinkError = NetlinkError::Transport { action: "decoding", errno: Errno::BADMSG };
/// The error for a request that the netlink libraries could not encode.
pub(crate) const UNENCODABLE: NetlinkError = NetlinkError::Transport { action: "encoding", errno: Errno::INVAL };

pub(crate) fn errno_of(error: &io::Error) -> Errno {
    Errno::from_io_error(error).unwrap_or(Errno::IO)
}

/// Converts the error of a setup step to [`NetlinkError::Setup`].
pub(crate) fn setup_error<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> NetlinkError {
    move |error| NetlinkError::Setup { what, errno: errno_of(&error.into()) }
}

fn detail_text(detail: &str) -> String {
    if detail.is_empty() { String::new() } else { format!(" (kernel message: {detail})") }
}

/// Returns the remedy for an errno from a network configuration request.
pub fn remedy(errno: Errno) -> &'static str {
    match errno {
        Errno::PERM | Errno::ACCESS => "grant the agent CAP_NET_ADMIN and CAP_NET_RAW",
        Errno::NODEV | Errno::NXIO => {
            "check that the interface exists (ip link) and that the configured name is correct"
        }
        Errno::ROFS => "a container cannot change this, so set it on the host",
        Errno::NETDOWN => "bring the interface up (ip link set INTERFACE up)",
        Errno::EXIST => "it already exists and may be managed by another program",
        Errno::ADDRNOTAVAIL | Errno::SRCH | Errno::NOENT => {
            "it does not exist and may have been removed by another program"
        }
        Errno::NETUNREACH | Errno::HOSTUNREACH => "add a route to the gateway first",
        Errno::INVAL | Errno::RANGE => "check the prefix length, label and scope in the configuration",
        Errno::NOMEM => "the kernel is low on memory; will retry",
        // A packet that a tc egress program drops also results in ENOBUFS.
        Errno::NOBUFS => {
            "a kernel queue is full, or the gate is closed on this node (`baton status` shows the \
                     owner); will retry"
        }
        Errno::BADMSG => "please report this bug, with the kernel version",
        Errno::AGAIN => "the queue is full or the kernel is slow; will retry",
        Errno::OPNOTSUPP | Errno::AFNOSUPPORT => {
            "the kernel does not support this; check that IPv6 is not disabled \
                     (net.ipv6.conf.INTERFACE.disable_ipv6)"
        }
        _ => "check dmesg and `ip -d address` for the state of the interface",
    }
}
