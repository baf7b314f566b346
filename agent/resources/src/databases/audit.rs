//! The result of checking a running server against what a failover assumes.

use std::collections::BTreeMap;

use baton_types::health::{Condition, Declaration, catalog};

use super::tools::Fields;
use crate::ResourceInfo;

/// A longer list of names is shortened.
const LIST_CHARS_MAX: usize = 200;

pub type Settings = BTreeMap<String, String>;

#[derive(Clone, Debug)]
pub struct Finding {
    pub kind: &'static Declaration,
    /// The setting, or the kind of state.
    pub item: String,
    cause: String,
    next: String,
}

impl Finding {
    pub fn new(kind: &'static Declaration, item: &str, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { kind, item: item.to_owned(), cause: cause.into(), next: next.into() }
    }

    pub fn condition(&self, info: &ResourceInfo) -> Condition {
        // The cause can contain names that clients have chosen.
        let cause = format!("{} on {}: {}", info.name(), info.node, self.cause.replace(char::is_control, " "));
        self.kind.about(&info.group, cause).on(&info.node).item(format!("{}/{}", info.name, self.item)).next(&self.next)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Audit {
    pub findings: Vec<Finding>,
    /// The settings that should be equal on all nodes.
    pub settings: Settings,
}

impl Audit {
    pub fn add(&mut self, kind: &'static Declaration, item: &str, cause: impl Into<String>, next: impl Into<String>) {
        self.findings.push(Finding::new(kind, item, cause, next));
    }

    /// Records that an assumption of the guarantee does not hold.
    pub fn risk(&mut self, item: &str, reason: &str, next: impl Into<String>) {
        self.add(&catalog::WRITES_AT_RISK, item, format!("a failover can lose writes, because {reason}"), next);
    }

    /// An audit that has not run has no settings, and proves nothing.
    pub fn meets_assumptions(&self) -> bool {
        !self.settings.is_empty()
            && self.findings.iter().all(|finding| finding.kind.code != catalog::WRITES_AT_RISK.code)
    }

    /// Checks that a setting has one of the safe values, of which the first is recommended.
    pub fn require(&mut self, settings: &Fields, name: &str, safe: &[&str]) {
        let value = settings.text(name);
        if safe.contains(&value) {
            return;
        }
        let next = match safe.first() {
            None | Some(&"") => "Remove that setting on all nodes".to_owned(),
            Some(best) => format!("Set it to {best} on all nodes"),
        };
        self.risk(name, &format!("`{name}` is {}", shorten(value)), next);
    }

    /// Records what a failover does to the listed objects, if there are any.
    pub fn side_effect(&mut self, item: &str, effect: &str, list: &str, next: &str) {
        if !list.is_empty() {
            let cause = format!("{effect}: {}", shorten(list));
            self.add(&catalog::FAILOVER_SIDE_EFFECT, item, cause, next);
        }
    }

    pub fn cannot_reconnect(&mut self, reason: &str, next: &str) {
        self.add(&catalog::REPLICATION_SETUP, "login", format!("the replica could not reconnect: {reason}"), next);
    }

    pub fn compare(&mut self, settings: &Fields, names: &[&str]) {
        self.settings.extend(names.iter().map(|name| ((*name).to_owned(), shorten(settings.text(name)))));
    }

    /// Records the settings in which this replica differs from its primary.
    pub fn note_changes(&mut self, changes: &[String]) {
        self.side_effect(
            "settings",
            "a move or failover changes settings",
            &changes.join(", "),
            "Configure all nodes alike",
        );
    }

    #[cfg(test)]
    pub fn items(&self) -> Vec<&str> {
        self.findings.iter().map(|finding| finding.item.as_str()).collect()
    }
}

/// Describes the settings that differ. One that only one node reports is skipped, because the other agent
/// may be older.
pub fn changes(primary: &Settings, replica: &Settings) -> Vec<String> {
    let mut found = Vec::new();
    for (name, own) in replica {
        if let Some(theirs) = primary.get(name)
            && theirs != own
        {
            found.push(format!("`{name}` from {theirs:?} to {own:?}"));
        }
    }
    found
}

pub fn shorten(list: &str) -> String {
    match list.char_indices().nth(LIST_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &list[..end]),
        None => list.to_owned(),
    }
}
