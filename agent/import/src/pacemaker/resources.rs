//! The resources of a CIB, as they stand there.

use std::collections::BTreeMap;

use roxmltree::Node;

use super::{
    super::ledger::{Fate, Ledger, Place},
    document::{Lines, attribute, child, children, pairs},
};

/// Where a resource runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spread {
    /// On one node.
    One,
    /// On all nodes alike.
    Everywhere,
    /// On all nodes, and promoted on one.
    Promoted,
}

/// A `primitive`.
#[derive(Clone, Debug)]
pub(super) struct Primitive {
    pub id: String,
    pub place: Place,
    /// `ocf:heartbeat:IPaddr2`, `systemd:nginx`, `stonith:fence_ipmilan`.
    pub class: String,
    pub provider: String,
    pub agent: String,
    pub parameters: Vec<(String, String)>,
    pub meta: BTreeMap<String, String>,
    pub operations: Vec<Operation>,
    pub utilization: Vec<(String, String)>,
}

/// An `op`; times in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Operation {
    pub name: String,
    pub place: Place,
    pub interval: u64,
    pub timeout: Option<u64>,
    pub on_fail: String,
}

/// A resource that constraints name, with all that is in it.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    /// Its own name, those of a group in it, and those of its primitives.
    pub ids: Vec<String>,
    pub place: Place,
    pub end: Place,
    pub spread: Spread,
    /// Whether it is a `group`, or has one.
    pub is_group: bool,
    pub primitives: Vec<Primitive>,
}

impl Primitive {
    /// The agent's whole name.
    pub fn full_name(&self) -> String {
        let parts = [self.class.as_str(), self.provider.as_str(), self.agent.as_str()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(":")
    }

    /// The first of these parameters that is there.
    pub fn parameter(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.parameters.iter().find(|(known, _)| known == name)).map(|(_, v)| v.as_str())
    }
}

/// What holds where a resource does not say otherwise.
#[derive(Clone, Debug, Default)]
pub(super) struct Defaults {
    pub meta: Vec<(String, String)>,
    pub timeout: Option<u64>,
}

/// A time of Pacemaker's in milliseconds: a number is one of seconds.
pub(super) fn milliseconds(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..digits].parse().ok()?;
    let unit = match text[digits..].trim().to_ascii_lowercase().as_str() {
        "ms" | "msec" => 1,
        "" | "s" | "sec" => 1_000,
        "m" | "min" => 60_000,
        "h" | "hr" => 3_600_000,
        _ => return None,
    };
    number.checked_mul(unit)
}

/// Whether Pacemaker takes a word for true.
pub(super) fn is_true(text: &str) -> bool {
    ["true", "on", "yes", "y", "1"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Reads all resources.
pub(super) fn read(resources: Node<'_, '_>, defaults: &Defaults, lines: &Lines, ledger: &mut Ledger) -> Vec<Unit> {
    let templates: Vec<Node<'_, '_>> = children(resources, "template").collect();
    let mut units = Vec::new();
    for node in resources.children().filter(Node::is_element) {
        let inner = match node.tag_name().name() {
            "template" => {
                lines.all(node, Fate::Taken, "template, expanded where it is used", ledger);
                continue;
            }
            "primitive" | "group" | "clone" | "master" => node,
            other => {
                let text = format!("`{other}` is not supported; use a [[group.resource]] with `kind = \"process\"`");
                lines.all(node, Fate::Left, &text, ledger);
                continue;
            }
        };
        lines.all(node, Fate::Taken, "", ledger);
        for rule in node.descendants().filter(|inner| inner.has_tag_name("rule")) {
            lines.all(
                rule,
                Fate::Changed,
                "the rule is ignored, so its settings apply at all times and on all nodes",
                ledger,
            );
        }
        for set in node.descendants().filter(|inner| inner.has_attribute("id-ref") && !inner.has_tag_name("rule")) {
            let text = format!(
                "the reference to \"{}\" is not followed; copy the referenced settings here",
                attribute(set, "id-ref")
            );
            lines.note(set, Fate::Left, &text, ledger);
        }
        let meta: BTreeMap<String, String> = pairs(inner, "meta_attributes").into_iter().collect();
        let cloned = ["clone", "master"].contains(&inner.tag_name().name());
        let promotable = inner.has_tag_name("master") || meta.get("promotable").is_some_and(|p| is_true(p));
        let spread = match (cloned, promotable) {
            (false, _) => Spread::One,
            (true, false) => Spread::Everywhere,
            (true, true) => Spread::Promoted,
        };
        let nodes: Vec<Node<'_, '_>> = node.descendants().filter(|n| n.has_tag_name("primitive")).collect();
        let outer = node.descendants().filter(|n| ["group", "clone", "master"].contains(&n.tag_name().name()));
        let mut ids: Vec<String> = outer.map(|n| attribute(n, "id").to_owned()).collect();
        // What is said of the whole holds for each of its parts.
        let above: Vec<(String, String)> = node
            .descendants()
            .filter(|n| ["group", "clone", "master"].contains(&n.tag_name().name()))
            .flat_map(|n| pairs(n, "meta_attributes"))
            .collect();
        let primitives: Vec<Primitive> =
            nodes.iter().map(|node| primitive(*node, &templates, defaults, &above, lines)).collect();
        ids.extend(primitives.iter().map(|p| p.id.clone()));
        let is_group = node.descendants().any(|n| n.has_tag_name("group"));
        let (place, end) = lines.span(node);
        units.push(Unit { ids, place, end, spread, is_group, primitives });
    }
    units
}

fn primitive(
    node: Node<'_, '_>,
    templates: &[Node<'_, '_>],
    defaults: &Defaults,
    above: &[(String, String)],
    lines: &Lines,
) -> Primitive {
    let template =
        templates.iter().copied().find(|t| node.attribute("template").is_some_and(|id| attribute(*t, "id") == id));
    // What the primitive says itself goes before its template.
    let sources = || template.into_iter().chain([node]);
    let word = |name: &str| {
        let own = node.attribute(name).or_else(|| template.and_then(|t| t.attribute(name)));
        own.unwrap_or_default().to_owned()
    };
    let mut parameters: Vec<(String, String)> = Vec::new();
    for (name, value) in sources().flat_map(|source| pairs(source, "instance_attributes")) {
        match parameters.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = value,
            None => parameters.push((name, value)),
        }
    }
    let mut meta: BTreeMap<String, String> = defaults.meta.iter().cloned().collect();
    meta.extend(above.iter().cloned());
    meta.extend(sources().flat_map(|source| pairs(source, "meta_attributes")));
    let operations = sources()
        .filter_map(|source| child(source, "operations"))
        .flat_map(|all| children(all, "op").collect::<Vec<_>>());
    let operations = operations.map(|op| Operation {
        name: attribute(op, "name").to_owned(),
        place: lines.span(op).0,
        interval: milliseconds(attribute(op, "interval")).unwrap_or(0),
        timeout: milliseconds(attribute(op, "timeout")).or(defaults.timeout),
        on_fail: attribute(op, "on-fail").to_owned(),
    });
    Primitive {
        id: attribute(node, "id").to_owned(),
        place: lines.span(node).0,
        class: word("class"),
        provider: word("provider"),
        agent: word("type"),
        parameters,
        meta,
        operations: operations.collect(),
        utilization: pairs(node, "utilization"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_with_all_their_units() {
        for (text, ms) in
            [("20", 20_000), ("30s", 30_000), ("250ms", 250), ("3min", 180_000), ("1h", 3_600_000), ("0", 0)]
        {
            assert_eq!(milliseconds(text), Some(ms), "{text}");
        }
        for text in ["", "soon", "5 weeks", "-1", "99999999999999999999"] {
            assert_eq!(milliseconds(text), None, "{text}");
        }
    }
}
