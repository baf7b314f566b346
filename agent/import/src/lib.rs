//! `baton import`: translates keepalived and Pacemaker configurations.
//!
//! Each importer builds a [`baton_joining::writer::Document`] and records the outcome of every
//! input line in a [`report::Report`]. Information that the input lacks, such as the backplane or
//! an arbiter, comes from [`ImportOptions`] or is written as [`TODO`], which `baton check` rejects
//! with its line number.

#![forbid(unsafe_code)]

pub mod keepalived;
mod machines;
mod names;
pub mod pacemaker;
pub mod report;
mod shell;
pub mod source;

pub use baton_joining::draft::{Haproxy, Machine};
pub use machines::TODO;
pub use shell::wrapped_program;

use self::report::Report;
use baton_joining::writer::Section;

/// The command-line options, which supplement the input files.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// The cluster name.
    pub cluster: Option<String>,
    /// Whether the cluster starts as a trial. That implies `accept_changes`.
    pub trial: bool,
    /// Whether the members have metrics, and accept changes from the nodes. Otherwise, the file has no `[this]`
    /// section, because scripts append their own.
    pub accept_changes: bool,
    /// The nodes with their backplane addresses, and their client-facing interfaces if these differ
    /// from the input.
    pub nodes: Vec<Machine>,
    pub arbiters: Vec<Machine>,
    /// Whether a keepalived pair uses the network as its tie-breaker.
    pub network_tie_breaker: bool,
    /// The HAProxy that the groups of a keepalived configuration should use.
    pub haproxy: Option<Haproxy>,
    /// The keepalived priorities of nodes whose files are not available.
    pub priorities: Vec<(String, u8)>,
    /// Placeholders in the input, such as `{{ vip }}`, and their values.
    pub replacements: Vec<(String, String)>,
}

/// A translated health check.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Check {
    /// A `[[group.resource]]`: the group cannot run on a node where the check fails.
    Required(Section),
    /// A `[[group.track]]`: a failure lowers the node's score.
    Weighted(Section),
}

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// The generated configuration.
    pub toml: String,
    /// Whether the configuration contains passwords.
    pub secret: bool,
    /// The outcome of each input line.
    pub report: Report,
    /// Information that the input lacks, and how to supply it.
    pub questions: Vec<String>,
    /// What Baton could do beyond the original configuration, and how to ask for it.
    pub suggestions: Vec<String>,
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("keepalived", |bytes| {
    if let Some(text) = source::decode(bytes.to_vec()) {
        drop(keepalived::import_text(&text, &ImportOptions::default()));
    }
});

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("cib", |bytes| {
    if let Some(text) = source::decode(bytes.to_vec()) {
        drop(pacemaker::import_text(&text, "cib.xml", &ImportOptions::default()));
    }
});

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
