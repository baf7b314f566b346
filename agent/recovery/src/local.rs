//! The connections of one VIP on this node, and the changes that have yet to be sent.

use std::{collections::HashMap, net::IpAddr};

use bytes::Bytes;

use crate::{
    connection::{Change, Endpoint, Key},
    replication::message::{Tenure, encode_sections},
    table::{Insertion, Table},
};

#[derive(Debug)]
pub struct LocalTable {
    vip: IpAddr,
    table: Table,
    /// The connections that were opened since the last batch, with their positions. One that closes
    /// before the next batch is never sent.
    opened: HashMap<Key, (usize, Endpoint)>,
    next_position: usize,
    closed: Vec<Key>,
    /// The tenure in the last batch.
    sent: Option<Tenure>,
    /// Whether the replicas may have connections that ended here unnoticed, in a reboot or while no agent
    /// was running. A listing then removes nothing, so that the owner still resets their clients.
    pub is_partial: bool,
}

impl LocalTable {
    pub fn new(vip: IpAddr) -> Self {
        Self {
            vip,
            table: Table::default(),
            opened: HashMap::new(),
            next_position: 0,
            closed: Vec::new(),
            sent: None,
            is_partial: false,
        }
    }

    pub fn table(&self) -> &Table {
        &self.table
    }

    pub fn into_table(self) -> Table {
        self.table
    }

    pub fn open(&mut self, key: Key, endpoint: Endpoint, has_room: bool) -> Insertion {
        let insertion = self.table.insert(key, endpoint, has_room);
        if insertion == Insertion::Added && self.sent.is_some() {
            self.opened.insert(key, (self.next_position, endpoint));
            self.next_position += 1;
        }
        insertion
    }

    /// Removes a connection, and returns whether it was in the table.
    pub fn close(&mut self, key: Key) -> bool {
        let removed = self.table.remove(&key);
        if removed && self.opened.remove(&key).is_none() {
            self.closed.push(key);
        }
        removed
    }

    pub fn begin_scan(&mut self) {
        self.table.begin_listing();
    }

    /// Closes the connections that the scan did not find.
    pub fn end_scan(&mut self) {
        self.table.end_listing(|key| self.closed.extend(self.opened.remove(&key).is_none().then_some(key)));
    }

    /// Returns the sections that bring a replica up to date. The first batch is a listing.
    pub fn take_batch(&mut self, tenure: Tenure) -> Vec<Bytes> {
        let (opened, closed) = (std::mem::take(&mut self.opened), std::mem::take(&mut self.closed));
        self.next_position = 0;
        match self.sent.replace(tenure) {
            None => self.listing(),
            Some(sent) if sent == tenure && opened.is_empty() && closed.is_empty() => Vec::new(),
            Some(_) => {
                let mut opened: Vec<_> = opened.into_iter().collect();
                opened.sort_unstable_by_key(|(_, (position, _))| *position);
                let opened = opened.into_iter().map(|(key, (_, endpoint))| (key, Change::Opened(endpoint)));
                // A connection in both lists was closed first, and its client has reused the port.
                let closed = closed.into_iter().map(|key| (key, Change::Closed));
                encode_sections(self.vip, tenure, false, closed.chain(opened))
            }
        }
    }

    /// Returns the sections that replace a replica. No changes may be waiting for the next batch.
    pub fn listing(&self) -> Vec<Bytes> {
        let records = self.table.oldest_first().map(|(key, endpoint)| (key, Change::Opened(endpoint)));
        encode_sections(self.vip, self.sent.unwrap_or_default(), !self.is_partial, records)
    }
}
