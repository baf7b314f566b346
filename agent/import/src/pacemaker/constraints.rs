//! Parses the constraints of a CIB.

use roxmltree::Node;

use super::{
    super::report::{Outcome, Report, SourceLine},
    document::{Lines, attribute, children},
    resources::is_true,
};

/// Pacemaker's INFINITY, which is also Baton's highest score.
pub(super) const INFINITY: i64 = 1_000_000;

/// A constraint on resources, which are identified by ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    /// A score on a node.
    Location { origin: SourceLine, resource: String, node: String, score: i64 },
    /// `resource` runs on the same node as `with`, or on another node if the score is negative.
    Colocation { origin: SourceLine, resource: String, with: String, score: i64, promoted: bool },
    /// The resource runs where a ping agent reaches its hosts.
    Connectivity { origin: SourceLine, resource: String },
    /// `then` starts after `first`. An optional order applies only when both are starting.
    Order { origin: SourceLine, first: String, then: String, optional: bool },
}

/// Parses a score, which is a number or an infinity.
pub(super) fn score(text: &str) -> Option<i64> {
    match text.trim().trim_start_matches('+') {
        "INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => number.parse::<i64>().ok().map(|n| n.clamp(-INFINITY, INFINITY)),
    }
}

/// Parses all constraints and reports the unsupported ones.
pub(super) fn read(node: Node<'_, '_>, lines: &Lines, report: &mut Report) -> Vec<Constraint> {
    let mut constraints = Vec::new();
    for node in node.children().filter(Node::is_element) {
        let origin = lines.span(node).0;
        lines.note_tree(node, Outcome::Converted, "", report);
        let id = attribute(node, "id");
        match node.tag_name().name() {
            _ if id.starts_with("cli-") => {
                let text = "leftover from a move or ban command; use `baton move` or `baton ban` if you still need it";
                lines.note_tree(node, Outcome::LeftOut, text, report);
            }
            "rsc_location" => location(node, origin, lines, &mut constraints, report),
            "rsc_colocation" => colocation(node, origin, lines, &mut constraints, report),
            "rsc_order" => order(node, origin, lines, &mut constraints, report),
            other => {
                lines.note_tree(node, Outcome::LeftOut, &format!("`{other}` is not supported"), report);
            }
        }
    }
    constraints
}

/// A `resource_set`.
struct ResourceSet {
    names: Vec<String>,
    /// Whether each member is constrained to the previous one.
    sequential: bool,
}

fn sets(node: Node<'_, '_>) -> Vec<ResourceSet> {
    let set = |set: Node<'_, '_>| ResourceSet {
        names: children(set, "resource_ref").map(|r| attribute(r, "id").to_owned()).collect(),
        sequential: set.attribute("sequential").is_none_or(is_true),
    };
    children(node, "resource_set").map(set).collect()
}

/// Expands sets into pairs: neighbors within a sequential set, and each set with the next.
fn pairs(sets: &[ResourceSet]) -> Vec<(&str, &str)> {
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    for set in sets.iter().filter(|set| set.sequential) {
        pairs.extend(set.names.windows(2).map(|two| (two[0].as_str(), two[1].as_str())));
    }
    for two in sets.windows(2) {
        let last = if two[0].sequential { two[0].names.len().saturating_sub(1) } else { 0 };
        let first = if two[1].sequential { 1 } else { two[1].names.len() };
        for one in &two[0].names[last..] {
            pairs.extend(two[1].names.iter().take(first).map(|other| (one.as_str(), other.as_str())));
        }
    }
    pairs
}

fn location(node: Node<'_, '_>, origin: SourceLine, lines: &Lines, to: &mut Vec<Constraint>, report: &mut Report) {
    let mut resources: Vec<String> = sets(node).into_iter().flat_map(|set| set.names).collect();
    resources.extend(node.attribute("rsc").map(str::to_owned));
    let mut found = Vec::new();
    if let (Some(name), Some(score)) = (node.attribute("node"), score(attribute(node, "score"))) {
        found.push((name.to_owned(), score));
    }
    for rule in children(node, "rule") {
        let expressions: Vec<Node<'_, '_>> = rule.children().filter(Node::is_element).collect();
        let names_node =
            |e: &Node<'_, '_>| attribute(*e, "attribute") == "#uname" && attribute(*e, "operation") == "eq";
        match (expressions.as_slice(), score(attribute(rule, "score"))) {
            ([only], Some(score)) if names_node(only) => found.push((attribute(*only, "value").to_owned(), score)),
            (all, _) if all.iter().any(|e| attribute(*e, "attribute").contains("ping")) => {
                let reach = |resource: &String| Constraint::Connectivity { origin, resource: resource.clone() };
                to.extend(resources.iter().map(reach));
            }
            _ => {
                let text = "rules based on node attributes are not supported; use a [[group.track]] that checks the \
                     condition directly, for example with `ping`";
                lines.note_tree(rule, Outcome::LeftOut, text, report);
            }
        }
    }
    for resource in resources {
        to.extend(found.iter().map(|(node, score)| Constraint::Location {
            origin,
            resource: resource.clone(),
            node: node.clone(),
            score: *score,
        }));
    }
}

fn colocation(node: Node<'_, '_>, origin: SourceLine, lines: &Lines, to: &mut Vec<Constraint>, report: &mut Report) {
    let Some(score) = score(node.attribute("score").unwrap_or("INFINITY")) else {
        lines.note_tree(node, Outcome::LeftOut, "the score is not a number", report);
        return;
    };
    let promoted = ["Master", "Promoted"].contains(&attribute(node, "with-rsc-role"));
    let mut pair = |resource: &str, with: &str, promoted| {
        to.push(Constraint::Colocation {
            origin,
            resource: resource.to_owned(),
            with: with.to_owned(),
            score,
            promoted,
        });
    };
    if let (Some(resource), Some(with)) = (node.attribute("rsc"), node.attribute("with-rsc")) {
        pair(resource, with, promoted);
    }
    pairs(&sets(node)).into_iter().for_each(|(one, other)| pair(one, other, false));
}

fn order(node: Node<'_, '_>, origin: SourceLine, lines: &Lines, to: &mut Vec<Constraint>, report: &mut Report) {
    let kind = node.attribute("kind").unwrap_or("Mandatory");
    let optional = kind != "Mandatory" || node.attribute("score").and_then(score) == Some(0);
    if kind == "Serialize" {
        let text = "serialized ordering is not supported; the closest setting is `max_concurrent_starts`, which \
            applies to all groups on a node";
        lines.note_tree(node, Outcome::LeftOut, text, report);
        return;
    }
    let mut pair = |first: &str, then: &str| {
        to.push(Constraint::Order { origin, first: first.to_owned(), then: then.to_owned(), optional });
    };
    if let (Some(first), Some(then)) = (node.attribute("first"), node.attribute("then")) {
        // The resource that stops first starts last.
        match (attribute(node, "first-action"), attribute(node, "then-action")) {
            ("stop" | "demote", "" | "stop" | "demote") => pair(then, first),
            _ => pair(first, then),
        }
    }
    pairs(&sets(node)).into_iter().for_each(|(first, then)| pair(first, then));
}
