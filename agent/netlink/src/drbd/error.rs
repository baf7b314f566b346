//! DRBD errors and the descriptions of its return codes.

use crate::NetlinkError;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrbdError {
    #[error("the DRBD kernel module is not loaded; run `modprobe drbd`")]
    Missing,
    #[error("DRBD failed to {action} {object}: {cause}")]
    Refused {
        /// The operation, as a verb.
        action: &'static str,
        /// The resource name.
        object: String,
        /// DRBD's return code. Negative codes are refused state changes, and codes above 100 are
        /// invalid requests.
        code: i32,
        cause: String,
    },
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

impl DrbdError {
    /// Returns DRBD's return code, if it refused a request.
    pub fn code(&self) -> Option<i32> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::Missing | Self::Netlink(_) => None,
        }
    }
}

/// Both nodes would be primary.
pub const TWO_PRIMARIES: i32 = -1;
/// Neither the local disk nor a peer has up-to-date data.
pub const NO_UP_TO_DATE_DISK: i32 = -2;
/// The peer is lost and has not been confirmed as fenced.
pub const NOT_FENCED: i32 = -7;
/// The device is open.
pub const IN_USE: i32 = -12;
/// Another state change is in progress.
pub const TRANSIENT: i32 = -18;
/// Another state change is in progress on the peer.
pub const CONCURRENT: i32 = -19;

/// Describes a return code (`enum drbd_state_rv` and `enum drbd_ret_code` in linux/drbd.h).
pub(super) fn describe_code(code: i32) -> String {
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
