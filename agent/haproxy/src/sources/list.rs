//! A map or an ACL that has a file.

use std::{collections::HashMap, mem, sync::Arc};

use super::{
    Earlier, Origin, Source,
    entries::{Entries, KeyLengths, Kind},
    list_commands::{Commands, is_writable},
};
use crate::{
    changes::{APPENDED, Baseline, Gap, Key, REORDERED, Scan, Value, is_order},
    response::{Listed, parse_lists},
    runtime::RuntimeError,
    worker::Worker,
};

/// Before HAProxy 2.9, changing or deleting an entry visits all others. Beyond this many such commands,
/// replacing the list is less work.
const SEARCHES_MAX: usize = 100;
const DUMPS_MAX: usize = 3;

pub(crate) struct List {
    origin: Arc<Origin>,
    earlier: Earlier,
    commands: Commands,
    /// The number of the last transaction.
    version: u32,
    /// `None` before the first scan.
    loaded: Option<Entries>,
    gap: Option<Gap>,
    key_lengths: KeyLengths,
    /// The checksum of the last response, and what it meant.
    last: Option<(u32, Scan)>,
}

impl List {
    pub fn new(origin: Arc<Origin>, earlier: Earlier, listed: &Listed) -> Self {
        let commands = Commands::new(listed);
        Self {
            origin,
            earlier,
            commands,
            version: listed.version,
            loaded: None,
            gap: None,
            key_lengths: KeyLengths::new(),
            last: None,
        }
    }

    fn find_loaded(&mut self, current: &Entries) -> Entries {
        let Commands { kind, file, .. } = &self.commands;
        let earlier = mem::take(&mut self.earlier);
        if let Some(text) = self.origin.content(file) {
            return Entries::from_file(*kind, &text);
        }
        if file.starts_with("virt@") || (current.len() == 0 && self.origin.is_missing(file)) {
            return Entries::from_file(*kind, "");
        }
        self.gap = Some(Gap::UnknownBaseline);
        let undo: Vec<(Key, Value)> = earlier.into_iter().map(|(key, setting)| (key, setting.loaded)).collect();
        Entries::new(*kind, current.after(&undo).into_iter())
    }

    fn interpret(&mut self, worker: &Worker, dump: &str) -> Result<Scan, RuntimeError> {
        let scan = self.compare(dump);
        if self.commands.kind == Kind::Acl {
            return Ok(scan);
        }
        let was_wrong = self.find_key_lengths(worker, &scan)?;
        Ok(if was_wrong { self.compare(dump) } else { scan })
    }

    fn compare(&mut self, dump: &str) -> Scan {
        let current = Entries::from_dump(self.commands.kind, dump, &self.key_lengths);
        let loaded = self.loaded.take().unwrap_or_else(|| self.find_loaded(&current));
        let scan = current.compare(self.loaded.insert(loaded));
        Scan { gap: scan.gap.or(self.gap), ..scan }
    }

    /// A key that was added at runtime can contain spaces, and `show map` does not tell where it ends. Returns
    /// whether the scan has split a line at the wrong place.
    fn find_key_lengths(&mut self, worker: &Worker, scan: &Scan) -> Result<bool, RuntimeError> {
        let mut lengths = KeyLengths::new();
        let mut unknown = Vec::new();
        for (key, setting) in scan.changes.iter().filter(|(key, _)| !is_order(key)) {
            let values = setting.value.iter().flat_map(|joined| joined.split('\n'));
            for value in values.filter(|value| key.contains(' ') || value.contains(' ')) {
                let line = format!("{key} {value}");
                if !self.key_lengths.contains_key(&line) {
                    unknown.push(line.clone());
                }
                lengths.insert(line, key.len());
            }
        }
        let longer = self.commands.find_long_keys(worker, &unknown)?;
        let was_wrong = !longer.is_empty();
        lengths.extend(longer);
        self.key_lengths = lengths;
        Ok(was_wrong)
    }
}

impl Baseline for List {
    fn loaded(&self, key: &str) -> Option<Value> {
        Some(self.loaded.as_ref()?.get(key))
    }

    fn is_assumed(&self, _key: &str) -> bool {
        self.gap.is_some()
    }
}

impl Source for List {
    fn size(&self) -> usize {
        self.loaded.as_ref().map_or(0, Entries::len)
    }

    fn scan(&mut self, worker: &Worker) -> Result<Scan, RuntimeError> {
        for _ in 0..DUMPS_MAX {
            let dump = self.commands.dump(worker)?;
            let checksum = crc32c::crc32c(dump.as_bytes());
            if let Some((_, scan)) = self.last.as_ref().filter(|(last, _)| *last == checksum) {
                return Ok(scan.clone());
            }
            // HAProxy sends a long list in pieces, and a transaction between them would cut it short.
            let listed = lists(worker)?.into_iter().find(|listed| *listed.file == *self.commands.file);
            let version = listed.map_or(0, |listed| listed.version);
            if version == self.version {
                let scan = self.interpret(worker, &dump)?;
                self.last = Some((checksum, scan.clone()));
                return Ok(scan);
            }
            self.version = version;
        }
        Err(RuntimeError::Interrupted)
    }

    fn write(&mut self, worker: &Worker, writes: &[(Key, Value)]) -> Result<(), RuntimeError> {
        let Some((loaded, (checksum, scan))) = self.loaded.as_ref().zip(self.last.as_ref()) else { return Ok(()) };
        let writes: Vec<(Key, Value)> = writes.iter().filter(|(key, value)| is_writable(key, value)).cloned().collect();
        let changed: HashMap<&Key, &Value> = scan.changes.iter().map(|(key, setting)| (key, &setting.value)).collect();
        let exists = |key: &Key| changed.get(key).map_or_else(|| loaded.position(key).is_some(), |it| it.is_some());
        let entries = || writes.iter().filter(|(key, _)| !is_order(key));
        let edits: Vec<_> = entries().map(|(key, value)| self.commands.edit(key, value, exists(key))).collect();

        let is_complex = edits.contains(&None) || entries().filter(|(key, _)| exists(key)).count() > SEARCHES_MAX;
        if is_complex || loaded.is_ordered() {
            let dump = self.commands.dump(worker)?;
            // A replacement would hide an edit that was made since the scan.
            let is_unedited = crc32c::crc32c(dump.as_bytes()) == *checksum;
            let current = Entries::from_dump(self.commands.kind, &dump, &self.key_lengths);
            let edited = current.after(&writes);
            let wanted = arrange(&edited, &current, loaded, &writes);
            if is_complex || wanted != edited {
                if !is_unedited {
                    return Err(RuntimeError::Interrupted);
                }
                let is_replaced = self.commands.replace(worker, &wanted)?;
                if is_replaced {
                    return Ok(());
                }
            }
        }
        let (searches, additions): (Vec<_>, Vec<_>) = entries().zip(edits).partition(|((key, _), _)| exists(key));
        worker.query_all(additions.into_iter().filter_map(|(_, command)| command))?;
        // These are sent one by one, so that HAProxy serves its clients in between.
        searches.into_iter().filter_map(|(_, command)| command).try_for_each(|command| worker.query(&command).map(drop))
    }
}

/// Puts entries into the order of the file, and then applies the changes of the order. An entry that these do
/// not name keeps its place.
fn arrange<'a>(
    entries: &[(&'a str, &'a str)],
    current: &Entries,
    loaded: &Entries,
    writes: &[(Key, Value)],
) -> Vec<(&'a str, &'a str)> {
    let mut entries = entries.to_vec();
    if !current.is_ordered() {
        return entries;
    }
    entries.sort_by_cached_key(|(key, _)| loaded.position(key).unwrap_or(u32::MAX));
    let own = current.order(loaded);
    for change in [APPENDED, REORDERED] {
        let order = match writes.iter().find(|(key, _)| &**key == change) {
            Some((_, written)) => written.as_deref(),
            None => own.as_ref().filter(|(key, _)| *key == change).map(|(_, order)| order.as_str()),
        };
        let ranks: HashMap<&str, usize> = order.iter().flat_map(|keys| keys.split('\n')).zip(0..).collect();
        let mut ranked: Vec<_> = entries.iter().copied().filter(|(key, _)| ranks.contains_key(key)).collect();
        ranked.sort_by_key(|(key, _)| ranks.get(key));
        for (place, entry) in entries.iter_mut().filter(|(key, _)| ranks.contains_key(key)).zip(ranked) {
            *place = entry;
        }
    }
    entries
}

pub(crate) fn lists(worker: &Worker) -> Result<Vec<Listed>, RuntimeError> {
    Ok(parse_lists(&worker.query("show map;show acl")?))
}
