//! Tests which nodes are eligible, and which is chosen.

use super::*;
use crate::{
    entry::Entry,
    test_bench::{A, ARBITER, B, Bench, web},
};

fn reasons(bench: &Bench, node: usize) -> Vec<Ineligibility> {
    bench.core.explain(&web()).unwrap().candidates[node - 1].ineligible.clone()
}

/// Returns why the leader B considers A ineligible after a change to A's report or heartbeats.
fn against_a(change: impl FnOnce(&mut Bench)) -> Vec<Ineligibility> {
    let mut bench = Bench::new(B);
    assert_eq!(reasons(&bench, 1), []);
    change(&mut bench);
    bench.settle();
    reasons(&bench, 1)
}

#[test]
fn each_reason_is_named() {
    assert_eq!(against_a(|b| b.report(A, |r| r.ready = false)), [Ineligibility::StartingOrStopping]);
    assert_eq!(against_a(|b| b.report(A, |r| r.interfaces_up = false)), [Ineligibility::InterfaceDown]);
    assert_eq!(against_a(|b| b.report(A, |r| r.same_configuration = false)), [Ineligibility::OtherConfiguration]);
    assert_eq!(against_a(|b| b.report(A, |r| (r.same_configuration, r.withholds_disputed_vips) = (false, true))), []);
    assert_eq!(against_a(|b| b.report(A, |r| r.refused_groups = vec![web()])), [Ineligibility::Refuses]);
    assert_eq!(against_a(|b| b.peer(A).holds_lease = false), [Ineligibility::NoLease]);
    assert_eq!(against_a(|b| b.peer(A).incarnation = 2), [Ineligibility::Restarting]);
    assert_eq!(against_a(|b| b.apply_all(&[Entry::Standby { node: A, on: true }])), [Ineligibility::Standby]);
    assert_eq!(
        against_a(|b| b.apply_all(&[Entry::Barrier { voter: A, incarnation: 2 }])),
        [Ineligibility::Restarting, Ineligibility::NoReport]
    );
    let unreachable = |b: &mut Bench| {
        b.sending.remove(&A);
        b.pass_ms(30);
    };
    assert_eq!(against_a(unreachable), [Ineligibility::Unreachable]);
    let hung = |b: &mut Bench| {
        b.hung.insert(A);
        b.pass_ms(300);
    };
    assert_eq!(against_a(hung), [Ineligibility::Hung]);
    assert_eq!(reasons(&Bench::new(B), 3), [Ineligibility::Arbiter]);
    for reason in [Ineligibility::NotAllowed, Ineligibility::Unreachable, Ineligibility::Restarting] {
        assert!(!reason.to_string().is_empty());
    }
}

/// Returns the node that the leader B would choose for the group.
fn chosen(group: &GroupSettings, except: Option<VoterId>, load: &[(VoterId, usize)]) -> Option<VoterId> {
    let settings = Bench::new(B).core.settings().clone();
    let mut bench = Bench::of(crate::settings::Settings { groups: vec![group.clone()], ..settings });
    bench.apply_all(&crate::test_bench::formation());
    bench.settle();
    bench.stopped(0);
    for from in [A, ARBITER] {
        bench.report(from, |_| {});
    }
    bench.pass_ms(10);
    let mut input = plan_input(&bench.core.context(bench.now), None, |_, _| None, |_| input::Failback::Off);
    let planned = input.groups.get_mut(&web())?;
    planned.owner = None;
    let candidates = bench.core.explain(&web())?.candidates;
    planned.ineligible = candidates.into_iter().map(|c| (c.node, c.ineligible)).collect();
    if let Some(against) = except.and_then(|n| planned.ineligible.get_mut(&n)) {
        against.push(Ineligibility::Unreachable);
    }
    let load: BTreeMap<VoterId, usize> = load.iter().copied().collect();
    input.nodes.iter_mut().for_each(|(id, node)| node.load = load.get(id).copied().unwrap_or(0));
    plan(&input).places.get(&web())?.node
}

#[test]
fn nodes_are_ranked_by_score_then_load_then_id() {
    let plain = GroupSettings::anywhere("web");
    assert_eq!(chosen(&plain, None, &[]), Some(A));
    assert_eq!(chosen(&plain, None, &[(A, 1)]), Some(B));
    assert_eq!(chosen(&plain, Some(A), &[]), Some(B));
    let prefers = GroupSettings { prefers: vec![(B, 1), (B, 1), (A, 1)], ..plain.clone() };
    assert_eq!(chosen(&prefers, None, &[(B, 9)]), Some(B), "scores of one node add up");
    let avoids = GroupSettings { prefers: vec![(A, -1)], ..plain.clone() };
    assert_eq!(chosen(&avoids, None, &[]), Some(B));
    let only_a = GroupSettings { nodes: vec![A], ..plain };
    assert_eq!(chosen(&only_a, None, &[]), Some(A));
    assert_eq!(chosen(&only_a, Some(A), &[]), None);
}

#[test]
fn an_explanation_names_the_owner_and_the_reasons() {
    let bench = Bench::new(B);
    let text = bench.core.explain(&web()).unwrap().to_string();
    assert!(text.starts_with("group web is on member 1 (epoch 1"), "{text}");
    assert!(text.contains("member 1, score 0: eligible (current owner)"), "{text}");
    assert!(text.contains("member 3, score 0: arbiters cannot run groups"), "{text}");
    assert_eq!(bench.core.explain(&GroupId::new("no")), None);
}
