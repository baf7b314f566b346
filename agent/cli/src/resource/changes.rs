//! `baton resource changes`: compares the runtime changes of HAProxy on all nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write as _},
};

use serde::Serialize;

use crate::{
    client::{Client, ClientError},
    configure::session::Session,
    exit::{CliError, Exit},
    table::table_with_header,
};
use baton_api::health::join_names;
use baton_haproxy::changes::{Key, Part, Report, Setting, Value, describe};
use baton_host::sanitize::{abridge, mask_controls};
use baton_rollout::protocol::{MemberReply, MemberRequest, decode};
use baton_types::ids::VoterId;

const CELL_BYTES_MAX: usize = 200;
const LISTED_MAX: usize = 10;

#[derive(Debug, Default, Serialize)]
pub(super) struct Comparison {
    nodes: Vec<String>,
    changes: Vec<Change>,
    /// The parts whose content differs, whether through runtime changes or through the files.
    differing: Vec<Part>,
    notes: BTreeSet<String>,
    errors: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Change {
    object: String,
    /// A node is left out if it does not have the change.
    nodes: BTreeMap<String, Setting>,
    differs: bool,
}

impl Comparison {
    pub fn query(client: Client, group: &str, resource: &str) -> Result<Self, CliError> {
        let session = Session::open(client)?;
        let config = session.running()?;
        let found = config.shared.groups.values().find(|it| *it.id.0 == *group && !it.haproxies.is_empty());
        let Some(found) = found.filter(|_| resource.starts_with("haproxy")) else {
            let others = config.shared.groups.values().filter(|it| !it.haproxies.is_empty());
            let others: Vec<&str> = others.map(|it| &*it.id.0).collect();
            let next = match &others[..] {
                [] => "no group has one".to_owned(),
                names => format!("these groups have one: {}", join_names(names, LISTED_MAX)),
            };
            return Err(CliError::Usage(format!("{group}/{resource} is not a [[group.haproxy]] section; {next}")));
        };
        let request = MemberRequest::ListChanges { resource: format!("{group}/{resource}") };
        let first = Self::ask(&session, &found.nodes, &request);
        // The first request has made the nodes find and send their newest changes.
        let is_in_doubt = first.errors.is_empty() && first.changes.iter().any(|change| change.differs);
        Ok(if is_in_doubt { Self::ask(&session, &found.nodes, &request) } else { first })
    }

    fn ask(session: &Session, nodes: &[VoterId], request: &MemberRequest) -> Self {
        let mut reports = BTreeMap::new();
        let mut errors = Vec::new();
        for (node, reply) in nodes.iter().zip(session.request_all(nodes, request)) {
            match reply.and_then(report_of) {
                Ok(report) => reports.extend([(session.name(*node), report)]),
                Err(error) => errors.push(error.to_string()),
            }
        }
        Self { errors, ..Self::of(&reports) }
    }

    fn of(reports: &BTreeMap<String, Report>) -> Self {
        let mut comparison = Self { nodes: reports.keys().cloned().collect(), ..Self::default() };
        let mut rows: BTreeMap<(&Part, &Key), BTreeMap<String, Setting>> = BTreeMap::new();
        for (node, report) in reports {
            comparison.notes.extend(report.notes.iter().cloned());
            for item in &report.items {
                rows.entry((&item.part, &item.key)).or_default().insert(node.clone(), item.setting.clone());
            }
        }
        for (node, report) in reports {
            if let Some((part, key, count)) = &report.omitted {
                rows.retain(|row, _| *row < (part, key));
                comparison.notes.insert(format!("{node} has {count} more changes, which are not listed"));
            }
        }
        for ((part, key), nodes) in rows {
            let values: BTreeSet<&Value> = nodes.values().map(|setting| &setting.value).collect();
            let differs = nodes.len() < reports.len() || values.len() > 1;
            comparison.changes.push(Change { object: describe(part, key), nodes, differs });
        }
        let parts: BTreeSet<&Part> = reports.values().flat_map(|report| report.checksums.keys()).collect();
        for part in parts {
            let checksums: BTreeSet<u32> =
                reports.values().map(|it| it.checksums.get(part).copied().unwrap_or(0)).collect();
            if checksums.len() > 1 {
                comparison.differing.push(part.clone());
            }
        }
        comparison
    }

    pub fn print_json(&self) -> Result<Exit, CliError> {
        writeln!(io::stdout().lock(), "{}", serde_json::to_string_pretty(self).map_err(ClientError::InvalidJson)?)?;
        self.exit()
    }

    pub fn print_table(&self) -> Result<Exit, CliError> {
        let mut out = io::stdout().lock();
        if !self.changes.is_empty() {
            writeln!(out, "{}", self.table())?;
        } else if !self.nodes.is_empty() {
            writeln!(out, "HAProxy has no runtime changes on {}", self.nodes.join(", "))?;
        }
        if !self.differing.is_empty() {
            let parts: Vec<String> = self.differing.iter().map(Part::to_string).collect();
            writeln!(
                out,
                "with their files and runtime changes, the nodes differ in: {}\n\
                 To undo that, give them the same files, and run `baton resource reload`.",
                mask_controls(&parts.join(", "))
            )?;
        }
        for note in &self.notes {
            writeln!(out, "{}", mask_controls(note))?;
        }
        self.exit()
    }

    fn table(&self) -> String {
        let titles: Vec<&str> =
            ["Object"].into_iter().chain(self.nodes.iter().map(String::as_str)).chain(["Nodes"]).collect();
        let mut table = table_with_header(&titles);
        for change in &self.changes {
            let mut row = vec![change.object.clone()];
            row.extend(self.nodes.iter().map(|node| cell(change.nodes.get(node))));
            let agreement = if self.errors.is_empty() { "agree" } else { "unknown" };
            row.push(if change.differs { "differ" } else { agreement }.to_owned());
            table.add_row(row.into_iter().map(|text| mask_controls(&abridge(text, CELL_BYTES_MAX))));
        }
        table.trim_fmt()
    }

    fn exit(&self) -> Result<Exit, CliError> {
        if self.errors.is_empty() { Ok(Exit::Success) } else { Err(CliError::Failed(self.errors.join("; "))) }
    }
}

fn report_of(reply: MemberReply) -> Result<Report, CliError> {
    let MemberReply::Chunk(encoded) = reply else { return Err(ClientError::Unexpected.into()) };
    let bytes = decode(&encoded).map_err(|_| ClientError::Unexpected)?;
    Ok(serde_json::from_slice(&bytes).map_err(ClientError::InvalidJson)?)
}

fn cell(setting: Option<&Setting>) -> String {
    let Some(setting) = setting.filter(|setting| setting.is_changed()) else { return "as loaded".to_owned() };
    let text = match (setting.value.as_deref(), setting.loaded.as_deref()) {
        (None, _) => "deleted".to_owned(),
        (Some(""), None) => "added".to_owned(),
        (Some(value), None) => format!("{value} (added)"),
        (Some(value), Some(loaded)) => format!("{value} (was {loaded})"),
    };
    text.replace('\n', ", ")
}

#[cfg(test)]
mod tests {
    use baton_haproxy::changes::Item;

    use super::*;

    fn report(keys: &[&str]) -> Report {
        let setting = Setting { value: Some("\u{1b}[2J".into()), loaded: None };
        let item = |key: &&str| Item { part: Part::Map("m".into()), key: (*key).into(), setting: setting.clone() };
        Report { items: keys.iter().map(item).collect(), ..Report::default() }
    }

    #[test]
    fn what_a_node_had_no_room_for_is_not_called_a_difference() {
        let cut = Report { omitted: Some((Part::Map("m".into()), "c".into(), 1)), ..report(&["a", "b"]) };
        let comparison = Comparison::of(&[("lb1".to_owned(), cut), ("lb2".to_owned(), report(&["b", "c"]))].into());
        let rows: Vec<_> = comparison.changes.iter().map(|it| (it.object.as_str(), it.differs)).collect();
        assert_eq!(rows, [("map m a", true), ("map m b", false)]);
        assert!(!comparison.table().contains("\u{1b}[2J"));
    }
}
