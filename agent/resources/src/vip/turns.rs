//! Adding and removing many addresses a few at a time.
//!
//! The kernel goes through all addresses of a device for each one that comes or goes, and some kernels let nothing else run on that
//! processor until the system call is over: neither other groups nor the heartbeats. So each call has few, and each turn is short.

use std::ops::Range;

use super::Tally;
use baton_cluster::ids::{MILLISECOND, Nanos};
use baton_host::clock;
use baton_netlink::{RequestSocket, address::AddressSet};

/// IPv6 addresses of a device that come or go within one call; more do so in turns. At most about 3 ms.
pub const INLINE_IPV6_MAX: usize = 64;
/// The same of IPv4 addresses. At most 4 ms.
pub const INLINE_IPV4_MAX: usize = 256;
/// How long a turn may take before other tasks of the thread get theirs.
const TURN: Nanos = 2 * MILLISECOND;
/// Addresses of one system call within a turn.
const PIECE_IPV6: usize = 4;
const PIECE_IPV4: usize = 16;

/// Addresses of a set that still have to come or go, by position.
#[derive(Debug)]
pub(super) enum Rest {
    /// The first one first.
    Add(Range<usize>),
    /// The last one first: where addresses share a network, the kernel then has no other one to promote.
    Delete(Range<usize>),
}

/// What a turn has come to.
#[derive(Debug)]
pub(super) enum Progress {
    /// More turns are needed.
    Left(Rest),
    /// All were asked to come.
    Added,
    /// All were asked to go.
    Deleted,
    /// The socket has failed. The rest would only fail alike; the next start or stop begins anew.
    Broken,
}

impl Rest {
    /// Goes on for about [`TURN`].
    pub(super) fn turn(mut self, set: &mut AddressSet, requests: &mut RequestSocket, tally: &mut Tally) -> Progress {
        let end = clock::now().saturating_add(TURN);
        let size = |set: &AddressSet, at: usize| match set.addresses().get(at) {
            Some(address) if address.ip.is_ipv4() => PIECE_IPV4,
            _ => PIECE_IPV6,
        };
        loop {
            let result = match &mut self {
                Self::Add(left) if Range::is_empty(left) => return Progress::Added,
                Self::Delete(left) if Range::is_empty(left) => return Progress::Deleted,
                _ if clock::now() >= end => return Progress::Left(self),
                Self::Add(left) => {
                    let piece = left.start..left.end.min(left.start + size(set, left.start));
                    left.start = piece.end;
                    set.add_range(requests, piece)
                }
                Self::Delete(left) => {
                    let piece = left.start.max(left.end.saturating_sub(size(set, left.end - 1)))..left.end;
                    left.end = piece.start;
                    set.delete_range(requests, piece)
                }
            };
            let broken = result.is_err();
            tally.take(result);
            if broken {
                return Progress::Broken;
            }
        }
    }
}
