//! Reads and changes the parts of a worker's state, and finds out what the worker loaded.

mod certificates;
mod entries;
mod list;
mod list_commands;
mod origin;
mod servers;

use std::collections::BTreeMap;

pub(crate) use self::{
    certificates::Certificates,
    list::{List, lists},
    list_commands::is_writable,
    servers::Servers,
};
pub use self::{
    origin::{Origin, digest, has_changed_since},
    servers::out_of_service_in,
};
use crate::{
    changes::{Baseline, Key, Scan, Setting, Value},
    runtime::RuntimeError,
    worker::Worker,
};

/// The changes that the previous agent had found in the same worker. They tell what it loaded, even if the
/// files have changed since.
pub(crate) type Earlier = BTreeMap<Key, Setting>;

pub(crate) trait Source: Baseline + Send {
    fn scan(&mut self, worker: &Worker) -> Result<Scan, RuntimeError>;

    /// Returns the number of loaded entries, which HAProxy 2.4 does not list.
    fn size(&self) -> usize {
        0
    }

    /// Makes changes after a scan, and leaves out those that are invalid. The next scan shows the result.
    fn write(&mut self, _worker: &Worker, _writes: &[(Key, Value)]) -> Result<(), RuntimeError> {
        Ok(())
    }
}

/// A list that only other nodes or earlier workers have.
pub(crate) struct Absent;

impl Baseline for Absent {
    fn loaded(&self, _key: &str) -> Option<Value> {
        None
    }

    fn is_assumed(&self, _key: &str) -> bool {
        false
    }
}

impl Source for Absent {
    fn scan(&mut self, _worker: &Worker) -> Result<Scan, RuntimeError> {
        Ok(Scan::default())
    }
}

/// Adds a key and its value to a checksum that does not depend on their order.
fn add_to_checksum(checksum: &mut u32, key: &str, value: &str) {
    let crc = crc32c::crc32c_append(crc32c::crc32c(key.as_bytes()), value.as_bytes());
    *checksum = checksum.wrapping_add(crc.wrapping_mul(crc | 1));
}

pub(crate) fn parse_with_all(text: &str) {
    for kind in [entries::Kind::Map, entries::Kind::Acl] {
        let loaded = entries::Entries::from_file(kind, text);
        entries::Entries::from_dump(kind, text, &BTreeMap::new()).compare(&loaded);
    }
    certificates::parse_fingerprints(text);
    certificates::fingerprint_of_pem(text);
}
