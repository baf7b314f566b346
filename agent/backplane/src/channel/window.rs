//! Detects duplicate messages from redundant links, and caches replies for resent requests.

use std::collections::VecDeque;

use bytes::Bytes;

use super::limits::{DEDUP_WINDOW, REPLIES_BYTES_MAX, REPLIES_MAX};

const WORDS: usize = (DEDUP_WINDOW / 64) as usize;

/// The number of low bits of an ID that count the messages of one agent start. The high bits are a
/// random number for that start.
///
/// The counter lasts for twelve days at a million messages per second. An overflow only causes a
/// few duplicates to go undetected.
///
/// The incarnation is not enough to distinguish starts, because a machine that lost its disk counts
/// from 1 again. Its requests would be mistaken for duplicates and get stale replies.
const COUNTER_BITS: u32 = 40;

/// Returns the first message ID of an agent start, given a random number.
pub(super) const fn first_id(random: u64) -> u64 {
    (random << COUNTER_BITS) + 1
}

/// The newest [`DEDUP_WINDOW`] message IDs from one incarnation of a peer. Older IDs count as seen.
#[derive(Debug)]
pub(super) struct DedupWindow {
    highest: u64,
    seen: [u64; WORDS],
}

impl Default for DedupWindow {
    fn default() -> Self {
        Self { highest: 0, seen: [0; WORDS] }
    }
}

impl DedupWindow {
    /// Returns whether an ID belongs to a different agent start than the previous IDs.
    pub fn is_from_another_start(&self, id: u64) -> bool {
        id >> COUNTER_BITS != self.highest >> COUNTER_BITS
    }

    /// Marks an ID as seen. Returns whether it was new.
    pub fn insert(&mut self, id: u64) -> bool {
        if id > self.highest {
            // Clear the bits of the skipped IDs, which still describe the previous window.
            let skipped = (id - self.highest).min(DEDUP_WINDOW);
            for between in id - skipped + 1..=id {
                let (word, bit) = Self::bit_position(between);
                self.seen[word] &= !bit;
            }
            self.highest = id;
        } else if self.highest - id >= DEDUP_WINDOW {
            return false;
        }
        let (word, bit) = Self::bit_position(id);
        let new = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        new
    }

    fn bit_position(id: u64) -> (usize, u64) {
        let position = id % DEDUP_WINDOW;
        ((position / 64) as usize, 1 << (position % 64))
    }
}

/// The most recent encoded replies, by request ID.
#[derive(Debug, Default)]
pub(super) struct ReplyCache {
    kept: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl ReplyCache {
    /// Caches a reply, and evicts the oldest ones to stay within the limits.
    pub fn insert(&mut self, id: u64, reply: Bytes) {
        self.bytes += reply.len();
        self.kept.push_back((id, reply));
        while self.kept.len() > REPLIES_MAX || self.bytes > REPLIES_BYTES_MAX {
            let Some((_, oldest)) = self.kept.pop_front() else {
                break;
            };
            self.bytes -= oldest.len();
        }
    }

    pub fn get(&self, id: u64) -> Option<Bytes> {
        self.kept.iter().rev().find(|(kept, _)| *kept == id).map(|(_, reply)| reply.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_id_older_than_the_window_counts_as_seen() {
        let mut window = DedupWindow::default();
        assert!(window.insert(1));
        assert!(window.insert(1 + DEDUP_WINDOW));
        assert!(!window.insert(1));
        assert!(window.insert(2));
        assert!(!window.insert(2));
    }

    #[test]
    fn oldest_replies_are_evicted_first() {
        let mut replies = ReplyCache::default();
        for id in 0..=REPLIES_MAX as u64 {
            replies.insert(id, Bytes::from_static(b"x"));
        }
        assert_eq!(replies.get(0), None);
        assert_eq!(replies.get(1), Some(Bytes::from_static(b"x")));
        replies.insert(1000, Bytes::from(vec![0; REPLIES_BYTES_MAX + 1]));
        assert_eq!(replies.get(1000), None);
        assert_eq!(replies.bytes, 0);
    }

    #[test]
    fn ids_distinguish_agent_starts() {
        let mut window = DedupWindow::default();
        let (one, two) = (first_id(u64::MAX), first_id(3));
        assert!(window.is_from_another_start(one));
        assert!(window.insert(one));
        assert!(!window.is_from_another_start(one + DEDUP_WINDOW));
        assert!(window.is_from_another_start(two));
    }

    proptest! {
        #[test]
        fn the_window_agrees_with_a_set(ids in prop::collection::vec(1u64..3 * DEDUP_WINDOW, 0..400)) {
            let mut window = DedupWindow::default();
            let mut seen = BTreeSet::new();
            let mut highest = 0;
            for id in ids {
                highest = highest.max(id);
                let expected = highest - id < DEDUP_WINDOW && !seen.contains(&id);
                prop_assert_eq!(window.insert(id), expected);
                seen.insert(id);
            }
        }
    }
}
