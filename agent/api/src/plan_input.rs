//! Builds the input of the placement planner from a configuration and an optional status report.

use std::collections::{BTreeMap, BTreeSet};

use super::status::{GroupStatus, Liveness, StatusReport, VoterStatus};
use baton_config::{self as config, ClusterConfig, Voter};
use baton_placement::{
    Ineligibility, MemberFacts, PlanInput,
    input::{Failback, Group, Node, PinReason},
};
use baton_types::ids::{Role, VoterId};

/// The source of the configuration that a plan is computed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigSource {
    /// The configuration of the agent that produced the status. All reported obstacles apply.
    Running,
    /// A file that may differ from the running configuration. Only the obstacles that do not depend
    /// on the configuration apply.
    File,
}

/// Returns the planner's input. Without a status, no group is running and all nodes are healthy.
pub fn world(shared: &ClusterConfig, status: Option<&StatusReport>, origin: ConfigSource) -> PlanInput {
    let seen = |voter: &Voter| status.and_then(|s| s.voters.iter().find(|v| *v.name == *voter.name));
    let mut world = PlanInput::default();
    for (id, voter) in &shared.voters {
        let room = voter.capacity.map(|c| c.allocatable()).unwrap_or_default();
        let standby = seen(voter).is_some_and(|v| v.standby);
        let differs = seen(voter).is_some_and(|v| v.same_configuration == Some(false));
        world.nodes.insert(*id, Node { standby, configuration_differs: differs, capacity: room, load: 0 });
    }
    for (id, group) in &shared.groups {
        let known = status.and_then(|s| s.group(&id.0));
        let against = shared.voters.iter().map(|(id, v)| (*id, against(group, v, known, seen(v), origin)));
        let halt = known.and_then(|g| halt_reason(shared, status?, g));
        let group = plan_group(shared, group, known, against.collect(), halt);
        if let Some(node) = group.owner.and_then(|o| world.nodes.get_mut(&o)) {
            node.load += 1;
        }
        world.groups.insert(id.clone(), group);
    }
    world
}

fn plan_group(
    shared: &ClusterConfig,
    group: &config::Group,
    known: Option<&GroupStatus>,
    against: BTreeMap<VoterId, Vec<Ineligibility>>,
    halt: Option<PinReason>,
) -> Group {
    let named = |name: &Option<String>| name.as_deref().and_then(|n| shared.voter_named(n)).map(|v| v.id);
    let owner = known.and_then(|g| named(&g.owner));
    let weights = known.into_iter().flat_map(|g| &g.check_weights);
    let checks: BTreeMap<VoterId, i64> =
        weights.filter_map(|(node, weight)| Some((shared.voter_named(node)?.id, *weight))).collect();
    Group {
        owner,
        target: if owner.is_some() { known.and_then(|g| named(&g.moving_to)) } else { None },
        running: owner.is_some(),
        ineligible: against,
        doubtful: BTreeSet::new(),
        scores: group.prefer.iter().map(|(n, score)| (*n, i64::from(*score))).collect(),
        stickiness: i64::from(group.stickiness),
        failback: if group.failback || !checks.is_empty() { Failback::Now } else { Failback::Off },
        by_checks: !group.failback || known.is_some_and(|g| g.returns_to.is_some()),
        checks,
        promotion: BTreeMap::new(),
        constraints: group.constraints.clone(),
        pin: halt,
        requested_node: None,
    }
}

/// Returns the reason, if any, why a group must not be moved or started.
fn halt_reason(shared: &ClusterConfig, status: &StatusReport, group: &GroupStatus) -> Option<PinReason> {
    let on = |v: &&VoterStatus| Some(&v.name) == group.owner.as_ref();
    if group.stopped || status.stopped {
        Some(PinReason::Stopped)
    } else if status.maintenance || group.maintenance || status.voters.iter().find(on).is_some_and(|v| v.maintenance) {
        Some(PinReason::Maintenance)
    } else {
        group.draining_on.as_deref().and_then(|n| shared.voter_named(n)).map(|v| PinReason::Draining(v.id))
    }
}

/// Returns the reasons why a member cannot own a group, from the configuration and from the status.
fn against(
    group: &config::Group,
    voter: &Voter,
    known: Option<&GroupStatus>,
    seen: Option<&VoterStatus>,
    origin: ConfigSource,
) -> Vec<Ineligibility> {
    let facts = MemberFacts {
        is_arbiter: voter.role == Role::Arbiter,
        is_excluded: voter.role == Role::Node && !group.nodes.contains(&voter.id),
        is_in_standby_mode: seen.is_some_and(|seen| seen.standby),
        is_in_maintenance: seen.is_some_and(|seen| seen.maintenance),
        is_unreachable: seen.is_some_and(VoterStatus::is_unreachable),
        is_hung: seen.is_some_and(|seen| seen.liveness == Liveness::Hung),
        ..MemberFacts::default()
    };
    let mut found = facts.obstacles();
    // The planner recomputes the obstacles that follow from constraints.
    let applies = |why: &&Ineligibility| match why {
        Ineligibility::NoRoom | Ineligibility::Apart | Ineligibility::Without => false,
        Ineligibility::Refuses
        | Ineligibility::Unready
        | Ineligibility::Outdated
        | Ineligibility::Banned
        | Ineligibility::InterfaceDown => true,
        Ineligibility::CheckFailed | Ineligibility::NotPrimary => true,
        _ => origin == ConfigSource::Running,
    };
    let reported = known.and_then(|g| g.obstacles.get(&*voter.name)).into_iter().flatten();
    for obstacle in reported.filter(applies) {
        if !found.contains(obstacle) {
            found.push(*obstacle);
        }
    }
    found
}
