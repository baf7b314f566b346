//! Property tests of the planner. No mandatory constraint is violated, even between steps, and no
//! group moves needlessly.

use std::collections::{BTreeMap, BTreeSet};

use baton_placement::{
    Amount, Constraints, Ineligibility, NodeCapacity, Plan, PlanInput, Wait,
    input::{Failback, Group, Node},
    plan,
};
use baton_types::ids::{GroupId, VoterId};
use proptest::prelude::*;

/// The random numbers from which a group is built.
#[derive(Clone, Debug, Default)]
struct Draw {
    owner: u8,
    unfit: u8,
    unready: u8,
    scores: Vec<i64>,
    after: Option<usize>,
    with: Option<usize>,
    apart: Option<usize>,
    needs: (u64, u64),
    failback: bool,
    /// The preferences may name any group, and may form cycles.
    prefer_with: Option<(usize, i64)>,
    prefer_after: Option<usize>,
}

fn draw() -> impl Strategy<Value = Draw> {
    let link = || prop::option::weighted(0.3, 0_usize..12);
    let group = (0_u8..6, 0_u8..32, 0_u8..32, prop::collection::vec(-2_i64..3, 5));
    let bound = (link(), link(), link(), (0_u64..3, 0_u64..3), prop::bool::weighted(0.3));
    let preferences = (link(), -3_i64..4, link());
    (group, bound, preferences).prop_map(
        |((owner, unfit, unready, scores), (after, with, apart, needs, failback), preferences)| Draw {
            prefer_with: preferences.0.map(|other| (other, preferences.1)),
            prefer_after: preferences.2,
            owner,
            unfit: unfit & 5,
            unready: unready & 10,
            scores,
            after,
            with,
            apart,
            needs,
            failback,
        },
    )
}

fn id(number: usize) -> GroupId {
    GroupId::new(&format!("g{number:02}"))
}

/// Builds an input. Constraints name only earlier groups, so there are no cycles. A colocated group
/// has no anti-colocation.
fn input(capacities: &[(u64, u64, bool)], draws: &[Draw], failback: bool) -> PlanInput {
    let mut input = PlanInput::default();
    for (number, (cpu, memory, standby)) in capacities.iter().enumerate() {
        let capacity = NodeCapacity { cpu: Some(*cpu), memory: Some(*memory).filter(|m| *m > 0) };
        input.nodes.insert(
            VoterId(number as u8 + 1),
            Node { standby: *standby, configuration_differs: false, capacity, load: 0 },
        );
    }
    for (number, d) in draws.iter().enumerate() {
        let earlier =
            |link: Option<usize>| -> Vec<GroupId> { link.filter(|l| *l < number).map(id).into_iter().collect() };
        let with = earlier(d.with);
        let against = input.nodes.iter().map(|(node, n)| {
            let mut why = Vec::new();
            why.extend((d.unfit >> (node.0 - 1) & 1 == 1 && d.unready & 2 == 2).then_some(Ineligibility::Refuses));
            why.extend((d.unready >> (node.0 - 1) & 1 == 1).then_some(Ineligibility::Unready));
            why.extend(n.standby.then_some(Ineligibility::Standby));
            (*node, why)
        });
        let owner = Some(VoterId(d.owner)).filter(|o| input.nodes.contains_key(o));
        let group = Group {
            owner,
            running: owner.is_some(),
            ineligible: against.collect(),
            scores: (1..).map(VoterId).zip(d.scores.iter().copied()).collect(),
            stickiness: 1,
            failback: if failback && d.failback { Failback::Now } else { Failback::Off },
            constraints: Constraints {
                after: earlier(d.after),
                apart: if with.is_empty() { earlier(d.apart) } else { Vec::new() },
                with,
                needs: Amount { cpu: d.needs.0, memory: d.needs.1 },
                prefer_with: d.prefer_with.iter().map(|(other, score)| (id(*other), *score)).collect(),
                prefer_after: d.prefer_after.map(id).into_iter().collect(),
            },
            ..Group::default()
        };
        input.groups.insert(id(number), group);
    }
    count(&mut input);
    input
}

fn count(input: &mut PlanInput) {
    let owners: Vec<VoterId> = input.groups.values().filter_map(|g| g.owner).collect();
    for (id, node) in &mut input.nodes {
        node.load = owners.iter().filter(|o| *o == id).count();
    }
}

fn used(input: &PlanInput, places: &BTreeMap<GroupId, Vec<VoterId>>, node: VoterId) -> Amount {
    let there = places.iter().filter(|(_, nodes)| nodes.contains(&node));
    there.fold(Amount::ZERO, |sum, (id, _)| sum.plus(input.groups[id].constraints.needs))
}

/// Asserts that no group came to a node that lacks the capacity, or that runs a group that it must
/// be kept apart from.
fn assert_capacity_and_anti_colocation(
    input: &PlanInput,
    before: &PlanInput,
    places: &BTreeMap<GroupId, Vec<VoterId>>,
) {
    for (id, nodes) in places {
        for node in nodes.iter().filter(|n| before.groups[id].owner != Some(**n)) {
            let needs = input.groups[id].constraints.needs;
            let others = used(input, places, *node).minus(needs);
            assert!(input.nodes[node].capacity.fits(others, needs), "{id} exceeds the capacity of {node}: {places:?}");
            for (other, there) in places.iter().filter(|(other, _)| *other != id) {
                let names = |a: &GroupId, b: &GroupId| input.groups[a].constraints.apart.contains(b);
                let apart = names(id, other) || names(other, id);
                assert!(!apart || !there.contains(node), "{id} came to {other} on {node}: {places:?}");
            }
            let against = &input.groups[id].ineligible[node];
            assert!(against.iter().all(|w| *w == Ineligibility::Unready), "{id} on {node}: {against:?}");
        }
    }
}

fn assert_mandatory(input: &PlanInput, plan: &Plan) {
    let at = |id: &GroupId| plan.places[id].node;
    let places: BTreeMap<GroupId, Vec<VoterId>> =
        plan.places.iter().map(|(id, p)| (id.clone(), p.node.into_iter().collect())).collect();
    assert_capacity_and_anti_colocation(input, input, &places);
    for (id, group) in &input.groups {
        let bound = &group.constraints;
        if at(id).is_some() {
            assert!(bound.with.iter().all(|p| at(p) == at(id)), "{id} is not with {:?}: {plan:#?}", bound.with);
            assert!(bound.apart.iter().all(|o| at(o) != at(id)), "{id} is with {:?}: {plan:#?}", bound.apart);
        }
        if group.owner.is_none() && at(id).is_some() {
            assert!(bound.after.iter().all(|a| at(a).is_some()), "{id} starts before {:?}: {plan:#?}", bound.after);
        }
    }
}

/// Asserts that groups stay unless something requires them to leave.
fn assert_no_needless_move(input: &PlanInput, plan: &Plan) {
    let bound: BTreeSet<&GroupId> = input
        .groups
        .iter()
        .filter(|(_, g)| !g.constraints.with.is_empty() || !g.constraints.apart.is_empty())
        .flat_map(|(id, g)| g.constraints.with.iter().chain(&g.constraints.apart).chain([id]))
        .collect();
    for (id, group) in &input.groups {
        let Some(owner) = group.owner.filter(|o| !input.nodes[o].standby) else {
            continue;
        };
        if group.failback == Failback::Off && !bound.contains(id) {
            assert_eq!(plan.places[id].node, Some(owner), "{id} moved: {plan:#?}");
        }
    }
}

/// Executes plans as the leader does. It takes only the steps that wait for nothing, and then plans
/// again.
fn execute_plans(mut input: PlanInput) {
    let start = input.clone();
    for _ in 0..60 {
        let plan = plan(&input);
        if plan.steps.is_empty() && input.groups.values().all(|g| g.target.is_none() && g.running == g.owner.is_some())
        {
            return;
        }
        let before = input.clone();
        // Complete the steps that were begun.
        for group in input.groups.values_mut() {
            group.owner = group.target.take().or(group.owner);
            group.running = group.owner.is_some();
        }
        for step in plan.steps.iter().filter(|s| s.waits.is_empty()) {
            let group = input.groups.get_mut(&step.group).expect("a step names a known group");
            match (step.from, step.to) {
                (None, to) => (group.owner, group.running) = (to, false),
                (Some(_), Some(to)) => (group.target, group.running) = (Some(to), group.running),
                (Some(_), None) => (group.owner, group.running) = (None, false),
            }
        }
        count(&mut input);
        let places = input.groups.iter().map(|(id, g)| (id.clone(), g.owner.into_iter().chain(g.target).collect()));
        let known = before.groups.iter().filter_map(|(id, g)| Some((id.clone(), g.target?)));
        let known: BTreeMap<GroupId, VoterId> = known.collect();
        let mut old = before.clone();
        old.groups.iter_mut().for_each(|(id, g)| g.owner = known.get(id).copied().or(g.owner));
        assert_capacity_and_anti_colocation(&input, &old, &places.collect());
    }
    panic!("the leader does not converge: {:#?}\n{start:#?}", plan(&input));
}

#[test]
fn no_group_gives_way_again_and_again() {
    let group = |owner, needs, after, apart| Draw { owner, needs, after, apart, ..Draw::default() };
    // g03 takes the room that g02 makes for g01.
    let draws = [
        Draw { unfit: 4, unready: 2, ..group(0, (0, 2), None, None) },
        Draw { prefer_after: Some(3), ..group(0, (2, 0), None, None) },
        group(2, (1, 0), None, Some(1)),
        group(0, (2, 0), Some(2), None),
    ];
    execute_plans(input(&[(0, 0, false), (3, 1, false), (2, 2, false)], &draws, false));
    // g01 takes the node of g02, for which g03 would wait on its way out.
    let draws = [
        group(3, (0, 2), None, None),
        group(0, (0, 1), None, None),
        group(0, (1, 0), None, Some(1)),
        Draw { unfit: 4, unready: 2, ..group(3, (0, 1), Some(2), Some(2)) },
    ];
    execute_plans(input(&[(0, 0, true), (0, 1, false), (2, 3, false)], &draws, false));
}

fn capacities() -> impl Strategy<Value = Vec<(u64, u64, bool)>> {
    prop::collection::vec((0_u64..8, 0_u64..8, prop::bool::weighted(0.2)), 2..5)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn mandatory_constraints_hold_and_plans_converge(capacities in capacities(), draws in prop::collection::vec(draw(), 1..10)) {
        let mut input = input(&capacities, &draws, false);
        let planned = plan(&input);
        prop_assert_eq!(&planned, &plan(&input));
        assert_mandatory(&input, &planned);
        assert_no_needless_move(&input, &planned);
        // A stopped group may free capacity for another.
        let mut last = planned;
        for _ in 0..6 {
            let stops = last.steps.iter().any(|s| s.to.is_none());
            input = input.after(&last);
            let again = plan(&input);
            // A group gives way only when no other group would take its room.
            let gives_way = again.steps.iter().flat_map(|s| &s.waits).any(|wait| matches!(wait, Wait::Leaves(_)));
            prop_assert!(stops || gives_way || again.steps.is_empty(), "after {:#?}\nstill {:#?}", last, again);
            last = again;
        }
        prop_assert!(last.steps.is_empty(), "the plans do not converge: {:#?}", last);
    }

    #[test]
    fn failback_keeps_constraints_and_converges(capacities in capacities(), draws in prop::collection::vec(draw(), 1..10)) {
        let mut input = input(&capacities, &draws, true);
        for _ in 0..8 {
            let planned = plan(&input);
            assert_mandatory(&input, &planned);
            assert_no_needless_move(&input, &planned);
            if planned.steps.is_empty() {
                return Ok(());
            }
            input = input.after(&planned);
        }
        prop_assert!(false, "the plans do not converge: {:#?}", plan(&input));
    }

    #[test]
    fn executing_only_ready_steps_converges(
        capacities in capacities(),
        draws in prop::collection::vec(draw(), 1..10),
        failback: bool,
        lost in prop::option::of(1_u8..3),
    ) {
        let mut input = input(&capacities, &draws, failback);
        if let Some(lost) = lost {
            input.lose(VoterId(lost));
            count(&mut input);
        }
        execute_plans(input);
    }
}
