//! Imports a CIB, the XML configuration of Pacemaker.
//!
//! [`resources`] and [`constraints`] parse it, [`bundles`] finds the resources that run together,
//! [`kinds`] translates each resource, and [`groups`] builds the groups.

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
    ImportOptions, Imported,
    machines::TODO,
    names,
    report::{Outcome, Report},
    source::{self, ImportError},
};
use document::{Lines, attribute, child, children, nvpairs};
use resources::Defaults;

/// A failover needs at least two nodes.
const NODES_MIN: usize = 2;

/// A node of the CIB.
struct Member {
    /// The name in the CIB.
    uname: String,
    /// The name in the generated configuration.
    name: String,
    /// The node's utilization attributes: CPUs, and memory in MiB.
    capacity: Vec<(String, String)>,
}

/// The maximum number of VIPs in a cluster.
const PRIMITIVES_MAX: usize = 4096;

/// Translates a CIB; `-` is standard input.
pub fn import(path: &Path, options: &ImportOptions) -> Result<Imported, ImportError> {
    import_text(&source::read(path)?, &path.display().to_string(), options)
}

/// Translates the text of a CIB; `name` is the file name for the report.
pub(crate) fn import_text(text: &str, name: &str, options: &ImportOptions) -> Result<Imported, ImportError> {
    let document = document::parse(text, name)?;
    let mut report = Report::default();
    let lines = Lines::new(text, document.input_text(), report.add_file(name));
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
        section("crm_config").map(|config| properties::read(config, &lines, &mut report)).unwrap_or_default();
    let mut members = section("nodes").map(|nodes| members(nodes, options, &lines, &mut report)).unwrap_or_default();
    add_missing_members(&mut members, options);
    let mut defaults = Defaults::default();
    if let Some(node) = section("rsc_defaults") {
        lines.note_tree(node, Outcome::Converted, "applied to all groups", &mut report);
        defaults.meta = nvpairs(node, "meta_attributes");
    }
    if let Some(node) = section("op_defaults") {
        lines.note_tree(node, Outcome::Converted, "applied to all resources", &mut report);
        let timeout = nvpairs(node, "meta_attributes").into_iter().find(|(name, _)| name == "timeout");
        defaults.timeout = timeout.and_then(|(_, value)| resources::milliseconds(&value));
    }
    let units =
        section("resources").map(|node| resources::read(node, &defaults, &lines, &mut report)).unwrap_or_default();
    let constraints = section("constraints").map(|node| {
        lines.note(node, Outcome::Converted, "", &mut report);
        constraints::read(node, &lines, &mut report)
    });
    if let Some(node) = section("resources") {
        lines.note(node, Outcome::Converted, "", &mut report);
    }
    let cib = configuration.parent_element().unwrap_or(configuration);
    properties::report_other_sections(cib, configuration, &lines, &mut report);
    let alerts = properties::alerts(configuration, &lines, &mut report);
    let levels = fencing::levels(configuration, &lines, &mut report);
    let cluster = groups::Cluster { members, properties, alerts, levels };
    Ok(groups::translate(&cluster, &units, &constraints.unwrap_or_default(), options, report))
}

/// Adds the nodes from the command line that the CIB lacks, because some CIBs are saved without
/// nodes. Pads the list to two nodes.
fn add_missing_members(members: &mut Vec<Member>, options: &ImportOptions) {
    let given = options.nodes.iter().map(|machine| machine.name.clone());
    let blank = (1..=NODES_MIN).map(|number| format!("{TODO}-{number}"));
    for (position, name) in given.chain(blank).enumerate() {
        let needed = position < options.nodes.len() || members.len() < NODES_MIN;
        if needed && !members.iter().any(|member| member.name == name) {
            members.push(Member { uname: name.clone(), name, capacity: Vec::new() });
        }
    }
}

/// Returns the nodes, renamed if the command line gives them other names.
fn members(nodes: Node<'_, '_>, options: &ImportOptions, lines: &Lines, report: &mut Report) -> Vec<Member> {
    lines.note(nodes, Outcome::Converted, "", report);
    let remote = |node: &Node<'_, '_>| attribute(*node, "type") == "remote";
    for node in children(nodes, "node").filter(remote) {
        lines.note_tree(
            node,
            Outcome::LeftOut,
            "remote nodes are not supported; make the machine a [[voter]], or monitor it with a `check` resource",
            report,
        );
    }
    let own: Vec<Node<'_, '_>> = children(nodes, "node").filter(|node| !remote(node)).collect();
    let uname = |node: Node<'_, '_>| node.attribute("uname").unwrap_or(attribute(node, "id")).to_owned();
    let given: Vec<&String> = options.nodes.iter().map(|machine| &machine.name).collect();
    // If the command line uses none of the old names, the nodes are renamed in order.
    let renamed = !given.is_empty() && !own.iter().any(|node| given.contains(&&uname(*node)));
    let mut members = Vec::new();
    for (position, node) in own.into_iter().enumerate() {
        let cib_name = uname(node);
        lines.note_tree(node, Outcome::Converted, "[[voter]]", report);
        for pair in node.descendants().filter(|pair| pair.has_tag_name("nvpair")) {
            let on = resources::is_true(attribute(pair, "value"));
            match attribute(pair, "name") {
                "standby" if on => lines.note(
                    pair,
                    Outcome::LeftOut,
                    &format!("run `baton standby {cib_name}` when the cluster is up"),
                    report,
                ),
                "maintenance" if on => {
                    let text = format!("run `baton maintenance on --node {cib_name}` when the cluster is up");
                    lines.note(pair, Outcome::LeftOut, &text, report);
                }
                "cpu" | "memory" | "hv_memory" | "standby" | "maintenance" => {}
                _ => lines.note(pair, Outcome::NotNeeded, "node attribute used by an agent or a rule", report),
            }
        }
        let name = match given.get(position) {
            Some(name) if renamed => (*name).clone(),
            None if renamed => {
                lines.note_tree(
                    node,
                    Outcome::LeftOut,
                    "the command line lists fewer nodes; add this one with `--node NAME=ADDRESS`",
                    report,
                );
                continue;
            }
            _ => names::sanitize(&cib_name),
        };
        members.push(Member { uname: cib_name, name, capacity: nvpairs(node, "utilization") });
    }
    members
}
