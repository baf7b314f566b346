//! Keeps the tables of this node's connections up to date.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use baton_types::ids::{MILLISECOND, Nanos};

use crate::{
    connection::{Change, Connection, Endpoint},
    local::LocalTable,
    table::{Insertion, Table},
};

/// The delay of the scan after a gate has opened, which keeps it off the failover path.
const SCAN_DELAY: Nanos = 250 * MILLISECOND;
/// The minimum time between scans if the kernel reports no events.
const POLL_INTERVAL: Nanos = 250 * MILLISECOND;
/// The minimum time between scans that only clean up.
const AUDIT_INTERVAL: Nanos = 30_000 * MILLISECOND;
/// The pause after a scan is at least this many times its duration.
const PAUSE_FACTOR: u64 = 20;

/// The kernel's knowledge of connections.
pub trait Source {
    /// Appends the changes since the last call. Returns false if some may be missing.
    fn read(&mut self, changes: &mut Vec<(Connection, Change)>) -> bool;
    /// Lists the open connections. Returns the duration, and whether the list is complete.
    fn scan(&mut self, visit: &mut dyn FnMut(Connection, Endpoint)) -> (Nanos, bool);
    /// Returns why [`Self::read`] does not report all changes, if it does not.
    fn polling_reason(&self) -> Option<&str>;
}

/// The tables of the VIPs whose gates are open.
#[derive(Debug)]
pub struct Tracker {
    tables: BTreeMap<IpAddr, LocalTable>,
    /// The VIPs whose tables may have changed since [`Self::take_changed`].
    changed: BTreeSet<IpAddr>,
    len: usize,
    limit: usize,
    overflows: u64,
    scan_at: Option<Nanos>,
    /// No scan begins before this time, which bounds their share of the CPU.
    earliest_scan: Nanos,
    /// Whether a table may have a connection whose end the kernel will not report, because it was
    /// opened before the sockops program was attached.
    needs_audit: bool,
}

impl Tracker {
    pub fn new(limit: usize) -> Self {
        let (tables, changed) = Default::default();
        Self { tables, changed, len: 0, limit, overflows: 0, scan_at: None, earliest_scan: 0, needs_audit: false }
    }

    pub fn get(&self, vip: IpAddr) -> Option<&LocalTable> {
        self.tables.get(&vip)
    }

    pub fn get_mut(&mut self, vip: IpAddr) -> Option<&mut LocalTable> {
        self.tables.get_mut(&vip)
    }

    pub fn take_changed(&mut self) -> BTreeSet<IpAddr> {
        std::mem::take(&mut self.changed)
    }

    pub fn is_idle(&self) -> bool {
        self.tables.is_empty()
    }

    pub fn overflows(&self) -> u64 {
        self.overflows
    }

    /// Starts tracking a VIP. A scan finds the connections that it already has.
    pub fn start(&mut self, now: Nanos, vip: IpAddr) {
        self.tables.insert(vip, LocalTable::new(vip));
        self.changed.insert(vip);
        self.earliest_scan = self.earliest_scan.max(now + SCAN_DELAY);
        self.request_scan(now);
    }

    pub fn stop(&mut self, vip: IpAddr) -> Option<Table> {
        let table = self.tables.remove(&vip)?.into_table();
        self.len -= table.len();
        Some(table)
    }

    pub fn apply(&mut self, now: Nanos, connection: Connection, change: Change) {
        if self.tables.contains_key(&connection.vip) {
            self.changed.insert(connection.vip);
        }
        match change {
            Change::Opened(endpoint) => {
                if self.open(connection, endpoint) == Some(Insertion::Full) {
                    self.request_scan(now + AUDIT_INTERVAL);
                }
            }
            Change::Closed => {
                let table = self.tables.get_mut(&connection.vip);
                self.len -= usize::from(table.is_some_and(|table| table.close(connection.key)));
            }
        }
    }

    /// Requests a scan no later than `at`, or as soon afterward as the last scan allows.
    pub fn request_scan(&mut self, at: Nanos) {
        self.scan_at = Some(self.scan_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub fn next_scan(&self) -> Option<Nanos> {
        if self.is_idle() {
            return None;
        }
        self.scan_at.map(|at| at.max(self.earliest_scan))
    }

    /// Replaces the tables with the kernel's list. Changes that happen meanwhile are applied
    /// afterward, which is correct whether or not the list already had them. `is_open` is asked
    /// after the scan, and a VIP whose gate has closed keeps all its connections.
    pub fn scan(&mut self, now: Nanos, source: &mut impl Source, is_open: impl Fn(IpAddr) -> bool) {
        self.tables.values_mut().for_each(LocalTable::begin_scan);
        self.changed.extend(self.tables.keys());
        let mut has_news = false;
        let (duration, is_complete) = source.scan(&mut |connection, endpoint| {
            has_news |= matches!(self.open(connection, endpoint), Some(Insertion::Added | Insertion::Full));
        });
        if is_complete {
            self.tables.iter_mut().filter(|(vip, _)| is_open(**vip)).for_each(|(_, table)| table.end_scan());
        }
        self.len = self.tables.values().map(|local| local.table().len()).sum();
        self.needs_audit = (self.needs_audit || has_news) && self.len > 0;
        self.earliest_scan = now + duration * (1 + PAUSE_FACTOR);
        self.scan_at = if source.polling_reason().is_some() || !is_complete {
            Some(now + POLL_INTERVAL)
        } else {
            self.needs_audit.then_some(now + AUDIT_INTERVAL.max(duration * 1_000))
        };
    }

    /// Returns `None` if the connection is not one to track. A client that has a VIP or a loopback
    /// address is on this machine, and would fail together with it.
    fn open(&mut self, connection: Connection, endpoint: Endpoint) -> Option<Insertion> {
        let client = connection.client().ip();
        if client.is_loopback() || client == connection.vip {
            return None;
        }
        let insertion = self.tables.get_mut(&connection.vip)?.open(connection.key, endpoint, self.len < self.limit);
        self.len += usize::from(insertion == Insertion::Added);
        self.overflows += u64::from(insertion == Insertion::Full);
        Some(insertion)
    }
}
