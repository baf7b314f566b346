//! Counts the TCP connections of all draining groups in one listing.
//!
//! The kernel walks every socket for each listing, so one listing per group would take minutes on a
//! busy node with hundreds of groups.

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    ops::Range,
};

use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_netlink::{NetlinkError, conntrack, sock_diag::TcpSockets};

#[derive(Debug, Default)]
pub struct Census {
    /// The number of local and translated connections of each address.
    counts: HashMap<IpAddr, usize>,
    /// The addresses that have a translated connection.
    translated: BTreeSet<IpAddr>,
    /// When the last listing began and ended.
    pub listed: Range<Nanos>,
}

impl Census {
    /// Counts the connections to these VIPs, in a listing that began after `since`.
    pub fn count(&mut self, vips: &BTreeSet<IpAddr>, since: Nanos) -> Result<usize, NetlinkError> {
        if self.listed.start <= since {
            let began = clock::now();
            let mut counts = TcpSockets::open()?.count_by_address()?;
            let mut translated = BTreeSet::new();
            conntrack::for_each(|flow| {
                if let Some(vip) = flow.translated_address() {
                    *counts.entry(vip).or_default() += 1;
                    translated.insert(vip);
                }
            })?;
            *self = Self { counts, translated, listed: began..clock::now() };
        }
        Ok(vips.iter().filter_map(|vip| self.counts.get(vip)).sum())
    }

    /// Whether the last listing had a translated connection to one of these VIPs.
    pub fn has_translations(&self, vips: &BTreeSet<IpAddr>) -> bool {
        !self.translated.is_disjoint(vips)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_listing_is_reused_only_if_it_is_newer_than_the_request() {
        let listener = TcpListener::bind("127.83.18.1:0").unwrap();
        let (address, requested) = (listener.local_addr().unwrap(), clock::now() - 1);
        let (mut census, vips) = (Census::default(), [address.ip()].into());
        assert_eq!(census.count(&vips, requested), Ok(0));
        let _ends = (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        assert_eq!(census.count(&vips, requested), Ok(0));
        assert_eq!(census.count(&vips, clock::now()), Ok(1));
    }
}
