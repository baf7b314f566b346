//! Adds and removes large numbers of addresses in time slices.
//!
//! The kernel scans all addresses of an interface for each one that is added or removed. Some
//! kernels run nothing else on that CPU until the system call returns, which delays other groups
//! and the heartbeats. Each call therefore handles few addresses, and each slice is short.

use std::ops::Range;

use super::ErrorList;
use baton_host::clock;
use baton_netlink::{RequestSocket, address::AddressSet};
use baton_types::ids::{MILLISECOND, Nanos};

/// The number of IPv6 addresses per interface that are changed synchronously, which takes at most
/// about 3 ms.
pub const INLINE_IPV6_MAX: usize = 64;
/// The number of IPv4 addresses per interface that are changed synchronously, which takes at most 4
/// ms.
pub const INLINE_IPV4_MAX: usize = 256;
/// How long a slice may run before it yields to the thread's other tasks.
const TIME_SLICE: Nanos = 2 * MILLISECOND;
/// The number of addresses per system call within a slice.
const BATCH_IPV6: usize = 4;
const BATCH_IPV4: usize = 16;

/// The positions in an address set that remain to be added or removed.
#[derive(Debug)]
pub(super) enum Backlog {
    /// Addresses are added first to last.
    Add(Range<usize>),
    /// Addresses are removed last to first, so that the kernel has no secondary address to promote.
    Delete(Range<usize>),
}

/// The outcome of one time slice.
#[derive(Debug)]
pub(super) enum Progress {
    Remaining(Backlog),
    /// All additions have been requested.
    Added,
    /// All removals have been requested.
    Deleted,
    /// The remaining requests would fail in the same way. The next start or stop begins again.
    SocketFailed,
}

impl Backlog {
    /// Works for about [`TIME_SLICE`].
    pub(super) fn run_slice(
        mut self,
        set: &mut AddressSet,
        requests: &mut RequestSocket,
        errors: &mut ErrorList,
    ) -> Progress {
        let end = clock::now().saturating_add(TIME_SLICE);
        let size = |set: &AddressSet, at: usize| match set.addresses().get(at) {
            Some(address) if address.ip.is_ipv4() => BATCH_IPV4,
            _ => BATCH_IPV6,
        };
        loop {
            let result = match &mut self {
                Self::Add(remaining) if Range::is_empty(remaining) => return Progress::Added,
                Self::Delete(remaining) if Range::is_empty(remaining) => return Progress::Deleted,
                _ if clock::now() >= end => return Progress::Remaining(self),
                Self::Add(remaining) => {
                    let batch = remaining.start..remaining.end.min(remaining.start + size(set, remaining.start));
                    remaining.start = batch.end;
                    set.add_range(requests, batch)
                }
                Self::Delete(remaining) => {
                    let batch =
                        remaining.start.max(remaining.end.saturating_sub(size(set, remaining.end - 1)))..remaining.end;
                    remaining.end = batch.start;
                    set.delete_range(requests, batch)
                }
            };
            let broken = result.is_err();
            errors.collect(result);
            if broken {
                return Progress::SocketFailed;
            }
        }
    }
}
