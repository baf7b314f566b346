//! Parses the resources of a CIB.

use std::collections::BTreeMap;

use roxmltree::Node;

use super::{
    super::report::{Outcome, Report, SourceLine},
    document::{Lines, attribute, child, children, nvpairs},
};

/// Where a resource runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloneMode {
    /// On one node.
    Single,
    /// On all nodes.
    Everywhere,
    /// On all nodes, and promoted on one.
    Promoted,
}

/// A `primitive`.
#[derive(Clone, Debug)]
pub(super) struct Primitive {
    pub id: String,
    pub origin: SourceLine,
    /// The first part of a name such as `ocf:heartbeat:IPaddr2`, `systemd:nginx` or
    /// `stonith:fence_ipmilan`.
    pub class: String,
    pub provider: String,
    pub agent: String,
    pub parameters: Vec<(String, String)>,
    pub meta: BTreeMap<String, String>,
    pub operations: Vec<Operation>,
    pub utilization: Vec<(String, String)>,
}

/// An `op`. Durations are in milliseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Operation {
    pub name: String,
    pub origin: SourceLine,
    pub interval: u64,
    pub timeout: Option<u64>,
    pub on_fail: String,
}

/// A top-level resource (a primitive, group or clone) and its contents.
#[derive(Clone, Debug)]
pub(super) struct Unit {
    /// The IDs of the unit, of any group in it, and of its primitives.
    pub ids: Vec<String>,
    pub origin: SourceLine,
    pub end: SourceLine,
    pub clone_mode: CloneMode,
    /// Whether the unit is or contains a `group`.
    pub is_group: bool,
    pub primitives: Vec<Primitive>,
}

impl Primitive {
    /// Returns the agent's name with its class and provider.
    pub fn full_name(&self) -> String {
        let parts = [self.class.as_str(), self.provider.as_str(), self.agent.as_str()];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(":")
    }

    /// Returns the value of the first of these parameters that is set.
    pub fn parameter(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.parameters.iter().find(|(known, _)| known == name)).map(|(_, v)| v.as_str())
    }
}

/// The resource and operation defaults.
#[derive(Clone, Debug, Default)]
pub(super) struct Defaults {
    pub meta: Vec<(String, String)>,
    pub timeout: Option<u64>,
}

/// Parses a Pacemaker duration into milliseconds. A plain number means seconds.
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

/// Returns whether Pacemaker interprets `text` as true.
pub(super) fn is_true(text: &str) -> bool {
    ["true", "on", "yes", "y", "1"].iter().any(|word| text.eq_ignore_ascii_case(word))
}

pub(super) fn read(resources: Node<'_, '_>, defaults: &Defaults, lines: &Lines, report: &mut Report) -> Vec<Unit> {
    let templates: Vec<Node<'_, '_>> = children(resources, "template").collect();
    let mut units = Vec::new();
    for node in resources.children().filter(Node::is_element) {
        let inner = match node.tag_name().name() {
            "template" => {
                lines.note_tree(node, Outcome::Converted, "template, expanded where it is used", report);
                continue;
            }
            "primitive" | "group" | "clone" | "master" => node,
            other => {
                let text = format!("`{other}` is not supported; use a [[group.resource]] with `kind = \"process\"`");
                lines.note_tree(node, Outcome::LeftOut, &text, report);
                continue;
            }
        };
        lines.note_tree(node, Outcome::Converted, "", report);
        for rule in node.descendants().filter(|inner| inner.has_tag_name("rule")) {
            lines.note_tree(
                rule,
                Outcome::Changed,
                "the rule is ignored, so its settings apply at all times and on all nodes",
                report,
            );
        }
        for set in node.descendants().filter(|inner| inner.has_attribute("id-ref") && !inner.has_tag_name("rule")) {
            let text = format!(
                "the reference to \"{}\" is not followed; copy the referenced settings here",
                attribute(set, "id-ref")
            );
            lines.note(set, Outcome::LeftOut, &text, report);
        }
        let meta: BTreeMap<String, String> = nvpairs(inner, "meta_attributes").into_iter().collect();
        let cloned = ["clone", "master"].contains(&inner.tag_name().name());
        let promotable = inner.has_tag_name("master") || meta.get("promotable").is_some_and(|p| is_true(p));
        let clone_mode = match (cloned, promotable) {
            (false, _) => CloneMode::Single,
            (true, false) => CloneMode::Everywhere,
            (true, true) => CloneMode::Promoted,
        };
        let nodes: Vec<Node<'_, '_>> = node.descendants().filter(|n| n.has_tag_name("primitive")).collect();
        let outer = node.descendants().filter(|n| ["group", "clone", "master"].contains(&n.tag_name().name()));
        let mut ids: Vec<String> = outer.map(|n| attribute(n, "id").to_owned()).collect();
        // Primitives inherit the meta attributes of their group or clone.
        let inherited: Vec<(String, String)> = node
            .descendants()
            .filter(|n| ["group", "clone", "master"].contains(&n.tag_name().name()))
            .flat_map(|n| nvpairs(n, "meta_attributes"))
            .collect();
        let primitives: Vec<Primitive> =
            nodes.iter().map(|node| primitive(*node, &templates, defaults, &inherited, lines)).collect();
        ids.extend(primitives.iter().map(|p| p.id.clone()));
        let is_group = node.descendants().any(|n| n.has_tag_name("group"));
        let (origin, end) = lines.span(node);
        units.push(Unit { ids, origin, end, clone_mode, is_group, primitives });
    }
    units
}

fn primitive(
    node: Node<'_, '_>,
    templates: &[Node<'_, '_>],
    defaults: &Defaults,
    inherited: &[(String, String)],
    lines: &Lines,
) -> Primitive {
    let template =
        templates.iter().copied().find(|t| node.attribute("template").is_some_and(|id| attribute(*t, "id") == id));
    // The primitive's own settings override its template.
    let sources = || template.into_iter().chain([node]);
    let word = |name: &str| {
        let own = node.attribute(name).or_else(|| template.and_then(|t| t.attribute(name)));
        own.unwrap_or_default().to_owned()
    };
    let mut parameters: Vec<(String, String)> = Vec::new();
    for (name, value) in sources().flat_map(|source| nvpairs(source, "instance_attributes")) {
        match parameters.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = value,
            None => parameters.push((name, value)),
        }
    }
    let mut meta: BTreeMap<String, String> = defaults.meta.iter().cloned().collect();
    meta.extend(inherited.iter().cloned());
    meta.extend(sources().flat_map(|source| nvpairs(source, "meta_attributes")));
    let operations = sources()
        .filter_map(|source| child(source, "operations"))
        .flat_map(|all| children(all, "op").collect::<Vec<_>>());
    let operations = operations.map(|op| Operation {
        name: attribute(op, "name").to_owned(),
        origin: lines.span(op).0,
        interval: milliseconds(attribute(op, "interval")).unwrap_or(0),
        timeout: milliseconds(attribute(op, "timeout")).or(defaults.timeout),
        on_fail: attribute(op, "on-fail").to_owned(),
    });
    Primitive {
        id: attribute(node, "id").to_owned(),
        origin: lines.span(node).0,
        class: word("class"),
        provider: word("provider"),
        agent: word("type"),
        parameters,
        meta,
        operations: operations.collect(),
        utilization: nvpairs(node, "utilization"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_in_all_units() {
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
