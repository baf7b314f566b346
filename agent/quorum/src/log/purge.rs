//! Decides which entries remain in the log after a snapshot.

use std::collections::BTreeMap;

use crate::types::LogId;

/// How the entries after a snapshot's index relate to the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tail {
    /// The entries, if any, continue the snapshot and were kept.
    Consistent,
    /// The entries continue a different entry at the snapshot's index, and were removed.
    Conflicting,
}

/// Removes the entries up to `upto`, which a snapshot covers, and any later ones that conflict with
/// it. `id` returns the log ID of an entry.
pub(super) fn purge<T>(
    entries: &mut BTreeMap<u64, T>,
    purged: &mut Option<LogId>,
    upto: LogId,
    id: impl Fn(&T) -> LogId,
) -> Tail {
    if *purged >= Some(upto) {
        return Tail::Consistent;
    }
    *purged = Some(upto);
    let mut tail = entries.split_off(&upto.index);
    // The entry at the snapshot's index may have been removed with its segment. In that case, rely
    // on terms never decreasing within a log.
    let contradicts = tail.first_key_value().is_some_and(|(index, entry)| match *index == upto.index {
        true => id(entry) != upto,
        false => id(entry) < upto,
    });
    if contradicts {
        entries.clear();
        return Tail::Conflicting;
    }
    tail.remove(&upto.index);
    *entries = tail;
    Tail::Consistent
}
