//! A CIB: the XML in which Pacemaker keeps its configuration.
//!
//! [`resources`] and [`constraints`] read it, [`bundles`] finds what belongs on one node together, [`kinds`] knows what a resource is in
//! Baton, and [`groups`] writes the groups.

mod bundles;
mod constraints;
mod document;
mod fencing;
mod groups;
mod kinds;
mod properties;
mod resources;
#[cfg(test)]
mod tests;

use std::path::Path;

use roxmltree::Node;

use super::{
    Imported, Wishes,
    ledger::{Fate, Ledger},
    machines::TODO,
    names,
    source::{self, ImportError},
};
use document::{Lines, attribute, child, children, pairs};
use resources::Defaults;

/// Fewer nodes cannot take over from one another.
const NODES_MIN: usize = 2;

/// A node of the CIB.
struct Member {
    /// As the CIB calls it.
    known_as: String,
    /// As the configuration does.
    name: String,
    /// Its processors and its memory in MiB.
    capacity: Vec<(String, String)>,
}

/// As many as a cluster can have VIPs.
const PRIMITIVES_MAX: usize = 4096;

/// Translates a CIB; `-` is standard input.
pub fn import(path: &Path, wishes: &Wishes) -> Result<Imported, ImportError> {
    import_text(&source::read(path)?, &path.display().to_string(), wishes)
}

/// Translates the text of a file of this name.
pub(crate) fn import_text(text: &str, name: &str, wishes: &Wishes) -> Result<Imported, ImportError> {
    let document = document::parse(text, name)?;
    let mut ledger = Ledger::default();
    let lines = Lines::of(text, document.input_text(), ledger.file(name));
    let Some(configuration) = document.descendants().find(|node| node.has_tag_name("configuration")) else {
        return Err(ImportError::Other(format!("{name} has no <configuration> element")));
    };
    let primitives = configuration.descendants().filter(|node| node.has_tag_name("primitive")).count();
    if primitives > PRIMITIVES_MAX {
        return Err(ImportError::Other(format!(
            "{name} has {primitives} primitives, and at most {PRIMITIVES_MAX} can be imported; split the cluster"
        )));
    }
    let section = |name| child(configuration, name);
    let properties =
        section("crm_config").map(|config| properties::read(config, &lines, &mut ledger)).unwrap_or_default();
    let mut members = section("nodes").map(|nodes| members(nodes, wishes, &lines, &mut ledger)).unwrap_or_default();
    complete(&mut members, wishes);
    let mut defaults = Defaults::default();
    if let Some(node) = section("rsc_defaults") {
        lines.all(node, Fate::Taken, "applied to all groups", &mut ledger);
        defaults.meta = pairs(node, "meta_attributes");
    }
    if let Some(node) = section("op_defaults") {
        lines.all(node, Fate::Taken, "applied to all resources", &mut ledger);
        let timeout = pairs(node, "meta_attributes").into_iter().find(|(name, _)| name == "timeout");
        defaults.timeout = timeout.and_then(|(_, value)| resources::milliseconds(&value));
    }
    let units =
        section("resources").map(|node| resources::read(node, &defaults, &lines, &mut ledger)).unwrap_or_default();
    let constraints = section("constraints").map(|node| {
        lines.note(node, Fate::Taken, "", &mut ledger);
        constraints::read(node, &lines, &mut ledger)
    });
    if let Some(node) = section("resources") {
        lines.note(node, Fate::Taken, "", &mut ledger);
    }
    let cib = configuration.parent_element().unwrap_or(configuration);
    properties::others(cib, configuration, &lines, &mut ledger);
    let alerts = properties::alerts(configuration, &lines, &mut ledger);
    let levels = fencing::levels(configuration, &lines, &mut ledger);
    let cluster = groups::Cluster { members, properties, alerts, levels };
    Ok(groups::translate(&cluster, &units, &constraints.unwrap_or_default(), wishes, ledger))
}

/// Adds the nodes of the command line that a CIB does not have, as some are saved without them. A group needs two.
fn complete(members: &mut Vec<Member>, wishes: &Wishes) {
    let given = wishes.nodes.iter().map(|machine| machine.name.clone());
    let blank = (1..=NODES_MIN).map(|number| format!("{TODO}-{number}"));
    for (position, name) in given.chain(blank).enumerate() {
        let needed = position < wishes.nodes.len() || members.len() < NODES_MIN;
        if needed && !members.iter().any(|member| member.name == name) {
            members.push(Member { known_as: name.clone(), name, capacity: Vec::new() });
        }
    }
}

/// The nodes, under the names that the command line gives them, if it does.
fn members(nodes: Node<'_, '_>, wishes: &Wishes, lines: &Lines, ledger: &mut Ledger) -> Vec<Member> {
    lines.note(nodes, Fate::Taken, "", ledger);
    let remote = |node: &Node<'_, '_>| attribute(*node, "type") == "remote";
    for node in children(nodes, "node").filter(remote) {
        lines.all(
            node,
            Fate::Left,
            "remote nodes are not supported; make the machine a [[voter]], or monitor it with a `check` resource",
            ledger,
        );
    }
    let own: Vec<Node<'_, '_>> = children(nodes, "node").filter(|node| !remote(node)).collect();
    let uname = |node: Node<'_, '_>| node.attribute("uname").unwrap_or(attribute(node, "id")).to_owned();
    let given: Vec<&String> = wishes.nodes.iter().map(|machine| &machine.name).collect();
    // Where the command line knows none of them, the machines have new names, in the same order.
    let renamed = !given.is_empty() && !own.iter().any(|node| given.contains(&&uname(*node)));
    let mut members = Vec::new();
    for (position, node) in own.into_iter().enumerate() {
        let known_as = uname(node);
        lines.all(node, Fate::Taken, "[[voter]]", ledger);
        for pair in node.descendants().filter(|pair| pair.has_tag_name("nvpair")) {
            let on = resources::is_true(attribute(pair, "value"));
            match attribute(pair, "name") {
                "standby" if on => lines.note(
                    pair,
                    Fate::Left,
                    &format!("run `baton standby {known_as}` when the cluster is up"),
                    ledger,
                ),
                "maintenance" if on => {
                    let text = format!("run `baton maintenance on --node {known_as}` when the cluster is up");
                    lines.note(pair, Fate::Left, &text, ledger);
                }
                "cpu" | "memory" | "hv_memory" | "standby" | "maintenance" => {}
                _ => lines.note(pair, Fate::Needless, "node attribute used by an agent or a rule", ledger),
            }
        }
        let name = match given.get(position) {
            Some(name) if renamed => (*name).clone(),
            None if renamed => {
                lines.all(
                    node,
                    Fate::Left,
                    "the command line lists fewer nodes; add this one with `--node NAME=ADDRESS`",
                    ledger,
                );
                continue;
            }
            _ => names::proper(&known_as),
        };
        members.push(Member { known_as, name, capacity: pairs(node, "utilization") });
    }
    members
}
