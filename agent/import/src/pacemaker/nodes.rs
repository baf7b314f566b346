//! Parses the nodes of a CIB.

use super::{
    document::{Element, Nvpairs},
    values::is_true,
};
use crate::{ImportOptions, TODO, names, report::Outcome};

/// A failover needs at least two nodes.
const NODES_MIN: usize = 2;
pub(super) const NO_REMOTE_NODES: &str =
    "remote nodes are not supported; make the machine a [[voter]], or monitor it with a `check` resource";

/// A node of the CIB.
#[derive(Default)]
pub(super) struct Member<'c> {
    pub id: String,
    /// The name in the CIB.
    pub uname: String,
    /// The name in the generated configuration.
    pub name: String,
    pub attributes: Nvpairs<'c>,
    pub utilization: Nvpairs<'c>,
}

/// Returns the nodes, renamed if the command line gives them other names. Some CIBs are saved
/// without nodes, so those from the command line are added, and the list is padded to two.
pub(super) fn read<'c>(configuration: Element<'c>, options: &ImportOptions) -> Vec<Member<'c>> {
    let mut members = configuration.child("nodes").map(|nodes| parse(nodes, options)).unwrap_or_default();
    let given = options.nodes.iter().map(|machine| machine.name.clone());
    let placeholders = (1..=NODES_MIN).map(|number| format!("{TODO}-{number}"));
    for (position, name) in given.chain(placeholders).enumerate() {
        let needed = position < options.nodes.len() || members.len() < NODES_MIN;
        if needed && !members.iter().any(|member| member.name == name) {
            members.push(Member { uname: name.clone(), name, ..Member::default() });
        }
    }
    members
}

fn parse<'c>(nodes: Element<'c>, options: &ImportOptions) -> Vec<Member<'c>> {
    let is_member = |node: &Element<'c>| node.get("type").is_none_or(|kind| ["member", "normal"].contains(&kind));
    let (nodes, others): (Vec<_>, Vec<_>) = nodes.children(&["node"]).into_iter().partition(is_member);
    others.iter().for_each(|node| node.note_tree(Outcome::LeftOut, NO_REMOTE_NODES));
    let uname = |node: Element<'c>| node.get("uname").unwrap_or(node.id());
    let given: Vec<&str> = options.nodes.iter().map(|machine| machine.name.as_str()).collect();
    // If the command line uses none of the old names, the nodes are renamed in order.
    let renamed = !given.is_empty() && !nodes.iter().any(|node| given.contains(&uname(*node)));
    let mut members = Vec::new();
    for (position, node) in nodes.into_iter().enumerate() {
        let name = match given.get(position) {
            Some(name) if renamed => (*name).to_owned(),
            None if renamed => {
                let text = "the command line lists fewer nodes; add this one with `--node NAME=ADDRESS`";
                node.note_tree(Outcome::LeftOut, text);
                continue;
            }
            _ => names::sanitize(uname(node)),
        };
        node.note(Outcome::Converted, "[[voter]]");
        let attributes = Nvpairs::of(node, "instance_attributes");
        for (attribute, command) in [("standby", "standby"), ("maintenance", "maintenance on --node")] {
            if let Some(pair) = attributes.find(&[attribute]).filter(|pair| is_true(pair.value)) {
                let text = format!("the node can now run groups; run `baton {command} {name}` when the cluster is up");
                pair.element.note(Outcome::LeftOut, text);
            }
        }
        let (id, uname) = (node.id().to_owned(), uname(node).to_owned());
        members.push(Member { id, uname, name, attributes, utilization: Nvpairs::of(node, "utilization") });
    }
    members
}

/// Reports the node attributes that no location rule has read.
pub(super) fn report_unused_attributes(members: &[Member<'_>]) {
    for pair in members.iter().flat_map(|member| member.attributes.take(|pair| !pair.element.is_used())) {
        let text = format!(
            "the node attribute `{}` is not copied; if a resource agent reads it, set it with `crm_attribute` from \
             RUN_DIR/ocf-tools",
            pair.name
        );
        pair.element.note(Outcome::LeftOut, text);
    }
}
