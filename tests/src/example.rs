//! Loads the shipped examples from `config/`, with the lab's cluster, members and VIPs instead of
//! their own.

use std::{fmt::Write as _, fs, path::Path};

use crate::baton::Baton;
use anyhow::{Context, Result, ensure};

/// Reads a file from `config/`.
pub fn shipped(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config").join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Configures the agents with the only group of an example.
pub fn with_group(text: &str, agents: Baton) -> Result<Baton> {
    let (_, group) = text.split_once("\n[[group]]\n").context("the example has no group")?;
    let mut sections = group.split("\n[[");
    let keys = sections.next().unwrap_or_default().lines().filter(|line| !line.starts_with("name = "));
    let placement = keys.fold(String::new(), |text, line| text + line + "\n");
    let mut resources = String::new();
    for section in sections {
        ensure!(!section.starts_with("group]]"), "the example has more than one group");
        if section.starts_with("group.resource]]") {
            writeln!(resources, "[[{section}")?;
        }
    }
    Ok(agents.with_group_settings(&placement).with_resources(&resources))
}
