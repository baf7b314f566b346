//! Shares a long listing of addresses among the periodic checks of all groups.
//!
//! The kernel lists only all addresses of an interface. One listing for each group would take quadratic time,
//! on the thread that also starts groups.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_host::clock;
use baton_netlink::{
    NetlinkError, RequestSocket,
    address::{self, AssignedAddress},
};
use baton_types::ids::{MILLISECOND, Nanos};

/// A shorter listing is too quick to be worth sharing.
const SHARED_MIN: usize = 256;
const AGE_MAX: Nanos = 1_000 * MILLISECOND;

#[derive(Default)]
struct Listing {
    expires: Nanos,
    by_ip: BTreeMap<IpAddr, Vec<AssignedAddress>>,
}

thread_local! {
    static BY_INTERFACE: RefCell<BTreeMap<u32, Listing>> = RefCell::default();
}

/// Like [`address::find`], but the result may be a second old.
pub(super) fn find(
    requests: &mut RequestSocket,
    index: u32,
    wanted: &BTreeSet<IpAddr>,
) -> Result<BTreeSet<AssignedAddress>, NetlinkError> {
    BY_INTERFACE.with_borrow_mut(|listings| {
        let now = clock::now();
        listings.retain(|_, listing| now < listing.expires);
        let listing = listings.entry(index).or_default();
        if listing.expires == 0 {
            for found in address::list_in_order(requests, index)? {
                listing.by_ip.entry(found.ip).or_default().push(found);
            }
            if listing.by_ip.len() >= SHARED_MIN {
                listing.expires = now + AGE_MAX;
            }
        }
        Ok(wanted.iter().filter_map(|ip| listing.by_ip.get(ip)).flatten().copied().collect())
    })
}
