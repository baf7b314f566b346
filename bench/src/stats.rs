//! Exact order statistics for small samples.

/// Returns the nearest-rank quantile, or 0 if there are no values.
pub fn quantile(values: &[u64], q: f64) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let rank = (q * sorted.len() as f64).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
}

/// Returns the median, or 0 if there are no values.
pub fn median(values: &[u64]) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let half = sorted.len() / 2;
    match sorted.len() {
        0 => 0,
        n if n % 2 == 1 => sorted[half],
        _ => sorted[half - 1].midpoint(sorted[half]),
    }
}

/// A median, and a range around it.
#[derive(Debug, PartialEq, serde::Serialize)]
pub struct Estimate {
    pub median: f64,
    pub low: f64,
    pub high: f64,
}

/// Returns the median with its 95% confidence interval, which assumes no particular distribution.
/// Fewer than six values have no such interval, and their whole range takes its place.
pub fn estimate(values: impl IntoIterator<Item = f64>) -> Option<Estimate> {
    let mut sorted: Vec<f64> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    let count = sorted.len();
    let last = count.checked_sub(1)?;
    // The number of values below the true median is binomial. Each tail may have 2.5%.
    let mut probability = 0.5_f64.powf(count as f64);
    let (mut tail, mut trimmed) = (probability, 0);
    for below in 1..count / 2 {
        probability *= (count - below + 1) as f64 / below as f64;
        tail += probability;
        if tail > 0.025 {
            break;
        }
        trimmed = below;
    }
    Some(Estimate {
        median: sorted[last / 2].midpoint(sorted[count / 2]),
        low: sorted[trimmed],
        high: sorted[last - trimmed],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_has_the_ranks_of_the_sign_test() {
        let of = |count: u8| estimate((1..=count).rev().map(f64::from));
        assert_eq!(of(20), Some(Estimate { median: 10.5, low: 6.0, high: 15.0 }));
        assert_eq!(of(7), Some(Estimate { median: 4.0, low: 1.0, high: 7.0 }));
        assert_eq!(of(0), None);
    }

    #[test]
    fn order_statistics() {
        assert_eq!((median(&[]), quantile(&[], 0.95)), (0, 0));
        assert_eq!((median(&[7]), quantile(&[7], 0.95)), (7, 7));
        assert_eq!((median(&[3, 1, 2]), median(&[4, 1, 3, 2])), (2, 2));
        let hundred: Vec<u64> = (1..=100).rev().collect();
        assert_eq!((quantile(&hundred, 0.95), quantile(&hundred, 1.0), quantile(&hundred, 0.0)), (95, 100, 1));
    }
}
