//! Histograms of nanosecond values, with one bucket per power of two.

use crate::word::Word;

pub const BUCKETS: usize = 32;

/// Bucket b counts the values in [2^b, 2^(b+1)) ns. Bucket 0 also counts 0, and the last bucket
/// counts everything above 2.1 s.
#[repr(C)]
#[derive(Debug)]
pub struct Histogram {
    pub buckets: [Word; BUCKETS],
}

impl Histogram {
    #[inline(always)]
    pub fn record(&self, value: u64) {
        if let Some(word) = self.buckets.get(bucket(value)) {
            word.add(1);
        }
    }
}

/// Returns the bucket of `value`, which is always below [`BUCKETS`].
#[inline(always)]
pub fn bucket(value: u64) -> usize {
    if value >> 31 != 0 {
        return BUCKETS - 1;
    }
    // The BPF target has no instruction that counts leading zeros, so this is a binary search.
    let mut v = value;
    let mut b = 0;
    if v >> 16 != 0 {
        v >>= 16;
        b += 16;
    }
    if v >> 8 != 0 {
        v >>= 8;
        b += 8;
    }
    if v >> 4 != 0 {
        v >>= 4;
        b += 4;
    }
    if v >> 2 != 0 {
        v >>= 2;
        b += 2;
    }
    if v >> 1 != 0 {
        b += 1;
    }
    b & (BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::{BUCKETS, bucket};

    #[test]
    fn buckets_are_powers_of_two() {
        assert_eq!(bucket(0), 0);
        for b in 0..BUCKETS - 1 {
            assert_eq!(bucket(1 << b), b);
            assert_eq!(bucket((2u64 << b) - 1), b);
        }
        assert_eq!(bucket(1 << 40), BUCKETS - 1);
        assert_eq!(bucket(u64::MAX), BUCKETS - 1);
    }
}
