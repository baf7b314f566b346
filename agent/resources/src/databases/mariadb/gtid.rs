//! Parses lists of global transaction IDs, which have the form DOMAIN-SERVER-SEQUENCE.

use std::collections::BTreeMap;

/// Returns the highest sequence number of each pair of domain and server in these GTID lists.
pub fn gtids(lists: &[&str]) -> BTreeMap<String, u64> {
    let mut found = BTreeMap::new();
    for (origin, sequence) in
        lists.iter().flat_map(|list| list.split(',')).filter_map(|gtid| gtid.trim().rsplit_once('-'))
    {
        let known: &mut u64 = found.entry(origin.to_owned()).or_default();
        *known = sequence.parse().unwrap_or(0).max(*known);
    }
    found
}

/// Keeps the newest GTID of each domain.
pub fn newest(all: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut sorted: Vec<_> = all.iter().collect();
    sorted.sort_by_key(|(_, sequence)| **sequence);
    let by_domain: BTreeMap<_, _> =
        sorted.into_iter().map(|(origin, sequence)| (origin.split('-').next(), (origin.clone(), *sequence))).collect();
    by_domain.into_values().collect()
}

/// Counts the transactions of all domains.
pub fn total(newest: &BTreeMap<String, u64>) -> u64 {
    newest.values().fold(0, |sum, sequence| sum.saturating_add(*sequence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_domain_has_one_newest_transaction() {
        let all = gtids(&["0-1-100,0-2-130,7-1-5", "0-1-90", ""]);
        assert_eq!(all["0-1"], 100);
        assert_eq!(newest(&all), [("0-2".to_owned(), 130), ("7-1".to_owned(), 5)].into());
    }
}
