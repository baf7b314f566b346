//! A VIP lookup that needs no helper call.
//!
//! Each VIP sets one bit of a filter in the control row. Each bit has a cell, which holds the VIP
//! and its value if only one VIP has that bit. Other VIPs are looked up in the hash map.

use crate::{layout::VIP_FILTER_WORDS, steering::Versioned};

/// The number of cells. Each bit of the filter has one.
pub const VIP_CELLS: usize = VIP_FILTER_WORDS * 64;
/// The address is not a VIP. [`crate::steering::vip_value`] never returns this value.
pub const NO_VIP: u32 = u32::MAX;
/// The cell has no answer, so the hash map must be consulted.
pub const USE_HASH_MAP: u32 = u32::MAX - 1;

/// Returns the cell index of an address in network byte order, with IPv4 as ::ffff:a.b.c.d.
#[inline(always)]
pub const fn vip_cell(address: &[u32; 4]) -> usize {
    let folded = (address[0] ^ address[2]) as u64 | ((address[1] ^ address[3]) as u64) << 32;
    // Fibonacci hashing: the upper bits of a product depend on all bits of both factors.
    let hash = folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 52;
    hash as usize & (VIP_CELLS - 1)
}

/// Returns the word index and the bit of a cell in [`crate::layout::Control::vip_filter`].
#[inline(always)]
pub const fn vip_bit(cell: usize) -> (usize, u64) {
    (cell >> 6 & (VIP_FILTER_WORDS - 1), 1 << (cell & 63))
}

/// The address and value of the only VIP that hashes to this cell. A cell of zeros is empty, and
/// defers to the hash map.
#[repr(transparent)]
#[derive(Debug)]
pub struct VipCell(Versioned<4>);

/// A flag above the last word of the address, which is set if the cell holds a VIP.
const OCCUPIED: u64 = 1 << 32;

impl VipCell {
    /// Returns the value of an address, [`NO_VIP`] or [`USE_HASH_MAP`].
    #[inline(always)]
    pub fn lookup(&self, address: &[u32; 4]) -> u32 {
        let Some([a, b, c, d]) = self.0.load() else {
            return USE_HASH_MAP;
        };
        if d & OCCUPIED == 0 {
            return USE_HASH_MAP;
        }
        let different =
            (a as u32 ^ address[0]) | (b as u32 ^ address[1]) | (c as u32 ^ address[2]) | (d as u32 ^ address[3]);
        if different != 0 {
            return NO_VIP;
        }
        (a >> 32) as u32 | ((b >> 32) as u32) << 16
    }

    /// Stores the only VIP of this cell with its value, or empties the cell. Only one writer may
    /// call this at a time.
    pub fn store(&self, vip: Option<(&[u32; 4], u32)>) {
        let words = vip.map_or([0; 4], |(address, value)| {
            let [a, b, c, d] = address.map(u64::from);
            [a | u64::from(value & 0xffff) << 32, b | u64::from(value >> 16) << 32, c, d | OCCUPIED]
        });
        if self.0.load() != Some(words) {
            self.0.store(words);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{steering::vip_value, word::Word};

    #[test]
    fn a_cell_matches_only_its_own_address() {
        // SAFETY: the cell consists of words, for which zero is valid.
        let cell: VipCell = unsafe { core::mem::zeroed() };
        let (vip, other) = ([u32::MAX, 2, 3, u32::MAX], [u32::MAX, 2, 3, 5]);
        assert_eq!(cell.lookup(&vip), USE_HASH_MAP);
        for value in [vip_value(0, 0, 0), vip_value(255, 15, 1), vip_value(100_000, 0x1f, u16::MAX)] {
            cell.store(Some((&vip, value)));
            assert_eq!((cell.lookup(&vip), cell.lookup(&other)), (value, NO_VIP));
        }
        cell.store(None);
        assert_eq!(cell.lookup(&vip), USE_HASH_MAP);
        assert_eq!(size_of::<VipCell>(), 4 * size_of::<Word>());
    }

    #[test]
    fn every_cell_has_a_distinct_filter_bit() {
        let mut seen = [0u64; VIP_FILTER_WORDS];
        for cell in 0..VIP_CELLS {
            let (word, bit) = vip_bit(cell);
            assert_eq!(seen[word] & bit, 0);
            seen[word] |= bit;
        }
    }
}
