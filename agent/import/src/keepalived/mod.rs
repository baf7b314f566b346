//! Imports the keepalived.conf of one node or of all nodes.
//!
//! [`reader`] resolves includes, macros and conditional lines, [`blocks`] builds the statement
//! tree, [`settings`] interprets it, and [`groups`] translates the result.

mod address;
mod blocks;
mod checks;
mod command;
mod contents;
mod defaults;
mod groups;
mod haproxy;
pub mod installed;
mod interfaces;
mod ipvs;
mod keywords;
mod lines;
mod macros;
mod mail;
mod matching;
mod placement;
mod reader;
pub mod resolved;
mod routes;
mod scripts;
mod settings;
#[cfg(test)]
mod tests;
mod tolerance;
mod trackers;

pub use self::command::stops_keepalived;

use std::{collections::BTreeMap, path::PathBuf};

use super::{
    ImportOptions, Imported, machines,
    report::{Outcome, Report},
    source::{self, ImportError},
};
use reader::SourceFile;
use settings::Settings;

/// The maximum number of VIPs in a cluster.
const ENTRIES_MAX: usize = 4096;

/// The configuration file of one node.
#[derive(Clone, Debug)]
pub struct Source {
    /// The node's name, if it was given.
    pub machine: Option<String>,
    /// The file; `-` is standard input.
    pub path: PathBuf,
}

/// A node and the contents of its file.
struct NodeConfig {
    name: String,
    /// `None` if the node's file is not available.
    settings: Option<Settings>,
}

/// Translates the files of some or all nodes of a cluster.
pub fn import(sources: &[Source], options: &ImportOptions) -> Result<Imported, ImportError> {
    let originals = sources
        .iter()
        .map(|source| Ok(SourceFile::new(&source.path, source::read(&source.path)?, &options.replacements)));
    import_all(&originals.collect::<Result<Vec<_>, ImportError>>()?, sources, options)
}

/// Like [`import`], for the name and the [resolved](resolved::Resolved::text) file of each node.
pub fn import_resolved(files: &[(&str, &str)], options: &ImportOptions) -> Result<Imported, ImportError> {
    let mut sources = Vec::new();
    let mut originals = Vec::new();
    for (node, text) in files {
        let path = PathBuf::from(format!("{node}:keepalived.conf"));
        originals.push(SourceFile::new(&path, (*text).to_owned(), &[]));
        sources.push(Source { machine: Some((*node).to_owned()), path });
    }
    import_all(&originals, &sources, options)
}

/// Translates the text of one file without following includes.
#[cfg(any(test, fuzzing))]
pub(crate) fn import_text(text: &str, options: &ImportOptions) -> Result<Imported, ImportError> {
    let source = Source { machine: None, path: PathBuf::from("/nonexistent/keepalived.conf") };
    let original = SourceFile::new(&source.path, text.replace("include", "included"), &options.replacements);
    import_all(&[original], &[source], options)
}

fn import_all(originals: &[SourceFile], sources: &[Source], options: &ImportOptions) -> Result<Imported, ImportError> {
    // A file that all nodes share names them in its conditional lines.
    let config_ids = match originals {
        [only] => only.config_ids()?,
        _ => Vec::new(),
    };
    // A first pass determines the number of nodes.
    let mut node_count = 0;
    for (original, source) in originals.iter().zip(sources) {
        let machine =
            source.machine.as_deref().filter(|name| config_ids.is_empty() || config_ids.iter().any(|m| m == name));
        let machine = machine.or(config_ids.first().map(String::as_str));
        let mut trial = Report::default();
        let settings = settings::read(&original.blocks(machine, &mut trial)?.blocks, &mut trial);
        if !settings.is_keepalived {
            return Err(original.not_keepalived_error());
        }
        let entries = settings.instances.iter().map(|i| i.addresses.len().max(i.routes.len() + i.rules.len()));
        if settings.instances.len().max(entries.sum()) > ENTRIES_MAX {
            let file = source.path.display();
            return Err(ImportError::Other(format!(
                "{file} has more than {ENTRIES_MAX} instances, addresses or routes, which is Baton's limit; split the cluster"
            )));
        }
        node_count = node_count.max(settings.node_count());
    }
    // If `--node` is given, it determines the number of nodes.
    let count = if options.nodes.is_empty() { node_count } else { 0 }.max(sources.len()).max(2);
    let names = machines::node_names(sources.iter().map(|s| s.machine.clone()).collect(), options, &config_ids, count);
    let marks = assign_config_ids(&names, &config_ids);
    let (mut report, mut others, mut nodes) = (Report::default(), BTreeMap::new(), Vec::new());
    for (position, name) in names.iter().enumerate() {
        // A node with a configuration ID reads the shared file; other nodes read their own.
        let (original, mark) = match marks.get(position).copied().flatten() {
            Some(mark) => (originals.first(), mark),
            None => (originals.get(position), name.as_str()),
        };
        let mut settings = None;
        if let Some(original) = original {
            let read = original.blocks(Some(mark), &mut report)?;
            others.extend(read.others);
            settings = Some(settings::read(&read.blocks, &mut report));
        }
        nodes.push(NodeConfig { name: name.clone(), settings });
    }
    for (origin, mark) in others {
        match marks.iter().position(|known| *known == Some(mark.as_str())).map(|at| &names[at]) {
            Some(name) if *name != mark => report.note(origin, Outcome::Converted, format!("@{mark} is {name}")),
            _ if !report.contains(origin) => {
                report.note(origin, Outcome::LeftOut, format!("applies to {mark}, which is not one of the nodes"));
            }
            _ => {}
        }
    }
    Ok(groups::translate(&nodes, options, report))
}

/// Returns the configuration ID (`@name`) of each node: its own name, or else the next unused ID.
fn assign_config_ids<'m>(names: &[String], config_ids: &'m [String]) -> Vec<Option<&'m str>> {
    let mut spare = config_ids.iter().filter(|mark| !names.contains(mark));
    let own = |name: &String| config_ids.iter().find(|mark| *mark == name);
    names.iter().map(|name| own(name).or_else(|| spare.next()).map(String::as_str)).collect()
}
