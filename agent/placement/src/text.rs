//! Renders a plan as the text that `baton plan` prints and the golden tests compare.

use std::{collections::BTreeMap, fmt::Write as _};

use super::{
    Ineligibility,
    input::{Amount, NodeCapacity, PinReason},
    plan::{Obstacle, PlacementReason, Plan, Step, Wait},
    size,
};
use crate::ids::VoterId;

/// Returns the display name of a node.
pub type Names<'a> = &'a dyn Fn(VoterId) -> String;

impl Plan {
    /// Renders one line per group, and then one line per step.
    pub fn render(&self, names: Names<'_>) -> String {
        let mut out = String::new();
        let width = self.places.keys().map(|id| id.0.len()).max().unwrap_or(0);
        for (id, place) in &self.places {
            let node = place.node.map_or_else(|| "not placed".to_owned(), |n| format!("on {}", names(n)));
            // Writing to a String cannot fail.
            _ = writeln!(out, "{:width$}  {node}: {}", id.0, place.why.text(names));
        }
        if self.steps.is_empty() {
            out.push_str("nothing to do\n");
        }
        for (number, step) in self.steps.iter().enumerate() {
            _ = writeln!(out, "{}. {}", number + 1, step.text(names));
        }
        out
    }
}

impl Step {
    /// Renders the step, for example "move web from lb1 to lb2, when db is running".
    pub fn text(&self, names: Names<'_>) -> String {
        let group = &self.group;
        let mut text = match (self.from, self.to) {
            (None, Some(to)) => format!("start {group} on {}", names(to)),
            (Some(from), Some(to)) => format!("move {group} from {} to {}", names(from), names(to)),
            (Some(from), None) => format!("stop {group} on {}", names(from)),
            (None, None) => format!("leave {group} stopped"),
        };
        let waits: Vec<String> = self.waits.iter().map(|w| w.text(self.to, names)).collect();
        if !waits.is_empty() {
            text = format!("{text}, when {}", waits.join(" and "));
        }
        text
    }
}

impl Wait {
    /// The condition, worded to follow "when ".
    pub fn text(&self, to: Option<VoterId>, names: Names<'_>) -> String {
        let node = to.map(names).unwrap_or_default();
        match self {
            Self::Runs(g) => format!("{g} is running"),
            Self::Partner(g) => format!("{g} is on {node}"),
            Self::Leaves(g) => format!("{g} has left {node}"),
            Self::Capacity => format!("{node} has enough capacity"),
        }
    }
}

impl PlacementReason {
    /// The reason, worded to follow "on lb1: " or "not placed: ".
    pub fn text(&self, names: Names<'_>) -> String {
        match self {
            Self::Kept => "unchanged".into(),
            Self::Moving => "move in progress".into(),
            Self::Requested => "requested by an operator".into(),
            Self::Chosen { score } => format!("best eligible node, score {score}"),
            Self::Failback { score } => format!("failback to the preferred node, score {score}"),
            Self::Checks { lead } => format!("weighted checks favor this node over the current owner by {lead}"),
            Self::Follows(g) => format!("colocated with {g}"),
            Self::Pinned(PinReason::Stopped) => "stopped by an operator".into(),
            Self::Pinned(pin) => format!("left unchanged because {}", pin.text(names)),
            Self::NowhereElse(against) => format!("no other node is eligible ({})", by_node(against, names)),
            Self::Nowhere(against) => by_node(against, names),
            Self::Evicted(g) => format!("must be kept apart from {g}, and no other node is eligible"),
            Self::NotWith(g, obstacles) if obstacles.iter().all(|o| *o == Obstacle::Without(g.clone())) => {
                format!("must be colocated with {g}, which is not running")
            }
            Self::NotWith(g, obstacles) => format!("must be colocated with {g}, but {}", list(obstacles, names)),
            Self::After(g) => format!("the group depends on {g}, which is not running"),
        }
    }
}

impl PinReason {
    fn text(self, names: Names<'_>) -> String {
        match self {
            Self::Stopped => "an operator stopped the group".into(),
            Self::Maintenance => "the group is in maintenance".into(),
            Self::Blocked => "the group failed to stop".into(),
            Self::Draining(node) => format!("connections from the last move are still draining on {}", names(node)),
            Self::Paused => "the last move was just aborted".into(),
            Self::Round => "a failover decision is in progress".into(),
            Self::OwnerUnreachable => "the owner is unreachable".into(),
            Self::Unknown => "the group is not in the cluster state yet".into(),
        }
    }
}

impl Obstacle {
    /// The reason, worded to follow "the node cannot take the group: ".
    pub fn text(&self, names: Names<'_>) -> String {
        match self {
            Self::Ineligible(why) => why.to_string(),
            Self::Apart(g) => format!("the node runs {g}, which the group must be kept apart from"),
            Self::Without(g) => format!("the group must be colocated with {g}, which is not on the node"),
            Self::NoCapacity { needs, used, room: capacity } => missing_capacity(*needs, *used, *capacity),
            Self::After(g) => format!("the group depends on {g}, which is not running"),
            Self::Pinned(pin) => pin.text(names),
            Self::Stopping => "the group must be stopped first".into(),
            Self::Cycle => "the groups that must leave the node are waiting for this group to move first".into(),
            Self::DependentBlocked(g, obstacles) => {
                format!("{g} must move with the group, but {}", list(obstacles, names))
            }
        }
    }
}

/// Joins several obstacles into one clause.
pub fn list(obstacles: &[Obstacle], names: Names<'_>) -> String {
    obstacles.iter().map(|o| o.text(names)).collect::<Vec<_>>().join(", ")
}

/// Lists the obstacles on each node. Arbiters are omitted.
fn by_node(against: &BTreeMap<VoterId, Vec<Obstacle>>, names: Names<'_>) -> String {
    let arbiter = |why: &[Obstacle]| why.contains(&Obstacle::Ineligible(Ineligibility::Arbiter));
    let nodes = against.iter().filter(|(_, why)| !arbiter(why));
    if nodes.clone().next().is_none() {
        return "there is no other node".into();
    }
    nodes.map(|(node, why)| format!("{}: {}", names(*node), list(why, names))).collect::<Vec<_>>().join("; ")
}

fn missing_capacity(needs: Amount, used: Amount, capacity: NodeCapacity) -> String {
    let mut missing_capacity = Vec::new();
    let mut note = |capacity: Option<u64>, used: u64, needs: u64, what: &str, show: fn(u64) -> String| {
        if let Some(capacity) = capacity.filter(|capacity| needs > 0 && used.saturating_add(needs) > *capacity) {
            missing_capacity.push(format!("{} {what} ({} free)", show(needs), show(capacity.saturating_sub(used))));
        }
    };
    note(capacity.cpu, used.cpu, needs.cpu, "CPU", size::show_thousandths);
    note(capacity.memory, used.memory, needs.memory, "memory", size::show_bytes);
    format!("the group needs {}", missing_capacity.join(" and "))
}
