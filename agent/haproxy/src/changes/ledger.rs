//! One node's records, and their exchange with the other nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Bound,
};

use serde::{Deserialize, Serialize};

use super::{
    Baseline, CHANGES_MAX, Gap, Key, NodeId, Page, Part, Position, Record, Scan, Setting, Stamp, Value,
    section::Section,
};

/// A page ends after this size, so that it does not hold up other messages.
const PAGE_BYTES: usize = 64 << 10;
/// The approximate size of an encoded record without its texts.
const RECORD_BYTES: usize = 150;
/// A sender with more records than this forgets what was taken back, even if a peer has not heard of it.
const RECORDS_MAX: usize = 2 * CHANGES_MAX;

/// How a worker has replaced the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Succession {
    /// An operator has reloaded or restarted a serving HAProxy, which takes its changes back.
    OnOwner,
    /// The same on a standby, which loses its own changes and gets the owner's again.
    OnStandby,
    /// Nobody has meant to lose anything: HAProxy has crashed, or Baton has reloaded it.
    Unasked,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    pub(super) sections: BTreeMap<Part, Section>,
    /// This node is its author.
    clock: Stamp,
    position: Position,
    /// A standby's record from before this time was taken back by a reload or a reboot of this node.
    floor: Stamp,
    /// Whether this node has served, or has heard from one that does.
    is_informed: bool,
    /// The process ID of the worker that the sections describe.
    worker: u32,
    #[serde(skip)]
    groups: BTreeSet<String>,
    /// The parts with [`Gap::Failing`], which a scan alone does not end.
    #[serde(skip)]
    pub(crate) failing: BTreeSet<Part>,
    /// The records by their sequence numbers.
    #[serde(skip)]
    log: BTreeMap<u64, (Part, Key)>,
    #[serde(skip)]
    links: BTreeMap<NodeId, Link>,
    /// What all peers had at the last compaction.
    #[serde(skip)]
    settled: u64,
    /// Grows whenever there is something to store, to send or to report.
    #[serde(skip)]
    revision: u64,
}

#[derive(Clone, Debug, Default)]
struct Link {
    /// The last page that the peer has accepted.
    sent: Option<Receipt>,
    received: Option<Position>,
    groups: BTreeSet<String>,
}

/// What a page has told a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    peer_session: Option<u64>,
    sequence: u64,
    epoch: u64,
    groups: BTreeSet<String>,
}

impl Ledger {
    /// Continues from what the previous agent has stored, or from the default.
    #[must_use]
    pub fn resume(mut self, me: NodeId, session: u64) -> Self {
        self.clock.author = me;
        self.position.session = session;
        for (part, section) in &mut self.sections {
            section.repeat_writes();
            self.log.extend(section.records.iter().map(|(key, (_, number))| (*number, (part.clone(), key.clone()))));
        }
        self
    }

    pub fn worker(&self) -> u32 {
        self.worker
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn position(&self) -> Position {
        self.position
    }

    pub fn is_serving(&self) -> bool {
        !self.groups.is_empty()
    }

    pub fn has_records(&self) -> bool {
        !self.log.is_empty()
    }

    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.sections.keys()
    }

    pub fn local_changes(&self, part: &Part) -> impl Iterator<Item = (&Key, &Setting)> {
        self.sections.get(part).into_iter().flat_map(|section| &section.local)
    }

    /// Returns the keys that are changed, or whose change was taken back without all peers hearing of it.
    pub(crate) fn edited_keys(&self, part: &Part) -> impl Iterator<Item = &Key> {
        self.sections.get(part).into_iter().flat_map(|section| section.local.keys().chain(section.records.keys()))
    }

    /// Whether there is something to write, or the last edits of a former owner must be found.
    pub fn needs_scan(&self, part: &Part) -> bool {
        let Some(section) = self.sections.get(part) else { return false };
        section.gap != Some(Gap::TooManyChanges) && (section.has_work() || (section.has_served && !self.is_serving()))
    }

    /// Sets the groups that this node serves, with their epochs.
    pub fn serve(&mut self, groups: &BTreeMap<String, u64>) {
        if !self.groups.iter().eq(groups.keys()) || groups.values().any(|epoch| *epoch > self.clock.epoch) {
            self.revision += 1;
        }
        self.groups = groups.keys().cloned().collect();
        let Some(epoch) = groups.values().max() else { return };
        self.clock.epoch = self.clock.epoch.max(*epoch);
        if !self.is_informed {
            self.is_informed = true;
            self.floor = self.tick();
        }
        let mut edits = Vec::new();
        for (part, section) in &mut self.sections {
            section.has_served = true;
            // An edit that equals the record is no news, and a newer stamp could override one that is on its way.
            let private = mem::take(&mut section.private).into_iter();
            edits.extend(private.filter(|(key, own)| !section.agrees(key, own)).map(|edit| (part.clone(), edit)));
        }
        for (part, (key, setting)) in edits {
            self.publish(&part, key, setting);
        }
    }

    pub fn replace_worker(&mut self, worker: u32, succession: Succession) {
        self.worker = worker;
        self.failing.clear();
        self.revision += 1;
        if succession == Succession::OnOwner {
            self.floor = self.tick();
        }
        // This node is also the standby of any group that another node serves.
        let is_other_owner = |node| self.links.get(&node).is_some_and(|link| !link.groups.is_subset(&self.groups));
        for (part, section) in &mut self.sections {
            if succession == Succession::Unasked {
                section.carry_over(part);
            } else {
                section.private.clear();
                section.carried.clear();
            }
            if succession == Succession::OnOwner {
                let own = section.all_live().filter(|(_, record)| !is_other_owner(record.stamp.author));
                section.discarded = own.map(|(key, _)| key.clone()).collect();
            }
            section.has_served = !self.groups.is_empty();
            section.forget_worker();
        }
    }

    /// Takes in a scan, and returns what must be written to the worker. `was_serving` refers to the scan's start.
    pub fn reconcile(
        &mut self,
        part: &Part,
        scan: &Scan,
        baseline: &dyn Baseline,
        was_serving: bool,
    ) -> Vec<(Key, Value)> {
        let is_serving = was_serving || self.is_serving();
        let section = self.sections.entry(part.clone()).or_default();
        let is_same = section.local.len() == scan.changes.len()
            && scan.changes.iter().all(|(key, setting)| section.local.get(key) == Some(setting));
        if !is_same || section.has_work() || section.gap != scan.gap {
            self.revision += 1;
        }
        section.checksum = scan.checksum;
        section.gap = scan.gap;
        if scan.gap == Some(Gap::TooManyChanges) {
            return Vec::new();
        }
        section.has_served |= is_serving;
        let edits = section.observe(part, self.clock.author, scan, baseline);
        section.has_served = is_serving;
        for (key, setting) in edits {
            self.publish(part, key, setting);
        }
        self.sections.entry(part.clone()).or_default().plan(part, baseline)
    }

    pub fn repeat_writes(&mut self, part: &Part) {
        self.sections.entry(part.clone()).or_default().repeat_writes();
    }

    fn tick(&mut self) -> Stamp {
        self.clock.count = self.clock.count.saturating_add(1);
        self.clock
    }

    fn publish(&mut self, part: &Part, key: Key, setting: Setting) {
        let stamp = self.tick();
        let section = self.store(part, &key, Record { setting, stamp });
        section.private.remove(&key);
        section.pending.remove(&key);
    }

    fn store(&mut self, part: &Part, key: &Key, record: Record) -> &mut Section {
        self.revision += 1;
        self.position.sequence += 1;
        self.log.insert(self.position.sequence, (part.clone(), key.clone()));
        let section = self.sections.entry(part.clone()).or_default();
        if let Some((_, replaced)) = section.records.insert(key.clone(), (record, self.position.sequence)) {
            self.log.remove(&replaced);
        }
        section.discarded.remove(key);
        section.unmet.remove(key);
        section
    }

    /// Returns what a peer has not heard yet, if anything.
    pub fn next_page(&self, peer: NodeId) -> Option<(Page, Receipt)> {
        let link = self.links.get(&peer);
        let sent = link.and_then(|link| link.sent.as_ref());
        let mut position = self.position;
        let mut records = Vec::new();
        let mut bytes = 0;
        for (number, (part, key)) in self.log.range((Bound::Excluded(self.sent_to(peer)), Bound::Unbounded)) {
            let (record, _) = self.sections.get(part)?.records.get(key)?;
            let Setting { value, loaded } = &record.setting;
            bytes += RECORD_BYTES + key.len() + value.iter().chain(loaded).map(|text| text.len()).sum::<usize>();
            records.push((part.clone(), key.clone(), record.clone()));
            if bytes >= PAGE_BYTES {
                position.sequence = *number;
                break;
            }
        }
        let receipt = Receipt {
            peer_session: link.and_then(|link| link.received).map(|it| it.session),
            sequence: position.sequence,
            epoch: self.clock.epoch,
            groups: self.groups.clone(),
        };
        if sent == Some(&receipt) {
            return None;
        }
        Some((Page { position, clock: self.clock, groups: self.groups.clone(), records }, receipt))
    }

    /// Records that a peer has accepted a page.
    pub fn confirm(&mut self, peer: NodeId, receipt: Receipt) {
        let link = self.links.entry(peer).or_default();
        if link.received.map(|it| it.session) == receipt.peer_session {
            link.sent = Some(receipt);
        }
    }

    fn sent_to(&self, peer: NodeId) -> u64 {
        self.links.get(&peer).and_then(|link| link.sent.as_ref()).map_or(0, |sent| sent.sequence)
    }

    pub fn has_sent_all(&self, peer: NodeId) -> bool {
        self.sent_to(peer) == self.position.sequence
    }

    pub fn has_received(&self, position: Position) -> bool {
        let mut received = self.links.values().filter_map(|link| link.received);
        received.any(|it| it.session == position.session && it.sequence >= position.sequence)
    }

    /// Takes in a page. Returns false if the peer must send it again, because this node may turn out to be
    /// the owner.
    #[must_use]
    pub fn merge(&mut self, peer: NodeId, page: Page) -> bool {
        let is_from_owner = !page.groups.is_empty();
        self.is_informed |= is_from_owner;
        if !self.is_informed && !page.records.is_empty() {
            return false;
        }
        let link = self.links.entry(peer).or_default();
        if link.received.is_none_or(|it| it.session != page.position.session) {
            link.sent = None;
        }
        link.received = Some(page.position);
        link.groups = page.groups;
        self.clock.epoch = self.clock.epoch.max(page.clock.epoch);
        self.clock.count = self.clock.count.max(page.clock.count);
        for (part, key, record) in page.records {
            let known = self.sections.get(&part).and_then(|section| section.records.get(&key));
            if known.is_some_and(|(known, _)| known.stamp >= record.stamp) {
                continue;
            }
            let is_stale = record.setting.is_changed() && !is_from_owner && record.stamp < self.floor;
            let is_discarded = is_stale && self.is_serving();
            let section = self.store(&part, &key, record);
            if is_discarded {
                section.discarded.insert(key.clone());
            }
            section.pending.insert(key);
        }
        true
    }

    /// Forgets the changes that were taken back, once all peers have known that since the previous call.
    pub fn compact(&mut self, peers: &BTreeSet<NodeId>) {
        self.links.retain(|peer, _| peers.contains(peer));
        for section in self.sections.values_mut() {
            let limit = if section.records.len() > RECORDS_MAX { u64::MAX } else { self.settled };
            section.records.retain(|key, (record, number)| {
                let is_needed = record.setting.is_changed() || *number > limit || section.pending.contains(key);
                if !is_needed {
                    self.log.remove(number);
                }
                is_needed
            });
        }
        self.settled = peers.iter().map(|peer| self.sent_to(*peer)).min().unwrap_or(self.position.sequence);
    }

    /// Makes all of the worker's changes its own, because the copying is turned off.
    pub fn isolate(&mut self) {
        self.groups.clear();
        self.log.clear();
        self.links.clear();
        for section in self.sections.values_mut() {
            section.records.clear();
            section.discarded.clear();
            section.unmet.clear();
            section.has_served = false;
            if section.carried.is_empty() && section.written.is_empty() {
                section.private.clone_from(&section.local);
            }
        }
    }
}
