//! Describes a node's runtime changes for an operator.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{APPENDED, CHANGES_MAX, EXISTS, Gap, Key, Ledger, Obstacle, Part, REORDERED, Setting, section::Section};
use crate::sources::is_writable;

/// Keeps a report within one message.
const REPORT_BYTES_MAX: usize = 256 << 10;
const ITEM_BYTES: usize = 100;

/// One node's part of `baton resource changes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub items: Vec<Item>,
    /// The first item for which there was no room, and the number of such items.
    pub omitted: Option<(Part, Key, usize)>,
    pub checksums: BTreeMap<Part, u32>,
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Item {
    pub part: Part,
    pub key: Key,
    pub setting: Setting,
}

/// Names what has changed.
pub fn describe(part: &Part, key: &str) -> String {
    match part {
        Part::Servers => format!("server {}", key.strip_suffix(EXISTS).unwrap_or(key).trim_end()),
        Part::Certificates => format!("certificate {key}"),
        Part::Map(_) | Part::Acl(_) if key == REORDERED => format!("order of {part}"),
        Part::Map(_) | Part::Acl(_) => format!("{part} {key}"),
    }
}

/// Like [`describe`], for the status and the log. A list may hold secrets.
fn describe_publicly(part: &Part, key: &str) -> String {
    match part {
        Part::Servers | Part::Certificates => describe(part, key),
        Part::Map(_) | Part::Acl(_) => part.to_string(),
    }
}

impl Obstacle {
    pub fn explain(self, node: &str) -> String {
        match self {
            Self::Conflict => format!("{node} keeps its own change"),
            Self::UnknownBaseline => format!("Baton cannot know what {node} loaded"),
            Self::Missing => format!("{node} has not loaded it"),
            Self::NotCopied => "added or deleted servers and certificates are not copied".to_owned(),
            Self::Refused => format!("HAProxy on {node} does not accept it"),
        }
    }
}

impl Ledger {
    pub fn report(&self, node: &str) -> Report {
        let mut report = Report::default();
        let mut bytes = 0;
        for (part, section) in &self.sections {
            report.checksums.insert(part.clone(), section.checksum);
            for (key, setting) in settings(section) {
                let texts = setting.value.iter().chain(&setting.loaded);
                bytes += ITEM_BYTES + key.len() + texts.map(|text| text.len()).sum::<usize>();
                if bytes > REPORT_BYTES_MAX {
                    report.omitted.get_or_insert_with(|| (part.clone(), key.clone(), 0)).2 += 1;
                } else {
                    report.items.push(Item { part: part.clone(), key: key.clone(), setting });
                }
            }
        }
        let left_out = self.gaps(node, |_| true).into_iter().chain(self.unmet(node, |_| true));
        report.notes = left_out.map(|text| format!("not copied: {text}")).collect();
        report
    }

    /// Summarizes the changes of other nodes that this one does not have.
    pub fn unmet(&self, node: &str, is_wanted: impl Fn(Obstacle) -> bool) -> Vec<String> {
        let mut texts = Vec::new();
        for (part, section) in &self.sections {
            let mut unmet = section.unmet.iter().filter(|(_, obstacle)| is_wanted(**obstacle));
            let Some((key, obstacle)) = unmet.next() else { continue };
            let more = match unmet.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            texts.push(format!(
                "a runtime change to {} ({}){more}",
                describe_publicly(part, key),
                obstacle.explain(node)
            ));
        }
        texts
    }

    fn all_gaps(&self) -> impl Iterator<Item = (&Part, Gap)> {
        let scanned = self.sections.iter().filter_map(|(part, section)| Some((part, section.gap?)));
        scanned.chain(self.failing.iter().map(|part| (part, Gap::Failing)))
    }

    /// Summarizes the changes of this node that Baton cannot find.
    pub fn gaps(&self, node: &str, is_wanted: impl Fn(Gap) -> bool) -> Vec<String> {
        let describe = |(part, gap): (&Part, Gap)| {
            let name = if *part == Part::Servers { "server addresses".to_owned() } else { part.to_string() };
            match gap {
                Gap::UnknownBaseline => format!(
                    "any earlier runtime changes to {name} (Baton cannot know what HAProxy on {node} loaded, until \
                     its next reload)"
                ),
                Gap::TooManyChanges => format!("the runtime changes to {part} ({node} has more than {CHANGES_MAX})"),
                Gap::Failing => {
                    format!("the runtime changes to {part} (the commands keep failing on {node}; see its agent log)")
                }
            }
        };
        let is_harmless = |part: &Part, gap| *part == Part::Certificates && gap == Gap::UnknownBaseline;
        self.all_gaps().filter(|(part, gap)| !is_harmless(part, *gap) && is_wanted(*gap)).map(describe).collect()
    }

    /// Names something that Baton could not give to the next worker.
    pub fn irreplaceable(&self) -> Option<String> {
        if let Some((part, _)) = self.all_gaps().next() {
            return Some(format!("any runtime changes to the {part}"));
        }
        self.sections.iter().find_map(|(part, section)| {
            let mut changes = section.local.iter();
            let (key, _) = changes.find(|(key, it)| !part.is_copied(key) || !is_writable(key, &it.value))?;
            Some(format!("the runtime change to {}", describe_publicly(part, key)))
        })
    }
}

/// Returns the worker's changes, and those of other nodes that its files contain.
fn settings(section: &Section) -> BTreeMap<&Key, Setting> {
    let mut settings = BTreeMap::new();
    for (key, record) in section.all_live() {
        let value = &record.setting.value;
        let is_met =
            !section.unmet.contains_key(key) && !section.pending.contains(key) && !section.private.contains_key(key);
        if is_met {
            settings.insert(key, Setting { value: value.clone(), loaded: value.clone() });
        }
    }
    settings.extend(section.local.iter().map(|(key, setting)| (key, setting.clone())));
    settings.retain(|key, _| &***key != APPENDED);
    settings
}
