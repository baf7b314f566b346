//! The records of one part, and how this node's worker relates to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use serde::{Deserialize, Serialize};

use super::{APPENDED, Baseline, Gap, Key, NodeId, Obstacle, Part, Record, Scan, Setting, Value, is_order};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Section {
    /// Each record with its sequence number on this node.
    pub records: BTreeMap<Key, (Record, u64)>,
    /// The worker's changes at the last scan, regardless of who made them.
    pub local: BTreeMap<Key, Setting>,
    /// The edits that were made here while the node was a standby.
    pub private: BTreeMap<Key, Setting>,
    /// The records that have yet to be compared with the worker.
    pub pending: BTreeSet<Key>,
    /// The records that a reload has taken back, unless the next scan finds them in the worker.
    pub discarded: BTreeSet<Key>,
    /// The previous worker's changes that this one should get.
    pub carried: BTreeMap<Key, Value>,
    /// What Baton has written since the last scan.
    pub written: BTreeMap<Key, Value>,
    pub unmet: BTreeMap<Key, Obstacle>,
    pub checksum: u32,
    pub gap: Option<Gap>,
    /// Whether the node has served since the last scan began.
    #[serde(skip)]
    pub has_served: bool,
}

enum Verdict {
    Met,
    Write(Value),
    Unmet(Obstacle),
}

impl Section {
    /// Returns the record of a change that has not been taken back.
    pub fn live(&self, key: &str) -> Option<&Record> {
        self.records.get(key).map(|(record, _)| record).filter(|record| record.setting.is_changed())
    }

    pub fn all_live(&self) -> impl Iterator<Item = (&Key, &Record)> {
        self.records.iter().map(|(key, (record, _))| (key, record)).filter(|(_, record)| record.setting.is_changed())
    }

    pub fn has_work(&self) -> bool {
        !(self.pending.is_empty() && self.discarded.is_empty() && self.carried.is_empty() && self.written.is_empty())
    }

    pub fn agrees(&self, key: &str, setting: &Setting) -> bool {
        match self.live(key) {
            Some(record) => record.setting.value == setting.value,
            None => !setting.is_changed(),
        }
    }

    fn current(&self, key: &str, baseline: &dyn Baseline) -> Setting {
        self.local.get(key).cloned().unwrap_or_else(|| {
            let loaded = baseline.loaded(key).flatten();
            Setting { value: loaded.clone(), loaded }
        })
    }

    /// Takes in a scan, and returns what must be published.
    pub fn observe(&mut self, part: &Part, me: NodeId, scan: &Scan, baseline: &dyn Baseline) -> Vec<(Key, Setting)> {
        let mut public = Vec::new();
        for key in self.find_edits(scan, baseline) {
            let setting = self.current(&key, baseline);
            self.discarded.remove(&key);
            self.carried.remove(&key);
            self.unmet.remove(&key);
            if self.agrees(&key, &setting) {
                self.private.remove(&key);
            } else if self.has_served || !part.is_copied(&key) {
                public.push((key, setting));
            } else {
                self.pending.insert(key.clone());
                self.private.insert(key, setting);
            }
        }
        for key in mem::take(&mut self.discarded) {
            let setting = self.current(&key, baseline);
            if !setting.is_changed() || !self.agrees(&key, &setting) {
                public.push((key, setting));
            }
        }
        public.extend(self.corrections(part, me, baseline));
        public
    }

    /// Returns the keys that anyone but Baton has edited since the last scan.
    fn find_edits(&mut self, scan: &Scan, baseline: &dyn Baseline) -> Vec<Key> {
        let before = mem::replace(&mut self.local, scan.changes.iter().cloned().collect());
        let written = mem::take(&mut self.written);
        for (key, value) in &written {
            if !is_order(key) && self.current(key, baseline).value != *value {
                self.unmet.insert(key.clone(), Obstacle::Refused);
            }
        }
        let is_own_work = |key: &Key| {
            // Writing an entry can change the order as well.
            (is_order(key) && !written.is_empty()) || written.get(key) == Some(&self.current(key, baseline).value)
        };
        let changed = scan.changes.iter().filter(|(key, now)| before.get(key).is_none_or(|old| old.value != now.value));
        let restored = before.keys().filter(|key| !self.local.contains_key(*key));
        let edited = changed.map(|(key, _)| key).chain(restored);
        edited.filter(|key| !is_own_work(key) && !scan.inherited.contains(*key)).cloned().collect()
    }

    /// The record of something that is only compared must describe its author, and exist while any node has
    /// such a change. Each node that differs from it then reports that.
    fn corrections(&self, part: &Part, me: NodeId, baseline: &dyn Baseline) -> Vec<(Key, Setting)> {
        let unannounced = self.local.keys().filter(|key| !part.is_copied(key) && self.live(key).is_none());
        let own = self.all_live().filter(|(key, record)| !part.is_copied(key) && record.stamp.author == me);
        let keys = unannounced.chain(own.map(|(key, _)| key));
        let settings = keys.map(|key| (key.clone(), self.current(key, baseline)));
        settings.filter(|(key, setting)| !self.agrees(key, setting)).collect()
    }

    /// Returns what must be written to the worker, in order.
    pub fn plan(&mut self, part: &Part, baseline: &dyn Baseline) -> Vec<(Key, Value)> {
        let mut writes: Vec<(Key, Value)> = mem::take(&mut self.carried).into_iter().collect();
        writes.retain(|(key, value)| baseline.loaded(key).is_some() && self.current(key, baseline).value != *value);
        if writes.is_empty() {
            writes = self.follow_records(part, baseline);
        }
        self.written = writes.iter().cloned().collect();
        writes
    }

    fn follow_records(&mut self, part: &Part, baseline: &dyn Baseline) -> Vec<(Key, Value)> {
        let mut keys = mem::take(&mut self.pending);
        keys.extend(self.unmet.iter().filter(|(_, why)| **why != Obstacle::Refused).map(|(key, _)| key.clone()));
        let mut writes = Vec::new();
        for key in keys {
            self.unmet.remove(&key);
            if self.private.get(&key).is_some_and(|own| self.agrees(&key, own)) {
                self.private.remove(&key);
            }
            let Some((record, _)) = self.records.get(&key) else { continue };
            match self.judge(part, &key, &record.setting, baseline) {
                Verdict::Write(value) => writes.push((record.stamp, key, value)),
                Verdict::Unmet(obstacle) if record.setting.is_changed() && &*key != APPENDED => {
                    self.unmet.insert(key, obstacle);
                }
                Verdict::Met | Verdict::Unmet(_) => {}
            }
        }
        writes.sort();
        writes.into_iter().map(|(_, key, value)| (key, value)).collect()
    }

    fn judge(&self, part: &Part, key: &str, theirs: &Setting, baseline: &dyn Baseline) -> Verdict {
        if baseline.loaded(key).is_none() {
            return Verdict::Unmet(Obstacle::Missing);
        }
        let ours = self.current(key, baseline);
        // A change that is taken back gives way to this node's own files.
        let wanted = if theirs.is_changed() { &theirs.value } else { &ours.loaded };
        // A copy stays if the author has made the change permanent in its files.
        if ours.value == *wanted || ours.value == theirs.value {
            return Verdict::Met;
        }
        if !part.is_copied(key) {
            return Verdict::Unmet(Obstacle::NotCopied);
        }
        // A node that no longer has a server has no say in its settings.
        if *part == Part::Servers && theirs.value.is_none() {
            return Verdict::Met;
        }
        if self.private.contains_key(key) && key != APPENDED {
            return if baseline.is_self_adjusting(key) { Verdict::Met } else { Verdict::Unmet(Obstacle::Conflict) };
        }
        if baseline.is_assumed(key) && !ours.is_changed() && ours.value != theirs.loaded {
            return Verdict::Unmet(Obstacle::UnknownBaseline);
        }
        Verdict::Write(wanted.clone())
    }

    /// Makes the next plan repeat writes that may not have reached the worker.
    pub fn repeat_writes(&mut self) {
        for (key, value) in &self.written {
            if self.private.contains_key(key) {
                self.carried.insert(key.clone(), value.clone());
            }
            self.pending.insert(key.clone());
        }
    }

    /// Prepares for a worker that should get the changes of the last one.
    pub fn carry_over(&mut self, part: &Part) {
        self.repeat_writes();
        for (key, setting) in &self.local {
            if part.is_copied(key) && (self.private.contains_key(key) || !self.pending.contains(key)) {
                self.carried.insert(key.clone(), setting.value.clone());
            }
        }
    }

    pub fn forget_worker(&mut self) {
        self.pending = self.all_live().map(|(key, _)| key.clone()).collect();
        self.local.clear();
        self.written.clear();
        self.unmet.clear();
        self.gap = None;
        self.checksum = 0;
    }
}
