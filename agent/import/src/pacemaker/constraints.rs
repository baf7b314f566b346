//! The constraints of a CIB.

use roxmltree::Node;

use super::{
    super::ledger::{Fate, Ledger, Place},
    document::{Lines, attribute, children},
    resources::is_true,
};

/// Pacemaker's infinity, and the largest score of Baton's.
pub(super) const INFINITY: i64 = 1_000_000;

/// What binds resources, by their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    /// A score on a node.
    Location { place: Place, resource: String, node: String, score: i64 },
    /// The first is where the second is, or never.
    Colocation { place: Place, resource: String, with: String, score: i64, promoted: bool },
    /// It is where an agent that pings reaches its hosts.
    Reach { place: Place, resource: String },
    /// The second is started once the first runs; if that is optional, only where both are being started.
    Order { place: Place, first: String, then: String, optional: bool },
}

/// A score: a number, or an infinity.
pub(super) fn score(text: &str) -> Option<i64> {
    match text.trim().trim_start_matches('+') {
        "INFINITY" => Some(INFINITY),
        "-INFINITY" => Some(-INFINITY),
        number => number.parse::<i64>().ok().map(|n| n.clamp(-INFINITY, INFINITY)),
    }
}

/// Reads all constraints; those without a counterpart are noted.
pub(super) fn read(node: Node<'_, '_>, lines: &Lines, ledger: &mut Ledger) -> Vec<Constraint> {
    let mut constraints = Vec::new();
    for node in node.children().filter(Node::is_element) {
        let place = lines.span(node).0;
        lines.all(node, Fate::Taken, "", ledger);
        let id = attribute(node, "id");
        match node.tag_name().name() {
            _ if id.starts_with("cli-") => {
                let text = "leftover from a move or ban command; use `baton move` or `baton ban` if you still need it";
                lines.all(node, Fate::Left, text, ledger);
            }
            "rsc_location" => location(node, place, lines, &mut constraints, ledger),
            "rsc_colocation" => colocation(node, place, lines, &mut constraints, ledger),
            "rsc_order" => order(node, place, lines, &mut constraints, ledger),
            other => {
                lines.all(node, Fate::Left, &format!("`{other}` is not supported"), ledger);
            }
        }
    }
    constraints
}

/// A `resource_set`.
struct Set {
    names: Vec<String>,
    /// Whether each of them is bound to the one before.
    sequential: bool,
}

/// The sets of a constraint.
fn sets(node: Node<'_, '_>) -> Vec<Set> {
    let set = |set: Node<'_, '_>| Set {
        names: children(set, "resource_ref").map(|r| attribute(r, "id").to_owned()).collect(),
        sequential: set.attribute("sequential").is_none_or(is_true),
    };
    children(node, "resource_set").map(set).collect()
}

/// Whom sets bind: those within one in their order, and each set to the next.
fn pairs(sets: &[Set]) -> Vec<(&str, &str)> {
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

fn location(node: Node<'_, '_>, place: Place, lines: &Lines, to: &mut Vec<Constraint>, ledger: &mut Ledger) {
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
                let reach = |resource: &String| Constraint::Reach { place, resource: resource.clone() };
                to.extend(resources.iter().map(reach));
            }
            _ => {
                let text = "rules based on node attributes are not supported; use a [[group.track]] that checks the \
                     condition directly, for example with `ping`";
                lines.all(rule, Fate::Left, text, ledger);
            }
        }
    }
    for resource in resources {
        to.extend(found.iter().map(|(node, score)| Constraint::Location {
            place,
            resource: resource.clone(),
            node: node.clone(),
            score: *score,
        }));
    }
}

fn colocation(node: Node<'_, '_>, place: Place, lines: &Lines, to: &mut Vec<Constraint>, ledger: &mut Ledger) {
    let Some(score) = score(node.attribute("score").unwrap_or("INFINITY")) else {
        lines.all(node, Fate::Left, "the score is not a number", ledger);
        return;
    };
    let promoted = ["Master", "Promoted"].contains(&attribute(node, "with-rsc-role"));
    let mut pair = |resource: &str, with: &str, promoted| {
        to.push(Constraint::Colocation {
            place,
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

fn order(node: Node<'_, '_>, place: Place, lines: &Lines, to: &mut Vec<Constraint>, ledger: &mut Ledger) {
    let kind = node.attribute("kind").unwrap_or("Mandatory");
    let optional = kind != "Mandatory" || node.attribute("score").and_then(score) == Some(0);
    if kind == "Serialize" {
        let text = "serialized ordering is not supported; the closest setting is `max_concurrent_starts`, which \
            applies to all groups on a node";
        lines.all(node, Fate::Left, text, ledger);
        return;
    }
    let mut pair = |first: &str, then: &str| {
        to.push(Constraint::Order { place, first: first.to_owned(), then: then.to_owned(), optional });
    };
    if let (Some(first), Some(then)) = (node.attribute("first"), node.attribute("then")) {
        // What stops first was started last.
        match (attribute(node, "first-action"), attribute(node, "then-action")) {
            ("stop" | "demote", "" | "stop" | "demote") => pair(then, first),
            _ => pair(first, then),
        }
    }
    pairs(&sets(node)).into_iter().for_each(|(first, then)| pair(first, then));
}
