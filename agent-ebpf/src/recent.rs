//! A cache of recently active flows that needs no helper call. A row holds the result of the full
//! path through the gate: the group and the flow owner.
//!
//! Two CPUs may write a row concurrently while a third reads it. The words of the flow are
//! therefore stored XORed with the summary word, and match only together with that word (R. Hyatt
//! and T. Mann, "A lockless transposition table implementation for parallel search", 2002).

use crate::word::Word;

/// The number of rows. If flows hash to the same row, the last one stored keeps it.
pub const RECENT_MAX: usize = 4096;
/// How long a row is valid, in nanoseconds. A flow with longer gaps is looked up for every packet.
pub const RECENT_NS: u64 = 250_000_000;

/// The identity of a flow, packed into whole words, and its hash.
#[derive(Clone, Copy)]
pub struct FlowId {
    words: [u64; 5],
    hash: u64,
}

impl FlowId {
    /// Identifies a flow that arrives on an interface. The addresses are keys of the VIP map. The
    /// ports are as in the packet, with the client's port first.
    #[inline(always)]
    pub const fn of(source: [u32; 4], destination: [u32; 4], ports: u32, protocol: u8, ifindex: u32) -> Self {
        let [a, b, c, d] = source;
        let [e, f, g, h] = destination;
        let words = [
            a as u64 | (b as u64) << 32,
            c as u64 | (d as u64) << 32,
            e as u64 | (f as u64) << 32,
            g as u64 | (h as u64) << 32,
            ports as u64 | (protocol as u64) << 32 | (ifindex as u64) << 40,
        ];
        // Fibonacci hashing, as for the VIPs.
        let folded = words[0] ^ words[1] ^ words[2] ^ words[3] ^ words[4];
        Self { words, hash: folded.wrapping_mul(0x9e37_79b9_7f4a_7c15) }
    }

    /// Returns the row index of the flow.
    #[inline(always)]
    pub const fn row(&self) -> u32 {
        (self.hash >> 52) as u32 & (RECENT_MAX as u32 - 1)
    }
}

/// A row of the cache. A row of zeros is empty.
#[repr(C)]
#[derive(Debug)]
pub struct FlowCacheRow {
    /// The words of the [`FlowId`], each XORed with `summary`.
    flow: [Word; 5],
    /// Bits 0 to 2 hold the flow owner, and bits 3 to 10 the group's slot. Bits 11 to 47 hold the
    /// time of the lookup, in units of 2^20 ns on the boot clock. The remaining bits come from the
    /// flow's hash, so that different flows have different summaries.
    summary: Word,
    /// Padding to the end of the cache line.
    reserved: [Word; 2],
}

const SLOT_SHIFT: u32 = 3;
const TIME_SHIFT: u32 = 11;
const TIME_UNIT_SHIFT: u32 = 20;
const VALUE: u64 = (1 << 48) - 1;

/// The result of a cache lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CachedFlow(u64);

impl CachedFlow {
    /// Returns the flow owner, or 0 if the row holds another flow.
    #[inline(always)]
    pub const fn flow_owner(self) -> u32 {
        self.0 as u32 & 7
    }

    /// Returns the slot of the flow's group.
    #[inline(always)]
    pub const fn slot(self) -> u32 {
        self.0 as u32 >> SLOT_SHIFT & 0xff
    }

    /// Whether the result is recent, and not from before `changed`. Both arguments are nanoseconds
    /// on the boot clock.
    #[inline(always)]
    pub const fn is_fresh(self, changed: u64, now: u64) -> bool {
        let at = (self.0 & VALUE) >> TIME_SHIFT << TIME_UNIT_SHIFT;
        at >= changed && now.wrapping_sub(at) < RECENT_NS
    }
}

impl FlowCacheRow {
    #[inline(always)]
    pub fn lookup(&self, flow: &FlowId) -> CachedFlow {
        let cached = self.summary.load();
        let mut different = 0;
        let mut i = 0;
        while i < self.flow.len() {
            different |= self.flow[i].load() ^ cached ^ flow.words[i];
            i += 1;
        }
        CachedFlow(if different == 0 { cached } else { 0 })
    }

    /// Stores a flow owner that was determined at `now`.
    #[inline(always)]
    pub fn store(&self, flow: &FlowId, slot: u32, flow_owner: u32, now: u64) {
        let at = now >> TIME_UNIT_SHIFT << TIME_SHIFT & VALUE;
        let cached = flow.hash << 12 & !VALUE | at | (slot as u64 & 0xff) << SLOT_SHIFT | flow_owner as u64 & 7;
        let mut i = 0;
        while i < self.flow.len() {
            self.flow[i].store(flow.words[i] ^ cached);
            i += 1;
        }
        self.summary.store(cached);
    }
}

const _: () = assert!(size_of::<FlowCacheRow>() == 64);
const _: () = assert!(RECENT_MAX.is_power_of_two() && RECENT_MAX <= 1 << 12);
const _: () = assert!(crate::layout::SLOTS <= 1 << (TIME_SHIFT - SLOT_SHIFT));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::steering::{FLOW_LOCAL, FLOW_PEER, FLOW_REFERRED};

    fn blank() -> FlowCacheRow {
        // SAFETY: the row consists of words, for which zero is valid.
        unsafe { core::mem::zeroed() }
    }

    fn flow(port: u16) -> FlowId {
        let address = |last| [0, 0, 0xffff_0000, last];
        FlowId::of(address(0x0100_00c0), address(0x0200_00c0), port.to_be().into(), 6, 3)
    }

    #[test]
    fn a_row_caches_one_flow_until_it_expires() {
        let (row, now) = (blank(), 1 << 40);
        assert_eq!(row.lookup(&flow(1)).flow_owner(), 0);
        row.store(&flow(1), 255, FLOW_REFERRED, now);
        let cached = row.lookup(&flow(1));
        assert_eq!((cached.flow_owner(), cached.slot(), row.lookup(&flow(2)).flow_owner()), (FLOW_REFERRED, 255, 0));
        assert!(cached.is_fresh(0, now) && cached.is_fresh(now, now + RECENT_NS - 1));
        assert!(
            !cached.is_fresh(0, now + RECENT_NS) && !cached.is_fresh(now + 1, now + 2),
            "too old, or something has changed since"
        );
        row.store(&flow(2), 0, FLOW_PEER, now);
        assert_eq!((row.lookup(&flow(1)).flow_owner(), row.lookup(&flow(2)).flow_owner()), (0, FLOW_PEER));
    }

    #[test]
    fn a_torn_row_matches_no_flow() {
        let (a, b) = (blank(), blank());
        a.store(&flow(1), 1, FLOW_LOCAL, 1 << 40);
        b.store(&flow(2), 1, FLOW_LOCAL, 1 << 40);
        let words = |row: &FlowCacheRow| {
            let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(|i| row.flow[i].load());
            [a, b, c, d, e, row.summary.load()]
        };
        let (a, b) = (words(&a), words(&b));
        // Try every mixture of the words that two CPUs write.
        for mixture in 1..(1 << 6) - 1 {
            let row = blank();
            for (i, word) in row.flow.iter().chain([&row.summary]).enumerate() {
                word.store(if mixture & 1 << i == 0 { a[i] } else { b[i] });
            }
            assert_eq!((row.lookup(&flow(1)).flow_owner(), row.lookup(&flow(2)).flow_owner()), (0, 0), "{mixture}");
        }
    }

    #[test]
    fn flows_of_one_client_spread_over_the_rows() {
        let mut rows: [u8; RECENT_MAX] = [0; RECENT_MAX];
        (0..1_000).for_each(|port| rows[flow(port).row() as usize] += 1);
        assert!(rows.iter().filter(|flows| **flows > 0).count() > 800);
    }
}
