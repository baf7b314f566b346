//! Histograms with power-of-two buckets, as the BPF programs keep them. They are cheap to update
//! and precise enough for a median.

use baton_types::ids::Nanos;

pub const BUCKETS: usize = 32;

/// A histogram of durations. Bucket `i` counts durations in the range [2^i, 2^(i+1)) nanoseconds.
/// Bucket 0 also counts zero, and the last bucket counts everything from 2.1 s up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Log2Histogram {
    pub buckets: [u64; BUCKETS],
    /// The exact sum of all durations. If it is `None`, the sum is estimated from the buckets.
    pub sum_ns: Option<u64>,
}

impl Log2Histogram {
    /// Creates a histogram from the kernel's counts.
    pub const fn from_buckets(buckets: [u64; BUCKETS]) -> Self {
        Self { buckets, sum_ns: None }
    }

    /// Adds a duration. The exact sum is maintained if the histogram was empty or already has one.
    pub fn add(&mut self, nanos: Nanos) {
        if self.count() == 0 {
            self.sum_ns = Some(0);
        }
        self.buckets[bucket(nanos)] += 1;
        self.sum_ns = self.sum_ns.map(|s| s.saturating_add(nanos));
    }

    /// Returns the number of samples.
    pub fn count(&self) -> u64 {
        self.buckets.iter().fold(0, |sum, n| sum.saturating_add(*n))
    }

    /// Returns the sum in seconds. Without an exact sum, each sample counts as the middle of its
    /// bucket.
    pub fn sum_seconds(&self) -> f64 {
        match self.sum_ns {
            Some(sum) => seconds(sum),
            None => self.buckets.iter().enumerate().map(|(i, n)| *n as f64 * 1.5 * seconds(1 << i)).sum(),
        }
    }

    /// Returns the quantile `q` (0 to 1), interpolated within its bucket, or `None` if the
    /// histogram is empty.
    pub fn quantile(&self, q: f64) -> Option<Nanos> {
        let count = self.count();
        if count == 0 {
            return None;
        }
        let wanted = (q.clamp(0.0, 1.0) * count as f64).max(1.0);
        let mut below = 0.0;
        for (i, n) in self.buckets.iter().enumerate().filter(|(_, n)| **n > 0) {
            let in_bucket = *n as f64;
            if below + in_bucket >= wanted {
                let low = if i == 0 { 0.0 } else { (1u64 << i) as f64 };
                let width = if i == 0 { 2.0 } else { low };
                return Some((low + width * (wanted - below) / in_bucket) as Nanos);
            }
            below += in_bucket;
        }
        None
    }

    /// Returns the upper bound in seconds and the non-cumulative count of each bucket, for
    /// Prometheus. The smallest buckets are merged.
    pub fn prometheus_buckets(&self) -> Vec<(f64, u64)> {
        /// The buckets below 2^10 ns (about 1 µs) are merged into one.
        const FIRST: usize = 9;
        let mut out = Vec::with_capacity(BUCKETS - FIRST);
        out.push((seconds(1 << (FIRST + 1)), self.buckets[..=FIRST].iter().sum()));
        for (i, count) in self.buckets[..BUCKETS - 1].iter().enumerate().skip(FIRST + 1) {
            out.push((seconds(1 << (i + 1)), *count));
        }
        out.push((f64::INFINITY, self.buckets[BUCKETS - 1]));
        out
    }
}

fn bucket(nanos: Nanos) -> usize {
    (nanos.max(1).ilog2() as usize).min(BUCKETS - 1)
}

/// Converts nanoseconds to seconds.
pub fn seconds(nanos: Nanos) -> f64 {
    nanos as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_fall_into_the_bucket_of_their_highest_bit() {
        for (nanos, expected) in [(0, 0), (1, 0), (2, 1), (3, 1), (4, 2), (1 << 31, 31), (u64::MAX, 31)] {
            assert_eq!(bucket(nanos), expected, "{nanos}");
        }
    }

    #[test]
    fn a_quantile_lies_in_the_bucket_that_holds_it() {
        let mut h = Log2Histogram::default();
        assert_eq!(h.quantile(0.5), None);
        for _ in 0..99 {
            h.add(5_000);
        }
        h.add(3_000_000);
        let median = h.quantile(0.5).unwrap();
        assert!((4_096..=8_192).contains(&median), "{median}");
        assert!((2_097_152..=4_194_304).contains(&h.quantile(1.0).unwrap()));
        assert_eq!(h.sum_ns, Some(99 * 5_000 + 3_000_000));
    }

    #[test]
    fn prometheus_buckets_keep_all_counts_and_the_sum_is_estimated() {
        let mut buckets = [0; BUCKETS];
        for (i, b) in buckets.iter_mut().enumerate() {
            *b = i as u64 + 1;
        }
        let h = Log2Histogram::from_buckets(buckets);
        assert_eq!(h.prometheus_buckets().iter().map(|(_, n)| n).sum::<u64>(), h.count());
        assert!(h.prometheus_buckets().windows(2).all(|w| w[0].0 < w[1].0));
        let one = Log2Histogram { buckets: std::array::from_fn(|i| u64::from(i == 12)), sum_ns: None };
        assert!((one.sum_seconds() - 6.144e-6).abs() < 1e-12);
    }
}
