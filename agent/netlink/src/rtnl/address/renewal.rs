//! Renews the lifetimes of the VIPs that the kernel has.
//!
//! The kernel creates an address that a renewal does not find. A list of renewals is therefore void once this
//! process has deleted an address.

use std::{
    collections::BTreeSet,
    net::IpAddr,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use baton_host::lock;
use libc::RTM_NEWADDR;
use netlink_packet_core::NLM_F_REPLACE;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};

use super::{INFINITE_LIFETIME, dump_messages, is_among, lifetimes, seconds};
use crate::{NetlinkError, RequestSocket, batch::Batch};

/// The most addresses in one system call, during which no address can be deleted.
const SLICE: usize = 8;

/// How often an [`AddressSet`](super::AddressSet) has added addresses.
pub(super) static ADDITIONS: AtomicU64 = AtomicU64::new(0);

/// Returns how often one has deleted some. The lock is held during each deletion and each renewal.
pub(super) fn deletions() -> MutexGuard<'static, u64> {
    static DELETIONS: Mutex<u64> = Mutex::new(0);
    lock(&DELETIONS)
}

/// The renewals that one listing has found to be due.
#[derive(Debug)]
pub struct Renewals {
    batch: Batch,
    sent: usize,
    additions: u64,
    deletions: u64,
    has_vips: bool,
}

impl Renewals {
    /// Finds those of `vips` that have the form in which an agent adds them, and must be given `lifetime`.
    pub fn find(
        socket: &mut RequestSocket,
        vips: &BTreeSet<IpAddr>,
        lifetime: Option<Duration>,
    ) -> Result<Self, NetlinkError> {
        let additions = ADDITIONS.load(SeqCst);
        let deletions = *deletions();
        let wanted = seconds(lifetime);
        let mut found = dump_messages(socket, 0, &|payload| is_among(payload, vips))?;
        found.retain(has_form_of_vip);
        let has_vips = !found.is_empty();
        let mut batch = Batch::new();
        for mut message in found.into_iter().filter(|message| is_due(remaining(message), wanted)) {
            use AddressAttribute::{Address, Flags, Label, Local};
            message.attributes.retain(|attribute| matches!(attribute, Address(_) | Flags(_) | Label(_) | Local(_)));
            message.attributes.push(lifetimes(wanted, 0));
            batch.push(RTM_NEWADDR, NLM_F_REPLACE, &message, 0);
        }
        Ok(Self { batch, sent: 0, additions, deletions, has_vips })
    }

    /// Sends the next few renewals. Returns whether more follow, which they do not once the list is void.
    pub fn send_slice(&mut self, socket: &mut RequestSocket) -> Result<bool, NetlinkError> {
        let deletions = deletions();
        if self.sent >= self.batch.len() || self.deletions != *deletions {
            return Ok(false);
        }
        let mut refusal = None;
        socket.transact(&mut self.batch, self.sent..self.sent + SLICE, |_, errno, detail| {
            let object = "the lifetime of a VIP".to_owned();
            refusal = Some(NetlinkError::Refused { action: "renew", object, errno, detail: detail.to_owned() });
        })?;
        self.sent += SLICE;
        refusal.map_or(Ok(self.sent < self.batch.len()), Err)
    }

    /// Whether the machine may have VIPs that these renewals have not covered.
    pub fn is_incomplete(&self) -> bool {
        self.sent < self.batch.len() || self.additions != ADDITIONS.load(SeqCst)
    }

    /// Whether the listing has found any VIP.
    pub const fn has_vips(&self) -> bool {
        self.has_vips
    }
}

fn has_form_of_vip(message: &AddressMessage) -> bool {
    let form = AddressFlags::Deprecated | AddressFlags::NoPrefixRoute;
    message.attributes.iter().any(|it| matches!(it, AddressAttribute::Flags(flags) if flags.contains(form)))
}

fn remaining(message: &AddressMessage) -> u32 {
    let valid =
        |it: &AddressAttribute| if let AddressAttribute::CacheInfo(it) = it { Some(it.ifa_valid) } else { None };
    message.attributes.iter().find_map(valid).unwrap_or(INFINITE_LIFETIME)
}

/// An earlier version has left its VIPs without a lifetime.
const fn is_due(remaining: u32, wanted: u32) -> bool {
    if remaining == INFINITE_LIFETIME || wanted == INFINITE_LIFETIME {
        return remaining != wanted;
    }
    remaining <= wanted - wanted / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_renewed_if_it_has_aged_or_has_the_wrong_kind_of_lifetime() {
        assert_eq!([18, 8, 7, 1, INFINITE_LIFETIME].map(|left| is_due(left, 8)), [false, false, true, true, true]);
        assert_eq!([18, INFINITE_LIFETIME].map(|left| is_due(left, INFINITE_LIFETIME)), [true, false]);
    }
}
