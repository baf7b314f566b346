//! The entries of a map or an ACL, stored compactly enough for millions, and their comparison.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet},
};

use super::add_to_checksum;
use crate::changes::{APPENDED, CHANGES_MAX, Gap, Key, REORDERED, Scan, Setting, Value, is_order};

/// The order matters only where HAProxy tries one entry after another, which rules out a large map.
const ORDERED_ENTRIES_MAX: usize = 10_000;
/// Keeps a record within one message.
const VALUE_BYTES_MAX: usize = 256 << 10;
const BLANKS: [char; 2] = [' ', '\t'];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Map,
    /// Its entries have empty values.
    Acl,
}

/// The length of the key in those lines of `show map` that have several spaces.
pub type KeyLengths = BTreeMap<String, usize>;

#[derive(Clone, Debug)]
pub struct Entries {
    kind: Kind,
    /// All keys and values in HAProxy's order, without separators.
    text: String,
    /// Sorted by key, and then by position.
    spans: Vec<Span>,
}

/// The offsets of one entry in the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    key: u32,
    value: u32,
    end: u32,
}

impl Entries {
    pub fn new<'a>(kind: Kind, entries: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        let mut text = String::new();
        let mut spans = Vec::new();
        for (key, value) in entries {
            let Ok(end) = u32::try_from(text.len() + key.len() + value.len()) else { break };
            spans.push(Span { key: text.len() as u32, value: end - value.len() as u32, end });
            text.push_str(key);
            text.push_str(value);
        }
        spans.sort_by_key(|span| &text.as_bytes()[span.key as usize..span.value as usize]);
        text.shrink_to_fit();
        spans.shrink_to_fit();
        Self { kind, text, spans }
    }

    /// Reads a file as HAProxy does. Only a `#` in the first column begins a comment, and an ACL keeps
    /// trailing blanks.
    pub fn from_file(kind: Kind, text: &str) -> Self {
        let lines = text.split('\n').filter(|line| !line.starts_with('#'));
        let lines = lines.filter_map(|line| line.trim_start_matches(BLANKS).split(['\r', '\0']).next());
        let entries = lines.filter(|line| !line.is_empty()).map(|line| match line.split_once(BLANKS) {
            Some((key, value)) if kind == Kind::Map => (key, value.trim_matches(BLANKS)),
            _ => (line, ""),
        });
        Self::new(kind, entries)
    }

    /// Reads the response to `show map FILE` or `show acl FILE`.
    pub fn from_dump(kind: Kind, text: &str, key_lengths: &KeyLengths) -> Self {
        let lines = text.split('\n').filter_map(|line| Some(line.strip_prefix("0x")?.split_once(' ')?.1));
        let entries = lines.map(|line| match key_lengths.get(line).copied().or_else(|| line.find(' ')) {
            Some(at) if kind == Kind::Map => (&line[..at], &line[at + 1..]),
            _ => (line, ""),
        });
        Self::new(kind, entries)
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_ordered(&self) -> bool {
        self.kind == Kind::Map && self.len() <= ORDERED_ENTRIES_MAX
    }

    fn key(&self, span: Span) -> &str {
        &self.text[span.key as usize..span.value as usize]
    }

    fn value(&self, span: Span) -> &str {
        &self.text[span.value as usize..span.end as usize]
    }

    /// Returns the entries with one key.
    fn find(&self, key: &str) -> &[Span] {
        let rest = &self.spans[self.spans.partition_point(|span| self.key(*span) < key)..];
        &rest[..rest.iter().take_while(|span| self.key(**span) == key).count()]
    }

    fn groups(&self) -> impl Iterator<Item = &[Span]> {
        self.spans.chunk_by(|a, b| self.key(*a) == self.key(*b))
    }

    /// A repeated entry has no effect, and arises when a controller adds what Baton has already copied.
    fn joined(&self, group: &[Span]) -> Option<Cow<'_, str>> {
        let mut joined = Cow::Borrowed(self.value(*group.first()?));
        if group.len() > 1 {
            let mut seen = HashSet::from([self.value(group[0])]);
            for span in group {
                let is_new = seen.insert(self.value(*span));
                if is_new && joined.len() < VALUE_BYTES_MAX {
                    joined.to_mut().extend(["\n", self.value(*span)]);
                }
            }
        }
        Some(joined)
    }

    pub fn get(&self, key: &str) -> Value {
        self.joined(self.find(key)).map(Into::into)
    }

    /// Returns a number that is lower for a key that comes earlier.
    pub fn position(&self, key: &str) -> Option<u32> {
        self.find(key).first().map(|span| span.key)
    }

    fn in_order(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut spans = self.spans.clone();
        spans.sort_unstable();
        spans.into_iter().map(|span| (self.key(span), self.value(span)))
    }

    /// Returns the entries after these changes. New keys are appended.
    pub fn after<'a>(&'a self, writes: &'a [(Key, Value)]) -> Vec<(&'a str, &'a str)> {
        let values = |key: &'a str, value: &'a Value| {
            value.iter().flat_map(|joined| joined.split('\n')).map(move |value| (key, value))
        };
        let mut unplaced: HashMap<&str, Option<&Value>> = writes.iter().map(|(key, it)| (&**key, Some(it))).collect();
        let mut entries = Vec::new();
        for (key, value) in self.in_order() {
            match unplaced.get_mut(key) {
                Some(written) => entries.extend(written.take().into_iter().flat_map(|it| values(key, it))),
                None => entries.push((key, value)),
            }
        }
        for (key, value) in writes.iter().filter(|(key, _)| !is_order(key) && self.find(key).is_empty()) {
            entries.extend(values(key, value));
        }
        entries
    }

    /// Returns how these entries differ from the loaded ones.
    pub fn compare(&self, loaded: &Self) -> Scan {
        let mut scan = Scan::default();
        let mut changed: Vec<(&[Span], &[Span])> = Vec::new();
        let mut old = loaded.groups().peekable();
        for group in self.groups() {
            let key = self.key(group[0]);
            while let Some(deleted) = old.next_if(|it| loaded.key(it[0]) < key) {
                changed.push((&[], deleted));
            }
            let before = old.next_if(|it| loaded.key(it[0]) == key).unwrap_or_default();
            let value = self.joined(group);
            add_to_checksum(&mut scan.checksum, key, value.as_deref().unwrap_or_default());
            if value != loaded.joined(before) {
                changed.push((group, before));
            }
        }
        changed.extend(old.map(|deleted| (&[][..], deleted)));
        if changed.len() > CHANGES_MAX {
            return Scan { gap: Some(Gap::TooManyChanges), ..scan };
        }
        // Deletions come last, so that a replaced pattern always matches.
        changed.sort_by_key(|(now, _)| now.first().map_or(u32::MAX, |span| span.key));
        for (now, before) in changed {
            let key = now.first().map_or_else(|| loaded.key(before[0]), |span| self.key(*span));
            let value = self.joined(now).map(Into::into);
            scan.changes.push((key.into(), Setting { value, loaded: loaded.joined(before).map(Into::into) }));
        }
        if let Some((key, order)) = self.order(loaded) {
            scan.changes.push((key.into(), Setting { value: Some(order.into()), loaded: None }));
        }
        scan
    }

    /// Returns the keys whose order the file does not tell, and the key of that change.
    pub fn order(&self, loaded: &Self) -> Option<(&'static str, String)> {
        if !self.is_ordered() {
            return None;
        }
        let mut firsts: Vec<Span> = self.groups().map(|group| group[0]).collect();
        firsts.sort_unstable();
        let mut keys: Vec<&str> = firsts.into_iter().map(|span| self.key(span)).collect();
        let mut change = REORDERED;
        if keys.is_sorted_by_key(|key| loaded.position(key).unwrap_or(u32::MAX)) {
            keys.retain(|key| loaded.position(key).is_none());
            change = APPENDED;
        }
        let order = keys.join("\n");
        (keys.len() > 1 && order.len() <= VALUE_BYTES_MAX).then_some((change, order))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(file: &str, now: &str) -> Vec<String> {
        let scan = Entries::from_file(Kind::Map, now).compare(&Entries::from_file(Kind::Map, file));
        scan.changes.iter().map(|(key, it)| format!("{}={}", key.trim(), it.value.as_deref().unwrap_or("-"))).collect()
    }

    #[test]
    fn only_what_differs_is_a_change() {
        assert_eq!(changes("a 1\nb 2\nc 3\n", "a 1\nc 4\nd 5\nd 5\na 1\n"), ["c=4", "d=5", "b=-"]);
        assert_eq!(changes("a 1\n", "a 1\nz 1\ny 1\n"), ["z=1", "y=1", "appended=z\ny"]);
        assert_eq!(changes("a 1\n", "z 1\na 1\na 2\n"), ["z=1", "a=1\n2", "reordered=z\na"]);
    }

    #[test]
    fn too_many_changes_are_reported_instead_of_stored() {
        let file: String = (0..=CHANGES_MAX).map(|n| format!("{n}\n")).collect();
        let scan = Entries::from_file(Kind::Acl, "").compare(&Entries::from_file(Kind::Acl, &file));
        assert_eq!((scan.gap, scan.changes.len()), (Some(Gap::TooManyChanges), 0));
    }
}
