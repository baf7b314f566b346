//! One test case: the planner's input in TOML, and the expected plan.

use std::collections::BTreeMap;

use baton_placement::{
    Amount, Constraints, Ineligibility, NodeCapacity, PlanInput,
    input::{Failback, Group, Node, PinReason},
    obstacles_to_move, plan, size, text,
};
use baton_types::ids::{GroupId, VoterId};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    reason: String,
    nodes: BTreeMap<String, FileNode>,
    groups: BTreeMap<String, FileGroup>,
    #[serde(default)]
    down: Vec<String>,
    #[serde(default)]
    standby: Vec<String>,
    #[serde(rename = "move")]
    order: Option<(String, String)>,
    /// Whether to compare only the number of groups on each node.
    #[serde(default)]
    summary: bool,
    /// Whether executing this plan makes another one possible.
    #[serde(default)]
    goes_on: bool,
    #[serde(default)]
    expect: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FileNode {
    differs: bool,
    arbiter: bool,
    standby: bool,
    /// Why the node is not eligible for any group.
    unfit: Option<String>,
    cpu: Option<f64>,
    memory: Option<String>,
    cpu_overcommit: Option<f64>,
    memory_overcommit: Option<f64>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct FileGroup {
    /// The number of copies of the group, which get numbered names.
    count: Option<usize>,
    on: Option<String>,
    moving: Option<String>,
    /// Whether the group has an owner, but is not running yet.
    starting: bool,
    nodes: Option<Vec<String>>,
    prefer: BTreeMap<String, i64>,
    /// The weight of the checks on each node.
    checks: BTreeMap<String, i64>,
    /// The promotion score on each node.
    promotion: BTreeMap<String, i64>,
    stickiness: Option<i64>,
    failback: bool,
    /// Whether the better node has not been better for long enough.
    unripe: bool,
    unfit: BTreeMap<String, String>,
    doubtful: Vec<String>,
    after: Vec<String>,
    with: Vec<String>,
    apart: Vec<String>,
    prefer_with: BTreeMap<GroupId, i64>,
    prefer_after: Vec<String>,
    cpu: f64,
    memory: Option<String>,
    halt: Option<String>,
    draining: Option<String>,
}

/// A parsed test case.
pub struct Case {
    pub reason: String,
    pub input: PlanInput,
    pub expected: String,
    names: Vec<String>,
    order: Option<(GroupId, VoterId)>,
    summary: bool,
    goes_on: bool,
}

impl Case {
    pub fn read(text: &str) -> Result<Self, toml::de::Error> {
        let file: File = toml::from_str(text)?;
        let names: Vec<String> = file.nodes.keys().cloned().collect();
        let id = |name: &String| {
            let position = names.iter().position(|n| n == name).unwrap_or_else(|| panic!("unknown node {name}"));
            VoterId(position as u8 + 1)
        };
        let mut input = PlanInput::default();
        for (name, node) in &file.nodes {
            input.nodes.insert(
                id(name),
                Node { standby: node.standby, configuration_differs: node.differs, capacity: node.capacity(), load: 0 },
            );
        }
        for (name, group) in &file.groups {
            let copies = match group.count {
                Some(count) => (1..=count).map(|n| format!("{name}{n:02}")).collect(),
                None => vec![name.clone()],
            };
            for copy in copies {
                input.groups.insert(GroupId::new(&copy), group.read(&file, &id));
            }
        }
        for group in input.groups.values() {
            if let Some(node) = group.owner.and_then(|o| input.nodes.get_mut(&o)) {
                node.load += 1;
            }
        }
        file.down.iter().for_each(|n| input.lose(id(n)));
        file.standby.iter().for_each(|n| input.put_on_standby(id(n)));
        let order = file.order.as_ref().map(|(group, node)| (GroupId::new(group), id(node)));
        if let Some((group, node)) = &order {
            input.request_move(group, *node);
        }
        Ok(Self {
            reason: file.reason,
            input,
            expected: file.expect,
            names,
            order,
            summary: file.summary,
            goes_on: file.goes_on,
        })
    }

    /// Whether only the plan changes this input, because no group is pinned, starting or moving.
    pub fn settles(&self) -> bool {
        let changes = |g: &Group| g.pin.is_some() || g.target.is_some() || (g.owner.is_some() && !g.running);
        !self.goes_on && !self.input.groups.values().any(changes)
    }

    /// Returns the plan as text, or the reason why the requested move is refused.
    pub fn planned(&self) -> String {
        let name = |node: VoterId| self.names[usize::from(node.0) - 1].clone();
        if let Some((group, to)) = &self.order {
            let against = obstacles_to_move(&self.input, group, *to);
            if !against.is_empty() {
                return format!("refused: {}\n", text::list(&against, &name));
            }
        }
        let plan = plan(&self.input);
        if !self.summary {
            return plan.render(&name);
        }
        let mut places: BTreeMap<String, usize> = BTreeMap::new();
        for place in plan.places.values() {
            *places.entry(place.node.map_or("nowhere".into(), name)).or_default() += 1;
        }
        let places = places.iter().map(|(node, count)| format!("{node}: {count}\n"));
        let kinds = [("start", true, false), ("move", true, true), ("stop", false, true)].map(|(word, to, from)| {
            let count = plan.steps.iter().filter(|s| s.to.is_some() == to && s.from.is_some() == from).count();
            format!("{word}: {count}\n")
        });
        places.chain(kinds).collect()
    }
}

fn thousandths(n: f64) -> u64 {
    (n * 1_000.0).round() as u64
}

fn bytes(text: &str) -> u64 {
    size::parse(text).unwrap_or_else(|| panic!("invalid size {text}"))
}

impl FileNode {
    fn capacity(&self) -> NodeCapacity {
        let times = |n: u64, by: Option<f64>| n * thousandths(by.unwrap_or(1.0)) / 1_000;
        NodeCapacity {
            cpu: self.cpu.map(|c| times(thousandths(c), self.cpu_overcommit)),
            memory: self.memory.as_deref().map(|m| times(bytes(m), self.memory_overcommit)),
        }
    }
}

impl FileGroup {
    fn read(&self, file: &File, id: &impl Fn(&String) -> VoterId) -> Group {
        let against = file.nodes.iter().map(|(name, node)| {
            let mut why: Vec<Ineligibility> = Vec::new();
            why.extend(node.arbiter.then_some(Ineligibility::Arbiter));
            why.extend(self.nodes.as_ref().is_some_and(|n| !n.contains(name)).then_some(Ineligibility::NotAllowed));
            why.extend(node.standby.then_some(Ineligibility::Standby));
            why.extend(node.unfit.iter().chain(self.unfit.get(name)).map(|w| unfit(w)));
            (id(name), why)
        });
        let names = |of: &[String]| of.iter().map(|n| GroupId::new(n)).collect();
        let memory = self.memory.as_deref().map_or(0, bytes);
        Group {
            owner: self.on.as_ref().map(id),
            target: self.moving.as_ref().map(id),
            running: self.on.is_some() && !self.starting,
            ineligible: against.collect(),
            doubtful: self.doubtful.iter().map(id).collect(),
            scores: self.prefer.iter().map(|(n, score)| (id(n), *score)).collect(),
            checks: self.checks.iter().map(|(n, weight)| (id(n), *weight)).collect(),
            promotion: self.promotion.iter().map(|(n, score)| (id(n), *score)).collect(),
            stickiness: self.stickiness.unwrap_or(100),
            by_checks: !self.failback,
            failback: match (self.failback || !self.checks.is_empty(), self.unripe) {
                (false, _) => Failback::Off,
                (true, true) => Failback::Due(None),
                (true, false) => Failback::Now,
            },
            constraints: Constraints {
                after: names(&self.after),
                with: names(&self.with),
                apart: names(&self.apart),
                prefer_with: self.prefer_with.clone(),
                prefer_after: names(&self.prefer_after),
                needs: Amount { cpu: thousandths(self.cpu), memory },
            },
            pin: self.draining.as_ref().map(|n| PinReason::Draining(id(n))).or(self.halt.as_deref().map(halt)),
            requested_node: None,
        }
    }
}

fn unfit(name: &str) -> Ineligibility {
    match name {
        "silent" => Ineligibility::Unreachable,
        "wedged" => Ineligibility::Hung,
        "restarting" => Ineligibility::Restarting,
        "no report" => Ineligibility::NoReport,
        "not ready" => Ineligibility::StartingOrStopping,
        "front down" => Ineligibility::InterfaceDown,
        "other configuration" => Ineligibility::OtherConfiguration,
        "refuses" => Ineligibility::Refuses,
        "unready" => Ineligibility::Unready,
        "no lease" => Ineligibility::NoLease,
        other => panic!("invalid reason {other}"),
    }
}

fn halt(name: &str) -> PinReason {
    match name {
        "stopped" => PinReason::Stopped,
        "maintenance" => PinReason::Maintenance,
        "blocked" => PinReason::Blocked,
        "paused" => PinReason::Paused,
        "round" => PinReason::Round,
        "unheard" => PinReason::OwnerUnreachable,
        other => panic!("invalid halt {other}"),
    }
}
