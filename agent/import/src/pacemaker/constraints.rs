//! Parses the constraints of a CIB, and resolves them to units.

use std::collections::{BTreeSet, HashMap};

use super::{
    connectivity::{self, Monitor},
    document::Element,
    nodes::Member,
    resources::{CloneMode, Unit},
    rules,
    values::{self, INFINITY, add_scores, is_true},
};
use crate::{Check, report::Outcome};

/// The maximum number of resources in one constraint, which bounds the number of pairs.
const SET_MEMBERS_MAX: usize = 256;

/// The role of a promotable clone that a constraint refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Any,
    Promoted,
    Unpromoted,
}

/// `dependent` is placed relative to `primary`. Both are unit indexes.
pub(super) struct Colocation<'c> {
    pub element: Element<'c>,
    pub dependent: usize,
    pub primary: usize,
    pub primary_role: Role,
    pub score: i64,
}

/// `then` starts after `first`. An optional order applies only when both are starting.
pub(super) struct Order<'c> {
    pub element: Element<'c>,
    pub first: usize,
    pub then: usize,
    pub is_optional: bool,
    pub is_symmetrical: bool,
}

/// The combined location constraints of one unit.
#[derive(Clone)]
pub(super) struct Locations {
    /// The score on each node, or `None` if no constraint mentions it.
    scores: Vec<Option<i64>>,
    /// Whether the unit runs only on nodes that have a score.
    opt_in: bool,
    pub checks: Vec<Check>,
}

impl Locations {
    pub fn score(&self, node: usize) -> i64 {
        self.scores[node].unwrap_or(0)
    }

    /// Returns whether the unit may run on a node. Pacemaker avoids any node with a negative score.
    pub fn allows(&self, node: usize) -> bool {
        self.scores[node].map_or(!self.opt_in, |score| score >= 0)
    }

    fn add(&mut self, node: usize, score: i64) {
        self.scores[node] = Some(add_scores(self.score(node), score));
    }
}

pub(super) struct Constraints<'c> {
    /// Indexed by unit.
    pub locations: Vec<Locations>,
    pub colocations: Vec<Colocation<'c>>,
    pub orders: Vec<Order<'c>>,
}

/// What an ID in a constraint refers to.
#[derive(Clone, Copy)]
struct Target {
    /// The units with the first and the last primitive. They differ for a partly stopped group.
    head: usize,
    tail: usize,
    /// Whether the target includes the first and the last primitive of its unit.
    is_first: bool,
    is_last: bool,
}

/// A `resource_set`, or the one resource or tag that an attribute names.
struct ResourceSet<'c> {
    targets: Vec<Target>,
    is_sequential: bool,
    /// The role in a location or colocation constraint, or the action in an order.
    qualifier: Option<&'c str>,
}

struct Parser<'u, 'c> {
    units: &'u [Unit<'c>],
    members: &'u [Member<'c>],
    targets: HashMap<&'c str, Vec<Target>>,
    monitors: Vec<Monitor<'u, 'c>>,
    used_monitors: BTreeSet<usize>,
    constraints: Constraints<'c>,
}

/// Parses all constraints and reports the unsupported ones.
pub(super) fn read<'c>(
    configuration: Element<'c>,
    units: &[Unit<'c>],
    members: &[Member<'c>],
    opt_in: bool,
) -> Constraints<'c> {
    let locations = vec![Locations { scores: vec![None; members.len()], opt_in, checks: Vec::new() }; units.len()];
    let mut parser = Parser {
        units,
        members,
        targets: index(configuration, units),
        monitors: connectivity::monitors(units),
        used_monitors: BTreeSet::new(),
        constraints: Constraints { locations, colocations: Vec::new(), orders: Vec::new() },
    };
    let section = configuration.child("constraints");
    for element in section.map(|e| e.children(&["rsc_location", "rsc_colocation", "rsc_order"])).unwrap_or_default() {
        let result = match element.tag() {
            _ if element.id().starts_with("cli-") => {
                Err("leftover from a move or ban command; use `baton move` or `baton ban` if you still need it".into())
            }
            _ if element.id().starts_with("drbd-fence-by-handler") => {
                Err("temporary ban by DRBD's fence handler; check that the disks are in sync before the cutover".into())
            }
            "rsc_location" => parser.location(element),
            "rsc_colocation" => parser.colocation(element),
            _ => parser.order(element),
        };
        if let Err(reason) = result {
            element.note_tree(Outcome::LeftOut, reason);
        }
    }
    for (number, monitor) in parser.monitors.iter().enumerate() {
        monitor.report(parser.used_monitors.contains(&number));
    }
    parser.constraints
}

/// Maps the IDs of resources, templates and tags to their targets.
fn index<'c>(configuration: Element<'c>, units: &[Unit<'c>]) -> HashMap<&'c str, Vec<Target>> {
    let mut targets: HashMap<&str, Vec<Target>> = HashMap::new();
    for (number, unit) in units.iter().enumerate() {
        let whole = Target { head: number, tail: number, is_first: true, is_last: true };
        for id in &unit.container_ids {
            targets.entry(id).or_insert_with(|| vec![whole])[0].tail = number;
        }
        for (position, primitive) in unit.primitives.iter().enumerate() {
            let target = Target { is_first: position == 0, is_last: position + 1 == unit.primitives.len(), ..whole };
            for id in [primitive.element.id()].into_iter().chain(primitive.element.peek("template")) {
                targets.entry(id).or_default().push(target);
            }
        }
    }
    let mut tags = Vec::new();
    for tag in configuration.child("tags").map(|tags| tags.children(&["tag"])).unwrap_or_default() {
        tag.note_tree(Outcome::Converted, "tag, expanded where it is used");
        let tagged = tag.peek_children().filter_map(|reference| targets.get(reference.id())).flatten();
        tags.push((tag.id(), tagged.copied().take(SET_MEMBERS_MAX + 1).collect()));
    }
    targets.extend(tags);
    targets
}

fn parse_role(text: Option<&str>) -> Result<Role, String> {
    match text.unwrap_or("Started").to_ascii_lowercase().as_str() {
        "started" => Ok(Role::Any),
        "master" | "promoted" => Ok(Role::Promoted),
        "slave" | "unpromoted" => Ok(Role::Unpromoted),
        other => Err(format!("the role \"{other}\" is not supported")),
    }
}

impl<'c> Parser<'_, 'c> {
    fn resolve(&self, id: &str) -> Result<&[Target], String> {
        self.targets.get(id).map(Vec::as_slice).ok_or_else(|| format!("unknown resource \"{id}\""))
    }

    /// Returns the resources of a constraint as sets. `attributes` lists the attributes that name a
    /// resource, each with its qualifier.
    fn sets(
        &self,
        element: Element<'c>,
        attributes: &[(&str, Option<&'c str>)],
        qualifier: &str,
    ) -> Result<Vec<ResourceSet<'c>>, String> {
        let mut lists: Vec<(Vec<&str>, bool, Option<&'c str>)> = Vec::new();
        lists.extend(
            attributes.iter().filter_map(|(name, qualifier)| Some((vec![element.get(name)?], false, *qualifier))),
        );
        for set in element.children(&["resource_set"]).into_iter().filter_map(Element::resolve) {
            let ids = set.children(&["resource_ref"]).into_iter().map(Element::id).collect();
            lists.push((ids, set.get("sequential").is_none_or(is_true), set.get(qualifier)));
            if set.peek("require-all").is_some_and(is_true) {
                set.get("require-all");
            }
        }
        let (mut sets, mut count) = (Vec::new(), 0);
        for (ids, is_sequential, qualifier) in lists {
            let mut targets = Vec::new();
            for id in ids {
                let resolved = self.resolve(id)?;
                count += resolved.len();
                if count > SET_MEMBERS_MAX {
                    return Err(format!("the constraint has more than {SET_MEMBERS_MAX} resources"));
                }
                targets.extend(resolved);
            }
            sets.push(ResourceSet { targets, is_sequential, qualifier });
        }
        if sets.is_empty() { Err("the constraint does not name its resources".to_owned()) } else { Ok(sets) }
    }

    fn location(&mut self, element: Element<'c>) -> Result<(), String> {
        if element.peek("rsc-pattern").is_some() {
            return Err("`rsc-pattern` is not supported; set `prefer` or `nodes` in the matching groups".to_owned());
        }
        let sets = self.sets(element, &[("rsc", None)], "role")?;
        let role = element.get("role").or(sets[0].qualifier);
        let mut units: Vec<usize> = sets.iter().flat_map(|set| &set.targets).map(|target| target.head).collect();
        units.retain(|unit| !self.units[*unit].is_fence_device());
        if units.is_empty() {
            element.note_tree(Outcome::NotNeeded, "every member can use every fence device");
            return Ok(());
        }
        if element.get("resource-discovery") == Some("exclusive") {
            units.iter().for_each(|unit| self.constraints.locations[*unit].opt_in = true);
        }
        if let Some((uname, score)) = element.get("node").zip(element.get("score")) {
            let node = self.members.iter().position(|member| member.uname.eq_ignore_ascii_case(uname));
            let node = node.ok_or_else(|| format!("unknown node \"{uname}\""))?;
            let score = values::score(score).ok_or("the score is not a number")?;
            self.add_scores(element, &units, parse_role(role)?, &[(node, score)])?;
        }
        for site in element.children(&["rule"]) {
            let Some(rule) = site.resolve() else { continue };
            let role = parse_role(rule.get("role").or(role));
            if let Err(reason) = role.and_then(|role| self.rule(element, rule, &units, role)) {
                site.note_tree(Outcome::LeftOut, reason);
            }
        }
        Ok(())
    }

    fn add_scores(
        &mut self,
        element: Element<'c>,
        units: &[usize],
        role: Role,
        scores: &[(usize, i64)],
    ) -> Result<(), String> {
        if role == Role::Unpromoted {
            return Err("replicas run on all nodes of their group, and cannot be placed separately".to_owned());
        }
        for unit in units {
            let locations = &mut self.constraints.locations[*unit];
            scores.iter().for_each(|(node, score)| locations.add(*node, *score));
            let excludes_node = scores.iter().any(|(_, score)| *score < 0);
            if excludes_node && role == Role::Promoted && self.units[*unit].clone_mode == CloneMode::Promoted {
                element.note(Outcome::Changed, "a node that must not be promoted no longer runs a replica either");
            }
        }
        Ok(())
    }

    /// Evaluates a rule for every node, or translates it into checks if it depends on connectivity.
    fn rule(&mut self, element: Element<'c>, rule: Element<'c>, units: &[usize], role: Role) -> Result<(), String> {
        let lookup = |member: &Member<'_>, name: &str| match name {
            "#uname" => Some(member.uname.clone()),
            "#id" => Some(member.id.clone()),
            "#kind" => Some("cluster".to_owned()),
            _ => member.attributes.get(&[name]).map(str::to_owned),
        };
        let attributes = rules::attributes(rule);
        let monitor = self.monitors.iter().position(|monitor| attributes.contains(monitor.attribute.as_str()));
        for name in attributes.into_iter().filter(|name| monitor.is_none_or(|m| self.monitors[m].attribute != *name)) {
            if self.members.iter().all(|member| lookup(member, name).is_none()) {
                return Err(format!(
                    "the node attribute `{name}` is set at run time; use a [[group.track]] or a `check` resource that \
                     tests the condition directly"
                ));
            }
            if !name.starts_with('#') {
                rule.note(Outcome::Changed, format!("the rule was evaluated once, for the current values of `{name}`"));
            }
        }
        let Some(number) = monitor else {
            let mut scores = Vec::new();
            for (node, member) in self.members.iter().enumerate() {
                scores.extend(rules::score(rule, &|name| lookup(member, name))?.map(|score| (node, score)));
            }
            return self.add_scores(element, units, role, &scores);
        };
        let monitor = &self.monitors[number];
        let checks = monitor.checks(|value| {
            let mut scores = BTreeSet::new();
            for member in self.members {
                let lookup =
                    |name: &str| if name == monitor.attribute { Some(value.clone()) } else { lookup(member, name) };
                scores.insert(rules::score(rule, &lookup)?.unwrap_or(0));
            }
            let score = if scores.len() == 1 { scores.pop_first() } else { None };
            let score = score.ok_or("a connectivity rule that differs between nodes is not supported")?;
            if (1 - INFINITY..0).contains(&score) {
                rule.note(Outcome::Changed, "the group keeps running even if its score is negative on all nodes");
            }
            Ok(score)
        })?;
        self.used_monitors.insert(number);
        units.iter().for_each(|unit| self.constraints.locations[*unit].checks.extend(checks.iter().cloned()));
        Ok(())
    }

    fn colocation(&mut self, element: Element<'c>) -> Result<(), String> {
        if element.get("node-attribute").is_some_and(|name| name != "#uname") {
            return Err("colocation by a node attribute is not supported".to_owned());
        }
        let score = values::score(element.get("score").unwrap_or("0")).ok_or("the score is not a number")?;
        let attributes = [("rsc", element.get("rsc-role")), ("with-rsc", element.get("with-rsc-role"))];
        let sets = self.sets(element, &attributes, "role")?;
        let roles = sets.iter().map(|set| parse_role(set.qualifier)).collect::<Result<Vec<_>, _>>()?;
        if score == 0 {
            element.note_tree(Outcome::NotNeeded, "a score of 0 has no effect");
            return Ok(());
        }
        // Each entry has the dependent and the primary, with the indexes of their sets.
        let mut pairs: Vec<((Target, usize), (Target, usize))> = Vec::new();
        for (number, set) in sets.iter().enumerate().filter(|(_, set)| set.is_sequential) {
            for (position, dependent) in set.targets.iter().enumerate() {
                // A member joins the previous one, or avoids all the previous ones.
                let from = if score > 0 { position.saturating_sub(1) } else { 0 };
                pairs.extend(
                    set.targets[from..position].iter().map(|primary| ((*dependent, number), (*primary, number))),
                );
            }
        }
        // Between sets, the earlier one depends on the later one.
        for (number, two) in sets.windows(2).enumerate() {
            let (dependents, primaries) = if score > 0 {
                (two[0].leading(), two[1].trailing())
            } else {
                (&two[0].targets[..], &two[1].targets[..])
            };
            for dependent in dependents {
                pairs.extend(primaries.iter().map(|primary| ((*dependent, number), (*primary, number + 1))));
            }
        }
        for ((dependent, dependent_set), (primary, primary_set)) in pairs {
            let is_promotable = |unit: usize| self.units[unit].clone_mode == CloneMode::Promoted;
            if is_promotable(dependent.head) && roles[dependent_set] != Role::Promoted {
                element.note(
                    Outcome::LeftOut,
                    "replicas run on all nodes of their group, and cannot be placed separately",
                );
                continue;
            }
            let primary_role = if is_promotable(primary.tail) { roles[primary_set] } else { Role::Any };
            let (dependent, primary) = (dependent.head, primary.tail);
            self.constraints.colocations.push(Colocation { element, dependent, primary, primary_role, score });
        }
        Ok(())
    }

    fn order(&mut self, element: Element<'c>) -> Result<(), String> {
        let kind = element.get("kind");
        if kind == Some("Serialize") {
            return Err("serialized ordering is not supported; the closest setting is `max_concurrent_starts`, which \
                        applies to all groups on a node"
                .to_owned());
        }
        let has_score_zero = element.get("score").and_then(values::score) == Some(0);
        let is_optional = kind.map_or(has_score_zero, |kind| kind != "Mandatory");
        let is_symmetrical = element.get("symmetrical").is_none_or(is_true);
        let first_action = element.get("first-action");
        let attributes = [("first", first_action), ("then", element.get("then-action").or(first_action))];
        let sets = self.sets(element, &attributes, "action")?;
        let stops = |set: &ResourceSet<'_>| matches!(set.qualifier, Some("stop" | "demote"));
        let is_stop_order = sets.iter().any(stops);
        if is_stop_order && !(is_symmetrical && sets.iter().all(stops)) {
            return Err("resources always stop in the reverse of their start order".to_owned());
        }
        let mut pairs: Vec<(Target, Target)> = Vec::new();
        for set in sets.iter().filter(|set| set.is_sequential) {
            pairs.extend(set.targets.windows(2).map(|two| (two[0], two[1])));
        }
        for two in sets.windows(2) {
            for first in two[0].trailing() {
                pairs.extend(two[1].leading().iter().map(|then| (*first, *then)));
            }
        }
        for (a, b) in pairs {
            // The resource that stops first starts last.
            let (first, then) = if is_stop_order { (b, a) } else { (a, b) };
            if first.tail != then.head && !(first.is_last && then.is_first) {
                element.note(Outcome::Changed, "the order applies to the whole group, not only to this member");
            }
            let (first, then) = (first.tail, then.head);
            self.constraints.orders.push(Order { element, first, then, is_optional, is_symmetrical });
        }
        Ok(())
    }
}

impl ResourceSet<'_> {
    /// Returns the first member of a sequential set, or all members of any other.
    fn leading(&self) -> &[Target] {
        if self.is_sequential { &self.targets[..self.targets.len().min(1)] } else { &self.targets }
    }

    /// Returns the last member of a sequential set, or all members of any other.
    fn trailing(&self) -> &[Target] {
        if self.is_sequential { &self.targets[self.targets.len().saturating_sub(1)..] } else { &self.targets }
    }
}
