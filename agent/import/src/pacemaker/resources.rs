//! Parses the resources of a CIB.

use super::{
    document::{Element, Nvpairs},
    kinds::{self, Translated},
    properties::Properties,
    values::is_true,
};
use crate::report::Outcome;

/// Where a resource runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloneMode {
    Single,
    Everywhere,
    /// On all nodes, and promoted on one.
    Promoted,
}

/// A `primitive`, with everything that it inherits.
pub(super) struct Primitive<'c> {
    pub element: Element<'c>,
    /// The first part of a name such as `ocf:heartbeat:IPaddr2` or `systemd:nginx`.
    pub class: &'c str,
    pub provider: &'c str,
    pub agent: &'c str,
    pub parameters: Nvpairs<'c>,
    pub meta: Nvpairs<'c>,
    pub utilization: Nvpairs<'c>,
    pub operations: Vec<Element<'c>>,
    pub operation_defaults: Nvpairs<'c>,
    /// The timeout from the cluster properties, in milliseconds.
    pub default_timeout: Option<u64>,
    pub translated: Translated,
}

/// A top-level resource (a primitive, group or clone), which constraints place as a whole. A group
/// with a stopped member is split into two units: the members before it, and the rest.
pub(super) struct Unit<'c> {
    pub element: Element<'c>,
    pub name: &'c str,
    /// The IDs of the group and clone that contain the primitives.
    pub container_ids: Vec<&'c str>,
    pub clone_mode: CloneMode,
    pub is_group: bool,
    /// Whether `target-role` keeps the unit from running.
    pub is_stopped: bool,
    pub primitives: Vec<Primitive<'c>>,
}

impl Primitive<'_> {
    /// Returns the agent's name with its class and provider.
    pub fn full_name(&self) -> String {
        [self.class, self.provider, self.agent]
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join(":")
    }

    /// Returns whether `target-role` keeps the primitive from running, or from being promoted.
    fn is_stopped(&self) -> bool {
        let is_one_of = |role: &str| ["Stopped", "Unpromoted", "Slave"].iter().any(|r| r.eq_ignore_ascii_case(role));
        self.meta.get(&["target-role", "target_role"]).is_some_and(is_one_of)
    }
}

impl Unit<'_> {
    pub fn is_everywhere(&self) -> bool {
        self.clone_mode == CloneMode::Everywhere
    }

    pub fn is_fence_device(&self) -> bool {
        self.primitives.iter().all(|primitive| primitive.class == "stonith")
    }

    /// Returns whether any primitive becomes a VIP or a resource.
    pub fn is_translated(&self) -> bool {
        self.primitives.iter().any(|p| matches!(p.translated, Translated::Vip(_) | Translated::Resource(_)))
    }
}

/// The settings that a container or the cluster passes down to its primitives.
#[derive(Clone, Default)]
struct Inherited<'c> {
    meta: Nvpairs<'c>,
    parameters: Nvpairs<'c>,
    operation_defaults: Nvpairs<'c>,
    default_timeout: Option<u64>,
}

pub(super) fn read<'c>(configuration: Element<'c>, properties: &Properties<'c>) -> Vec<Unit<'c>> {
    let defaults = |tag| configuration.child(tag).map(|e| Nvpairs::of(e, "meta_attributes")).unwrap_or_default();
    let defaults = Inherited {
        meta: defaults("rsc_defaults"),
        parameters: Nvpairs::default(),
        operation_defaults: defaults("op_defaults"),
        default_timeout: properties.default_timeout,
    };
    let Some(resources) = configuration.child("resources") else { return Vec::new() };
    for bundle in resources.children(&["bundle"]) {
        let text = "`bundle` is not supported; use a [[group.resource]] with `kind = \"process\"`";
        bundle.note_tree(Outcome::LeftOut, text);
    }
    let (used, unused): (Vec<_>, Vec<_>) = resources
        .children(&["template"])
        .into_iter()
        .partition(|template| resources.peek_tree().any(|element| element.peek("template") == Some(template.id())));
    unused.iter().for_each(|template| template.note_tree(Outcome::NotNeeded, "no resource uses this template"));
    let nodes = configuration.peek_tree().filter(|element| element.tag() == "node").count();
    let top_level = resources.children(&["primitive", "group", "clone", "master"]);
    top_level.into_iter().flat_map(|element| units(element, &used, defaults.clone(), nodes)).collect()
}

fn units<'c>(
    element: Element<'c>,
    templates: &[Element<'c>],
    mut inherited: Inherited<'c>,
    nodes: usize,
) -> Vec<Unit<'c>> {
    let is_clone = ["clone", "master"].contains(&element.tag());
    let group = if is_clone { element.child("group") } else { Some(element).filter(|e| e.tag() == "group") };
    let containers: Vec<Element<'c>> = is_clone.then_some(element).into_iter().chain(group).collect();
    for container in &containers {
        inherited.meta = Nvpairs::of(*container, "meta_attributes").or(&inherited.meta);
        inherited.parameters = Nvpairs::of(*container, "instance_attributes").or(&inherited.parameters);
    }
    if group.is_some() {
        inherited.meta.take(|pair| ["ordered", "collocated"].contains(&pair.name) && is_true(pair.value));
    }
    let clone_mode = if is_clone { clone_mode(element, &inherited.meta, nodes) } else { CloneMode::Single };
    let elements = containers.last().map_or_else(|| vec![element], |parent| parent.children(&["primitive"]));
    let mut running: Vec<Primitive<'c>> =
        elements.into_iter().map(|element| primitive(element, templates, &inherited, clone_mode)).collect();
    let stopped: Vec<bool> = running.iter().map(Primitive::is_stopped).collect();
    let stopped = running.split_off(stopped.iter().position(|stopped| *stopped).unwrap_or(running.len()));
    let stopped_name = match stopped.first() {
        Some(first) if !running.is_empty() => first.element.id(),
        _ => element.id(),
    };
    let unit = |(name, is_stopped, primitives)| Unit {
        element,
        name,
        container_ids: containers.iter().map(|container| container.id()).collect(),
        clone_mode,
        is_group: group.is_some(),
        is_stopped,
        primitives,
    };
    let parts = [(element.id(), false, running), (stopped_name, true, stopped)];
    parts.into_iter().filter(|(.., primitives)| !primitives.is_empty()).map(unit).collect()
}

/// Reads the options of a clone, and reports those that differ from Baton's behavior.
fn clone_mode(clone: Element<'_>, meta: &Nvpairs<'_>, nodes: usize) -> CloneMode {
    let report_unless = |names: &[&str], matches: &dyn Fn(&str) -> bool, text: &str| {
        if let Some(pair) = meta.find(names).filter(|pair| !matches(pair.value)) {
            pair.element.note(Outcome::Changed, text);
        }
    };
    let (is_one, one_per_node) = (|value: &str| value == "1", "every node runs exactly one instance");
    report_unless(&["clone-max"], &|value| value.parse().is_ok_and(|max: usize| max >= nodes), one_per_node);
    report_unless(&["clone-node-max"], &is_one, one_per_node);
    report_unless(&["globally-unique"], &|value| !is_true(value), "all instances have the same identity");
    report_unless(&["promoted-max", "master-max"], &is_one, "exactly one instance is promoted");
    report_unless(&["promoted-node-max", "master-node-max"], &is_one, "exactly one instance is promoted");
    report_unless(&["ordered"], &|value| !is_true(value), "the instances start at the same time");
    for pair in meta.take(|pair| pair.name == "interleave") {
        pair.element.note(Outcome::NotNeeded, "each node starts its instances independently");
    }
    if clone.tag() == "master" || meta.get(&["promotable"]).is_some_and(is_true) {
        // Replicas are notified if their agent has a `notify` action.
        meta.take(|pair| pair.name == "notify");
        return CloneMode::Promoted;
    }
    report_unless(&["notify"], &|value| !is_true(value), "the instances are not notified of each other's actions");
    CloneMode::Everywhere
}

fn primitive<'c>(
    element: Element<'c>,
    templates: &[Element<'c>],
    inherited: &Inherited<'c>,
    clone_mode: CloneMode,
) -> Primitive<'c> {
    let template = element.get("template").and_then(|id| templates.iter().copied().find(|t| t.id() == id));
    // The primitive's own settings override its template.
    let sources = || [element].into_iter().chain(template);
    let attribute = |name| sources().filter_map(|source| source.get(name)).next().unwrap_or_default();
    let pairs = |tag| sources().fold(Nvpairs::default(), |pairs, source| pairs.or(&Nvpairs::of(source, tag)));
    let operations = sources().filter_map(|source| source.child("operations")?.resolve());
    let mut primitive = Primitive {
        element,
        class: attribute("class"),
        provider: attribute("provider"),
        agent: attribute("type"),
        parameters: pairs("instance_attributes").or(&inherited.parameters),
        meta: pairs("meta_attributes").or(&inherited.meta),
        utilization: pairs("utilization"),
        operations: operations.flat_map(|operations| operations.children(&["op"])).collect(),
        operation_defaults: inherited.operation_defaults.clone(),
        default_timeout: inherited.default_timeout,
        translated: Translated::Nothing,
    };
    primitive.translated = kinds::translate(&primitive, clone_mode);
    primitive
}
