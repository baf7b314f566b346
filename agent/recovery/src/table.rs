//! The open connections of one VIP on one node, in the order in which they were opened.

use std::collections::{HashMap, hash_map};

use crate::connection::{Endpoint, Key};

/// Tables below this capacity are never shrunk.
const SMALL_CAPACITY: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The value of the table's wrapping counter when the connection was inserted.
    number: u32,
    endpoint: Endpoint,
    /// Whether the connection has yet to appear in the listing that is in progress.
    unconfirmed: bool,
}

/// A set of connections. An entry takes 29 bytes, and the table is at least 40% full as it grows.
#[derive(Debug, Default)]
pub struct Table {
    entries: HashMap<Key, Entry>,
    counter: u32,
}

/// The result of [`Table::insert`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Insertion {
    Added,
    Known,
    Full,
}

impl Table {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn endpoint(&self, key: &Key) -> Option<Endpoint> {
        self.entries.get(key).map(|entry| entry.endpoint)
    }

    pub fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// Confirms a known connection, or adds a new one if `has_room`.
    pub fn insert(&mut self, key: Key, endpoint: Endpoint, has_room: bool) -> Insertion {
        match self.entries.entry(key) {
            hash_map::Entry::Occupied(mut known) => {
                known.get_mut().unconfirmed = false;
                Insertion::Known
            }
            hash_map::Entry::Vacant(_) if !has_room => Insertion::Full,
            hash_map::Entry::Vacant(vacant) => {
                self.counter = self.counter.wrapping_add(1);
                vacant.insert(Entry { number: self.counter, endpoint, unconfirmed: false });
                Insertion::Added
            }
        }
    }

    /// Removes a connection, and returns whether it was in the table.
    pub fn remove(&mut self, key: &Key) -> bool {
        let removed = self.entries.remove(key).is_some();
        self.release_memory();
        removed
    }

    /// Begins a complete listing. The table keeps its connections until [`Self::end_listing`], so a
    /// listing that is interrupted loses none.
    pub fn begin_listing(&mut self) {
        self.entries.values_mut().for_each(|entry| entry.unconfirmed = true);
    }

    /// Removes the connections that were not inserted since [`Self::begin_listing`].
    pub fn end_listing(&mut self, mut removed: impl FnMut(Key)) {
        self.entries.extract_if(|_, entry| entry.unconfirmed).for_each(|(key, _)| removed(key));
        self.release_memory();
    }

    pub fn oldest_first(&self) -> impl DoubleEndedIterator<Item = (Key, Endpoint)> + use<> {
        let with_age = |(key, entry): (&Key, &Entry)| (self.counter.wrapping_sub(entry.number), *key, entry.endpoint);
        let mut all: Vec<_> = self.entries.iter().map(with_age).collect();
        all.sort_unstable_by_key(|(age, ..)| std::cmp::Reverse(*age));
        all.into_iter().map(|(_, key, endpoint)| (key, endpoint))
    }

    /// The agent's memory is locked, so a table must not stay at the size of its peak.
    fn release_memory(&mut self) {
        if self.entries.capacity() > SMALL_CAPACITY.max(8 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::connection;

    fn ports(table: &Table) -> Vec<u16> {
        table.oldest_first().map(|(key, _)| key.client_port).collect()
    }

    #[test]
    fn the_order_survives_a_wrap_of_the_counter() {
        let mut table = Table { counter: u32::MAX - 2, ..Table::default() };
        for number in [5, 1, 4, 2, 3] {
            table.insert(connection(number).key, Endpoint::Socket, true);
        }
        assert_eq!(ports(&table), [5, 1, 4, 2, 3]);
    }

    #[test]
    fn a_listing_removes_what_it_omits_only_at_its_end() {
        let mut table = Table::default();
        table.insert(connection(1).key, Endpoint::Socket, true);
        table.insert(connection(2).key, Endpoint::Socket, true);
        table.begin_listing();
        assert_eq!(table.insert(connection(2).key, Endpoint::Socket, false), Insertion::Known);
        assert_eq!(table.insert(connection(3).key, Endpoint::Socket, false), Insertion::Full);
        assert_eq!(ports(&table), [1, 2]);
        table.end_listing(|key| assert_eq!(key.client_port, 1));
        assert_eq!(ports(&table), [2]);
    }

    #[test]
    fn memory_stays_below_8_mib_per_100_000_connections_and_is_released() {
        let bytes = |table: &Table| table.entries.capacity() * 8 / 7 * (size_of::<(Key, Entry)>() + 1);
        let mut table = Table::default();
        for number in 0..300_000 {
            table.insert(connection(number).key, Endpoint::Socket, true);
            table.remove(&connection(number.wrapping_sub(100_000)).key);
        }
        assert_eq!(table.len(), 100_000);
        assert!(bytes(&table) < 8 << 20, "{}", bytes(&table));
        table.begin_listing();
        table.end_listing(drop);
        assert!(bytes(&table) < 16 << 10, "{}", bytes(&table));
    }
}
