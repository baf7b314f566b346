//! Computes how long two holders held the same thing, from closed intervals on one clock.

use baton_types::ids::Nanos;

/// A closed interval in which a holder was observed to hold something, such as a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tenure {
    /// The node's index in the lab, or any other number that identifies the holder.
    pub holder: usize,
    /// The first observation, in nanoseconds.
    pub first: Nanos,
    /// The last observation, in nanoseconds. It is not before `first`.
    pub last: Nanos,
}

/// Returns the total time during which at least two different holders overlapped.
///
/// An overlap at a single instant has no length. Use [`conflicts`] to detect those as well.
pub fn overlap_ns(tenures: &[Tenure]) -> Nanos {
    // Sweep over the endpoints. The intervals are closed, so starts sort before ends at the same
    // time.
    let mut ends: Vec<(Nanos, bool, usize)> =
        tenures.iter().flat_map(|t| [(t.first, false, t.holder), (t.last, true, t.holder)]).collect();
    ends.sort_unstable();
    let mut open = std::collections::BTreeMap::<usize, usize>::new();
    let (mut total, mut before) = (0, 0);
    for (instant, closes, holder) in ends {
        if open.len() > 1 {
            total += instant - before;
        }
        before = instant;
        let count = open.entry(holder).or_default();
        if closes {
            *count -= 1;
            if *count == 0 {
                open.remove(&holder);
            }
        } else {
            *count += 1;
        }
    }
    total
}

/// Returns the pairs of tenures that have different holders and share at least one instant.
pub fn conflicts(tenures: &[Tenure]) -> Vec<(Tenure, Tenure)> {
    let mut sorted = tenures.to_vec();
    sorted.sort_unstable_by_key(|t| t.first);
    let mut found = Vec::new();
    for (i, a) in sorted.iter().enumerate() {
        let later = sorted[i + 1..].iter().take_while(|b| b.first <= a.last);
        found.extend(later.filter(|b| b.holder != a.holder).map(|b| (*a, *b)));
    }
    found
}

/// Merges `(holder, instant)` observations into tenures. Observations of one holder that are at
/// most `join_ns` apart belong to the same tenure.
pub fn tenures_of(observations: impl IntoIterator<Item = (usize, Nanos)>, join_ns: Nanos) -> Vec<Tenure> {
    let mut sorted: Vec<_> = observations.into_iter().collect();
    sorted.sort_unstable();
    let mut tenures: Vec<Tenure> = Vec::new();
    for (holder, instant) in sorted {
        match tenures.last_mut() {
            Some(t) if t.holder == holder && instant - t.last <= join_ns => t.last = instant,
            _ => tenures.push(Tenure { holder, first: instant, last: instant }),
        }
    }
    tenures
}

/// Clips tenures to a time window.
pub fn within(tenures: &[Tenure], from: Nanos, to: Nanos) -> Vec<Tenure> {
    let inside = tenures.iter().filter(|t| t.first <= to && t.last >= from);
    inside.map(|t| Tenure { holder: t.holder, first: t.first.max(from), last: t.last.min(to) }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn t(holder: usize, first: Nanos, last: Nanos) -> Tenure {
        Tenure { holder, first, last }
    }

    #[test]
    fn disjoint_tenures_do_not_overlap() {
        let tenures = [t(1, 0, 10), t(2, 11, 20), t(1, 21, 30)];
        assert_eq!(overlap_ns(&tenures), 0);
        assert!(conflicts(&tenures).is_empty());
    }

    #[test]
    fn overlap_of_several_holders_counts_once() {
        assert_eq!(overlap_ns(&[t(1, 0, 10), t(2, 5, 20)]), 5);
        assert_eq!(overlap_ns(&[t(1, 0, 10), t(2, 5, 20), t(3, 6, 12)]), 7);
        assert_eq!(overlap_ns(&[t(1, 0, 100), t(2, 5, 20), t(2, 30, 40)]), 25);
    }

    #[test]
    fn tenures_of_one_holder_do_not_overlap() {
        assert_eq!(overlap_ns(&[t(1, 0, 10), t(1, 5, 20)]), 0);
        assert!(conflicts(&[t(1, 0, 10), t(1, 5, 20)]).is_empty());
        // Holder 1 still counts after the first of its two tenures has ended.
        assert_eq!(overlap_ns(&[t(1, 0, 10), t(1, 5, 20), t(2, 15, 30)]), 5);
    }

    #[test]
    fn shared_instant_is_a_conflict_of_zero_length() {
        let tenures = [t(1, 0, 10), t(2, 7, 7)];
        assert_eq!(overlap_ns(&tenures), 0);
        assert_eq!(conflicts(&tenures), vec![(t(1, 0, 10), t(2, 7, 7))]);
        assert_eq!(conflicts(&[t(2, 10, 12), t(1, 0, 10)]).len(), 1, "closed intervals share their ends");
        assert_eq!(conflicts(&[t(1, 0, 50), t(2, 1, 2), t(1, 3, 4), t(2, 40, 60)]).len(), 2);
    }

    #[test]
    fn nearby_observations_merge_into_tenures() {
        let tenures = tenures_of([(1, 0), (2, 12), (1, 5), (1, 30), (2, 14)], 10);
        assert_eq!(tenures, vec![t(1, 0, 5), t(1, 30, 30), t(2, 12, 14)]);
        assert_eq!(within(&tenures, 3, 13), vec![t(1, 3, 5), t(2, 12, 13)]);
    }
}
