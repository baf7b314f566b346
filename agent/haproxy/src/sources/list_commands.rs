//! The commands for maps and ACLs. Every key and value is escaped here, or sent as a payload.

use std::{collections::HashSet, sync::Arc};

use super::entries::{KeyLengths, Kind};
use crate::{
    changes::{Value, is_order},
    response::Listed,
    runtime::RuntimeError,
    worker::{Worker, batches, escape, is_sendable},
};

/// Even with every character escaped, an entry fits into HAProxy's buffer.
const ENTRY_BYTES_MAX: usize = 7_000;
/// The most spaces that are recognized in a key.
const SPACES_MAX: usize = 32;

pub(crate) fn is_writable(key: &str, value: &Value) -> bool {
    let mut values = value.as_deref().unwrap_or_default().split('\n');
    is_order(key) || values.all(|value| is_entry(key, value))
}

fn is_entry(key: &str, value: &str) -> bool {
    !key.is_empty() && key.len() + value.len() <= ENTRY_BYTES_MAX && is_sendable(key) && is_sendable(value)
}

/// A payload has no escapes, so it cannot have these blanks.
fn fits_payload(key: &str, value: &str) -> bool {
    !key.contains([' ', '\t']) && !value.starts_with([' ', '\t'])
}

pub(super) struct Commands {
    pub kind: Kind,
    pub file: Arc<str>,
    noun: &'static str,
    reference: String,
}

impl Commands {
    pub fn new(listed: &Listed) -> Self {
        let (kind, noun) = if listed.is_map { (Kind::Map, "map") } else { (Kind::Acl, "acl") };
        // The name is preferred, because an ID means another list if a command reaches the next worker.
        let is_usable = is_sendable(&listed.file) && !listed.file.starts_with(['#', '@']);
        let reference = if is_usable { escape(&listed.file) } else { format!("#{}", listed.id) };
        Self { kind, file: listed.file.as_str().into(), noun, reference }
    }

    pub fn dump(&self, worker: &Worker) -> Result<String, RuntimeError> {
        let command = format!("show {} {}", self.noun, self.reference);
        let dump = worker.query(&command)?;
        if dump.is_empty() || dump.starts_with(['0', '\n']) {
            return Ok(dump);
        }
        Err(RuntimeError::Refused { command, answer: dump.lines().next().unwrap_or_default().to_owned() })
    }

    fn arguments(&self, key: &str, value: &str) -> String {
        match self.kind {
            Kind::Map => format!("{} {} {}", self.reference, escape(key), escape(value)),
            Kind::Acl => format!("{} {}", self.reference, escape(key)),
        }
    }

    /// Returns the command that changes one key, or `None` if no single command can.
    pub fn edit(&self, key: &str, value: &Value, exists: bool) -> Option<String> {
        let Self { noun, reference, .. } = self;
        // HAProxy would take this key for the address of an entry.
        if exists && key.starts_with("#0x") {
            return None;
        }
        let Some(value) = value else { return Some(format!("del {noun} {reference} {}", escape(key))) };
        if self.kind == Kind::Map && (value.is_empty() || value.contains('\n')) {
            return None;
        }
        let verb = if exists && self.kind == Kind::Map { "set" } else { "add" };
        Some(format!("{verb} {noun} {}", self.arguments(key, value)))
    }

    /// Replaces all entries in one transaction. Returns false, and changes nothing, if an entry would be lost.
    pub fn replace(&self, worker: &Worker, entries: &[(&str, &str)]) -> Result<bool, RuntimeError> {
        let Self { noun, reference, .. } = self;
        if !entries.iter().all(|(key, value)| is_entry(key, value)) {
            return Ok(false);
        }
        let prepared = worker.query(&format!("prepare {noun} {reference}"))?;
        let Some(Ok(version)) = prepared.split_ascii_whitespace().last().map(str::parse::<u32>) else {
            return Ok(false);
        };
        let add = format!("add {noun} @{version}");
        let uses_payload = |(key, value): &(&str, &str)| self.kind == Kind::Map && fits_payload(key, value);
        let mut errors = String::new();
        for run in entries.chunk_by(|a, b| uses_payload(a) == uses_payload(b)) {
            if uses_payload(&run[0]) {
                for payload in batches(run.iter().map(|(key, value)| format!("{key} {value}")), '\n') {
                    errors += &worker.client.query_with_payload(&format!("{add} {reference}"), &payload)?;
                }
            } else {
                errors +=
                    &worker.query_all(run.iter().map(|(key, it)| format!("{add} {}", self.arguments(key, it))))?;
            }
        }
        let is_complete = errors.trim().is_empty();
        let verb = if is_complete { "commit" } else { "clear" };
        let response = worker.query(&format!("{verb} {noun} @{version} {reference}"))?;
        Ok(is_complete && response.trim().is_empty())
    }

    /// Looks up lines of `show map`, and returns those whose key does not end at the first space.
    pub fn find_long_keys(&self, worker: &Worker, lines: &[String]) -> Result<KeyLengths, RuntimeError> {
        let mut candidates = Vec::new();
        for line in lines.iter().filter(|line| is_entry(line, "")) {
            candidates.extend(line.match_indices(' ').skip(1).take(SPACES_MAX).map(|(at, _)| (line, at)));
        }
        let lookups =
            candidates.iter().map(|(line, at)| format!("get map {} {}", self.reference, escape(&line[..*at])));
        let response = worker.query_all(lookups)?;
        let found: HashSet<&str> = response
            .lines()
            .filter_map(|line| Some(line.split_once(", key=\"")?.1.rsplit_once("\", value=")?.0))
            .collect();
        candidates.retain(|(line, at)| found.contains(&line[..*at]));
        Ok(candidates.into_iter().map(|(line, at)| (line.clone(), at)).collect())
    }
}
