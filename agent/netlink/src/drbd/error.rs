//! Why DRBD did not do what it was asked: its return codes in words, and the next step.

use crate::NetlinkError;

/// An error of DRBD, or on the way to it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrbdError {
    /// The kernel has no DRBD.
    #[error("the DRBD kernel module is not loaded; run `modprobe drbd`")]
    Missing,
    /// It refused.
    #[error("DRBD failed to {action} {object}: {cause}")]
    Refused {
        /// What was asked, as a verb.
        action: &'static str,
        /// The resource.
        object: String,
        /// Its return code: below 0 a state that may not be, above 100 a request that makes no sense.
        code: i32,
        /// Why, in words.
        cause: String,
    },
    /// The kernel could not be asked.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

impl DrbdError {
    /// DRBD's return code.
    pub fn code(&self) -> Option<i32> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::Missing | Self::Netlink(_) => None,
        }
    }
}

/// Both would be primary.
pub const TWO_PRIMARIES: i32 = -1;
/// The data here is not new, and no peer has any that is.
pub const NO_UP_TO_DATE_DISK: i32 = -2;
/// The peer is lost, and nobody says that it is fenced.
pub const NOT_FENCED: i32 = -7;
/// Somebody has it open.
pub const IN_USE: i32 = -12;
/// Another change of state is under way.
pub const TRANSIENT: i32 = -18;
/// The same, at the peer.
pub const CONCURRENT: i32 = -19;

/// A return code in words (`enum drbd_state_rv` and `enum drbd_ret_code` of linux/drbd.h).
pub(super) fn words(code: i32) -> String {
    let known = match code {
        TWO_PRIMARIES | -20 => "the peer is primary",
        NO_UP_TO_DATE_DISK => "the local data is not up to date, and no connected peer has up-to-date data",
        -4 | -11 => "there is no local disk",
        -5 => "the peer has no disk",
        -6 => "the connected peer would become outdated",
        NOT_FENCED => "the peer is disconnected, and the `fence-peer` handler did not confirm that it is fenced",
        -8 => "resynchronization is in progress",
        -9 => "the resource is already disconnected",
        -10 => "the peer refused the state change",
        IN_USE => "the device is in use",
        -13 | -15 => "the resource is not connected",
        -16 => "the disk state is lower than Outdated",
        TRANSIENT | CONCURRENT => "another state change is in progress",
        -21 | -23 => "the peer timed out",
        -22 => "a peer has the device open",
        -24 => "not all peers are connected to each other",
        -25 => "too few nodes are connected for DRBD quorum",
        102 | 103 => "another connection has the same address",
        127 => "no such device",
        138 => "the device has no disk",
        152 => "DRBD requires root privileges; run the agent as root",
        158 => "no such resource",
        162 => "the request is invalid in the current state",
        _ => return format!("return code {code} (linux/drbd.h)"),
    };
    known.to_owned()
}
