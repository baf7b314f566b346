//! Aggregates IPv4 addresses into the fewest prefixes that cover exactly those addresses. Large
//! sets of VIPs are mostly contiguous.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use super::Address;

/// Consecutive addresses on one interface that fill a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Block {
    pub first: Ipv4Addr,
    pub prefix: u8,
    /// The ifindex.
    pub index: u32,
    /// The position of the block's first address in the input list.
    pub position: usize,
}

/// Returns the blocks of the IPv4 addresses in a list.
pub(super) fn blocks(addresses: &[Address]) -> Vec<Block> {
    let numbered = addresses.iter().enumerate().filter_map(|(position, address)| match address.ip {
        IpAddr::V4(ip) => Some((address.index, ip.to_bits(), position)),
        IpAddr::V6(_) => None,
    });
    let mut blocks: Vec<Block> = Vec::new();
    for (index, bits, position) in numbered.collect::<BTreeSet<_>>() {
        let mut block = Block { first: bits.into(), prefix: 32, index, position };
        while let Some(lower) = blocks.pop_if(|lower| lower.is_lower_buddy_of(&block)) {
            block = Block { prefix: lower.prefix - 1, ..lower };
        }
        blocks.push(block);
    }
    blocks
}

impl Block {
    fn is_lower_buddy_of(&self, upper: &Self) -> bool {
        let Some(size) = 1_u32.checked_shl(u32::from(32 - self.prefix)) else { return false };
        let (lower_first, upper_first) = (self.first.to_bits(), upper.first.to_bits());
        (self.index, self.prefix) == (upper.index, upper.prefix)
            && lower_first < upper_first
            && lower_first ^ upper_first == size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_blocks(hosts: impl IntoIterator<Item = (u32, u32)>) -> Vec<String> {
        let address = |(index, host)| Address::vip(Ipv4Addr::from_bits(0xc612_0000 + host).into(), 32, "front", index);
        let addresses: Vec<Address> = hosts.into_iter().map(address).collect();
        blocks(&addresses).iter().map(|block| format!("{}/{}", block.first, block.prefix)).collect()
    }

    #[test]
    fn blocks_cover_exactly_the_addresses() {
        assert_eq!(format_blocks((0..1_024).rev().map(|host| (1, host))), ["198.18.0.0/22"]);
        let range = ["198.18.0.1/32", "198.18.0.2/31", "198.18.0.4/30", "198.18.0.8/32"];
        assert_eq!(format_blocks((1..=8).map(|host| (1, host))), range);
        // Addresses are not merged across prefix boundaries, gaps or interfaces.
        assert_eq!(format_blocks([(1, 1), (1, 2)]), ["198.18.0.1/32", "198.18.0.2/32"]);
        assert_eq!(format_blocks([(1, 0), (1, 2)]), ["198.18.0.0/32", "198.18.0.2/32"]);
        assert_eq!(format_blocks([(1, 0), (2, 1)]), ["198.18.0.0/32", "198.18.0.1/32"]);
    }
}
