//! Validates placement constraints: `after`, `with`, `apart`, their `prefer_` forms and `needs` in
//! `[[group]]`, and `capacity` in `[[voter]]`.

use std::{collections::BTreeMap, ops::Range};

use serde::Serialize;
use toml::de::DeValue;

use crate::{
    model::{Group, Voter},
    parse::{
        diagnostic::Diagnostics,
        raw::{RawGroup, read_scores},
        reader::{Located, Table, Value},
    },
};
use baton_types::{
    ids::{GroupId, Role, VoterId},
    placement::{Amount, Constraints, NodeCapacity, size},
};

/// The largest overcommit factor (100), in thousandths.
const OVERCOMMIT_MAX: u64 = 100_000;

/// A node's CPUs and memory, and their overcommit factors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Capacity {
    /// The number of CPUs in thousandths, or `None` for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<u64>,
    /// The memory in bytes, or `None` for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
    /// The overcommit factor for CPUs, in thousandths.
    pub cpu_overcommit: u64,
    /// The overcommit factor for memory, in thousandths.
    pub memory_overcommit: u64,
}

impl Capacity {
    /// Returns the total that can be allocated to groups, including overcommitment.
    pub fn allocatable(&self) -> NodeCapacity {
        let times = |of: u64, overcommit: u64| {
            let all = u128::from(of) * u128::from(overcommit) / 1_000;
            u64::try_from(all).unwrap_or(u64::MAX)
        };
        NodeCapacity {
            cpu: self.cpu.map(|c| times(c, self.cpu_overcommit)),
            memory: self.memory.map(|m| times(m, self.memory_overcommit)),
        }
    }
}

/// The `capacity` key of a `[[voter]]`.
#[derive(Debug)]
pub(crate) struct RawCapacity {
    span: Range<usize>,
    value: Capacity,
}

impl RawCapacity {
    pub fn read(voter: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Option<Self> {
        let span = voter.any("capacity")?.span;
        let mut t = voter.inline_table(m, "capacity", "{ cpu = 8, memory = \"32GiB\" }")?;
        let (cpu, memory) = read_amounts(&mut t, m);
        let mut overcommit = |key: &'static str| {
            let value = t.any(key).and_then(|v| read_thousandths(&v, key, m));
            let low = value.as_ref().filter(|v| !(1_000..=OVERCOMMIT_MAX).contains(&v.value));
            if let Some(v) = low {
                let message = format!("`{key}` is out of range: {}", size::show_thousandths(v.value));
                m.error(&v.span, message, "use an overcommit factor from 1.0 (no overcommitment) to 100.0");
            }
            value.map_or(1_000, |v| v.value)
        };
        let value = Capacity {
            cpu: cpu.map(|c| c.value),
            memory: memory.map(|c| c.value),
            cpu_overcommit: overcommit("cpu_overcommit"),
            memory_overcommit: overcommit("memory_overcommit"),
        };
        t.finish(m);
        Some(Self { span, value })
    }

    /// Returns the capacity, and reports an error if the member is an arbiter.
    pub fn check(&self, role: Option<Role>, m: &mut Diagnostics<'_>) -> Capacity {
        if role == Some(Role::Arbiter) {
            m.error(&self.span, "an arbiter cannot have `capacity`, because it runs no groups", "remove it");
        }
        self.value
    }
}

/// The constraint keys of a `[[group]]`.
#[derive(Debug)]
pub(crate) struct RawConstraints {
    after: Vec<Located<String>>,
    with: Vec<Located<String>>,
    apart: Vec<Located<String>>,
    prefer_with: Vec<(Located<String>, Located<i64>)>,
    prefer_after: Vec<Located<String>>,
    cpu: Option<Located<u64>>,
    memory: Option<Located<u64>>,
}

impl RawConstraints {
    pub fn read(group: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> Self {
        let mut names = |key| group.strings(m, key, "[\"db\"]").map(|n| n.value).unwrap_or_default();
        let (after, with, apart) = (names("after"), names("with"), names("apart"));
        let prefer_after = names("prefer_after");
        let prefer_with = read_scores(group, m, "prefer_with", "db");
        let (mut cpu, mut memory) = (None, None);
        if group.any("needs").is_some()
            && let Some(mut t) = group.inline_table(m, "needs", "{ cpu = 2, memory = \"4GiB\" }")
        {
            (cpu, memory) = read_amounts(&mut t, m);
            t.finish(m);
        }
        Self { after, with, apart, prefer_with, prefer_after, cpu, memory }
    }

    /// Returns the constraints with their names sorted, so that the order in the file has no
    /// effect.
    pub fn to_constraints(&self) -> Constraints {
        let names = |given: &[Located<String>]| {
            let mut names: Vec<GroupId> = given.iter().map(|n| GroupId::new(&n.value)).collect();
            names.sort();
            names.dedup();
            names
        };
        let value = |given: &Option<Located<u64>>| given.as_ref().map_or(0, |v| v.value);
        let needs = Amount { cpu: value(&self.cpu), memory: value(&self.memory) };
        Constraints {
            after: names(&self.after),
            with: names(&self.with),
            apart: names(&self.apart),
            needs,
            prefer_with: self
                .prefer_with
                .iter()
                .map(|(name, score)| (GroupId::new(&name.value), score.value))
                .collect(),
            prefer_after: names(&self.prefer_after),
        }
    }
}

fn read_amounts(t: &mut Table<'_, '_>, m: &mut Diagnostics<'_>) -> (Option<Located<u64>>, Option<Located<u64>>) {
    let cpu = t.any("cpu").and_then(|v| read_thousandths(&v, "cpu", m));
    let memory = t.string(m, "memory").and_then(|given| {
        let bytes = size::parse(&given.value);
        if bytes.is_none() {
            let message = format!("invalid size \"{}\" for `memory`", given.value);
            m.error(&given.span, message, "use a number and a unit (KiB, MiB, GiB or TiB), such as \"4GiB\"");
        }
        bytes.map(|b| given.with(b))
    });
    (cpu, memory)
}

/// Reads a number with up to three decimals, and returns it in thousandths.
fn read_thousandths(v: &Value<'_, '_>, key: &str, m: &mut Diagnostics<'_>) -> Option<Located<u64>> {
    let number = match v.value {
        DeValue::Integer(n) => size::thousandths(n.as_str()),
        DeValue::Float(f) => size::thousandths(f.as_str()),
        _ => None,
    };
    if number.is_none() {
        let help = format!("use an unquoted number with at most three decimals, such as `{key} = 2` or `{key} = 0.5`");
        m.error(&v.span, format!("`{key}` must be a non-negative number"), help);
    }
    number.map(|n| v.with(n))
}

/// Checks the constraints of all groups against each other and against the nodes' capacity.
pub(crate) fn check(
    raw: &[RawGroup],
    groups: &BTreeMap<GroupId, Group>,
    voters: &BTreeMap<VoterId, Voter>,
    m: &mut Diagnostics<'_>,
) {
    if raw.len() > crate::group::GROUPS_MAX {
        // The error is already reported, and comparing this many groups would take too long.
        return;
    }
    // Invalid names are left out of the graph, so that they cause no follow-up errors.
    let mut graph = ConstraintGraph::default();
    for r in raw {
        let Some(name) = &r.name else { continue };
        for (other, _) in &r.constraints.prefer_with {
            check_reference(name, "prefer_with", other, &[], groups, m);
        }
        for (key, given) in [
            ("after", &r.constraints.after),
            ("with", &r.constraints.with),
            ("apart", &r.constraints.apart),
            ("prefer_after", &r.constraints.prefer_after),
        ] {
            for (position, other) in given.iter().enumerate() {
                if check_reference(name, key, other, &given[..position], groups, m) {
                    graph.edges.entry((key, &name.value)).or_default().push(other);
                }
            }
        }
    }
    for r in raw {
        let Some(name) = &r.name else { continue };
        for key in ["after", "with"] {
            graph.check_cycle(key, name, m);
        }
        graph.check_after_with_deadlock(name, m);
        graph.check_apart(name, m);
        graph.check_colocation_roots(name, groups, voters, m);
        if let Some(group) = groups.get(&GroupId::new(&name.value)) {
            check_needs(&r.constraints, group, voters, m);
        }
    }
}

fn check_reference(
    name: &Located<String>,
    key: &str,
    other: &Located<String>,
    before: &[Located<String>],
    groups: &BTreeMap<GroupId, Group>,
    m: &mut Diagnostics<'_>,
) -> bool {
    let wanted = &other.value;
    if *wanted == name.value {
        m.error(
            &other.span,
            format!("group \"{wanted}\" refers to itself in `{key}`"),
            "specify another group, or remove the entry",
        );
    } else if before.iter().any(|b| b.value == *wanted) {
        m.error(&other.span, format!("\"{wanted}\" is listed twice in `{key}`"), "remove the duplicate");
    } else if groups.contains_key(&GroupId::new(wanted)) {
        return true;
    } else {
        let names = || groups.keys().map(|g| &*g.0);
        let hint = m.hint(wanted, names());
        let help = format!("the groups are: {}", m.join_names(names()));
        m.error(&other.span, format!("unknown group \"{wanted}\"{hint}"), help);
    }
    false
}

/// The groups that each group refers to, indexed by the constraint key and the group's name.
#[derive(Default)]
struct ConstraintGraph<'r> {
    edges: BTreeMap<(&'static str, &'r String), Vec<&'r Located<String>>>,
}

impl<'r> ConstraintGraph<'r> {
    fn targets(&self, key: &'static str, group: &'r String) -> &[&'r Located<String>] {
        self.edges.get(&(key, group)).map_or(&[], Vec::as_slice)
    }

    /// Returns every group that is reachable from `from` through `key`, with the path to it.
    fn reachable_from(&self, key: &'static str, from: &'r String) -> BTreeMap<&'r String, Vec<&'r String>> {
        let mut reached: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
        let mut open = vec![(from, Vec::new())];
        while let Some((group, path)) = open.pop() {
            for next in self.targets(key, group) {
                if !reached.contains_key(&next.value) {
                    let path = [path.clone(), vec![&next.value]].concat();
                    reached.insert(&next.value, path.clone());
                    open.push((&next.value, path));
                }
            }
        }
        reached
    }

    /// Reports a cycle once, at the group whose name sorts first.
    fn check_cycle(&self, key: &'static str, name: &'r Located<String>, m: &mut Diagnostics<'_>) {
        let reached = self.reachable_from(key, &name.value);
        let Some(path) = reached.get(&name.value) else {
            return;
        };
        if path.iter().any(|g| **g < name.value) {
            return;
        }
        if let Some(first) = self.targets(key, &name.value).iter().find(|g| Some(&&g.value) == path.first()) {
            let steps: Vec<&str> = [&name.value].into_iter().chain(path.iter().copied()).map(String::as_str).collect();
            let message = format!("the `{key}` constraints form a cycle: {}", steps.join(" → "));
            m.error(&first.span, message, "remove one of these constraints");
        }
    }

    /// Reports a group that starts `after` a group that must run `with` it. Each would wait for the
    /// other forever.
    fn check_after_with_deadlock(&self, name: &'r Located<String>, m: &mut Diagnostics<'_>) {
        for first in self.targets("after", &name.value) {
            if self.reachable_from("with", &first.value).contains_key(&name.value) {
                let message =
                    format!("\"{}\" starts `after` \"{}\", which must run `with` it", name.value, first.value);
                let help = format!(
                    "\"{}\" can start only where \"{}\" is already running; remove one of the two constraints",
                    first.value, name.value
                );
                m.error(&first.span, message, help);
            }
        }
    }

    fn check_apart(&self, name: &'r Located<String>, m: &mut Diagnostics<'_>) {
        let with = |from: &'r String| self.reachable_from("with", from);
        for other in self.targets("apart", &name.value) {
            let here: Vec<&String> = with(&name.value).into_keys().chain([&name.value]).collect();
            let there: Vec<&String> = with(&other.value).into_keys().chain([&other.value]).collect();
            if let Some(both) = here.iter().find(|g| there.contains(g)) {
                let message = format!(
                    "\"{}\" and \"{}\" must run `apart`, but both must run `with` \"{both}\"",
                    name.value, other.value
                );
                m.error(&other.span, message, "no placement satisfies both constraints; remove one of them");
            }
        }
    }

    /// Checks that all `with` constraints of a group lead to one root group, and that some node can
    /// run all the groups involved.
    fn check_colocation_roots(
        &self,
        name: &'r Located<String>,
        groups: &BTreeMap<GroupId, Group>,
        voters: &BTreeMap<VoterId, Voter>,
        m: &mut Diagnostics<'_>,
    ) {
        let reached = self.reachable_from("with", &name.value);
        let (Some(first), Some(own)) =
            (self.targets("with", &name.value).first(), groups.get(&GroupId::new(&name.value)))
        else {
            return;
        };
        let roots: Vec<&str> =
            reached.keys().filter(|g| self.targets("with", g).is_empty()).map(|g| g.as_str()).collect();
        if roots.len() > 1 {
            let message =
                format!("\"{}\" must run `with` {}, which may be on different nodes", name.value, roots.join(" and "));
            m.error(
                &first.span,
                message,
                format!("colocate those groups too, for example with `with = [\"{}\"]`", roots[0]),
            );
        }
        let mut shared = own.nodes.clone();
        for group in reached.keys().filter_map(|g| groups.get(&GroupId::new(g))) {
            let before = shared.clone();
            shared.retain(|n| group.nodes.contains(n));
            if shared.is_empty() && !before.is_empty() {
                let names = |nodes: &[VoterId]| {
                    let names: Vec<&str> = nodes.iter().filter_map(|n| Some(&*voters.get(n)?.name)).collect();
                    names.join(", ")
                };
                let message = format!("\"{}\" must run `with` \"{}\", but no node can run both", name.value, group.id);
                let help = format!(
                    "\"{}\" can run on {}; \"{}\" can run on {}",
                    name.value,
                    names(&before),
                    group.id,
                    names(&group.nodes)
                );
                m.error(&first.span, message, help);
            }
        }
    }
}

/// Reports `needs` that exceed the capacity of every node of the group.
fn check_needs(raw: &RawConstraints, group: &Group, voters: &BTreeMap<VoterId, Voter>, m: &mut Diagnostics<'_>) {
    let nodes = || group.nodes.iter().filter_map(|n| voters.get(n));
    let mut check_fits =
        |given: &Option<Located<u64>>, what: &str, of: fn(NodeCapacity) -> Option<u64>, show: fn(u64) -> String| {
            let Some(given) = given else { return };
            let capacities: Vec<Option<u64>> = nodes().map(|v| v.capacity.and_then(|c| of(c.allocatable()))).collect();
            let largest = capacities.iter().copied().collect::<Option<Vec<u64>>>().and_then(|r| r.into_iter().max());
            if let Some(largest) = largest.filter(|l| given.value > *l) {
                let message = format!(
                    "\"{}\" needs {} {what}, which exceeds the capacity of all its nodes",
                    group.id,
                    show(given.value)
                );
                m.error(
                    &given.span,
                    message,
                    format!("the largest capacity is {}, including overcommitment", show(largest)),
                );
            }
        };
    check_fits(&raw.cpu, "CPU", |r| r.cpu, size::show_thousandths);
    check_fits(&raw.memory, "memory", |r| r.memory, size::show_bytes);
}
