use super::*;
use crate::{
    reachability::{
        situation::MissingMember,
        testing::{GATEWAY, NEIGHBOR, PEER, answers_from, at},
    },
    test_bench::B,
};

fn without_heartbeats() -> Situation {
    Situation { is_up: true, ..Situation::default() }
}

fn with_heartbeats() -> Situation {
    Situation { reaches_member: true, ..without_heartbeats() }
}

fn missing(role: Role) -> Situation {
    Situation { missing: vec![MissingMember { address: PEER, role }], ..without_heartbeats() }
}

/// Runs the test that must be due.
fn test(link: &mut LinkWatch, now: Instant, responders: &[IpAddr]) -> Scope {
    let scope = link.begin_test(now).expect("a test is due");
    link.finish_test(now, Some(&answers_from(responders)));
    scope
}

fn tested(situation: Situation, responders: &[IpAddr]) -> LinkWatch {
    let mut link = LinkWatch::default();
    link.observe(at(0), situation);
    test(&mut link, at(0), responders);
    link
}

#[test]
fn heartbeats_and_the_carrier_decide_without_a_test() {
    let mut link = LinkWatch::default();
    link.observe(at(0), with_heartbeats());
    assert_eq!(link.state(), LinkState::Connected);
    link.observe(at(1), Situation::default());
    assert_eq!(link.state(), LinkState::Down);
    assert_eq!(link.begin_test(at(1)), None);
    link.observe(at(2), without_heartbeats());
    assert_eq!(link.state(), LinkState::Unknown);
}

#[test]
fn missing_heartbeats_only_cause_a_test_which_then_decides() {
    for (responders, expected) in [
        (&[GATEWAY][..], LinkState::Connected),
        (&[PEER], LinkState::Connected),
        (&[NEIGHBOR], LinkState::Partitioned),
        (&[], LinkState::Partitioned),
    ] {
        let mut link = tested(with_heartbeats(), &[GATEWAY]);
        link.observe(at(1), missing(Role::Node));
        assert_eq!(link.state(), LinkState::Connected);
        assert_eq!(test(&mut link, at(1), responders), Scope::Everyone { members: vec![PEER] });
        assert_eq!(link.state(), expected, "{responders:?}");
    }
}

#[test]
fn a_node_whose_test_waits_for_the_budget_does_not_attract_a_group() {
    let mut link = tested(with_heartbeats(), &[GATEWAY]);
    let doubt = Situation { silent_nodes: [B].into(), ..missing(Role::Node) };
    link.observe(at(1), doubt.clone());
    link.begin_test(at(1)).expect("a test is due");
    link.observe(at(100), doubt.clone());
    assert_eq!(link.state(), LinkState::Connected);
    link.observe(at(150), doubt);
    assert_eq!(link.state(), LinkState::Unknown);
}

#[test]
fn a_gateway_that_has_never_answered_leaves_the_decision_to_other_evidence() {
    for (situation, responders, expected) in [
        (without_heartbeats(), &[][..], LinkState::Unknown),
        (missing(Role::Arbiter), &[], LinkState::Unknown),
        (missing(Role::Node), &[], LinkState::Silent),
        (missing(Role::Node), &[NEIGHBOR], LinkState::Connected),
        (Situation { vips_answer: Some(true), ..missing(Role::Node) }, &[], LinkState::Silent),
        (Situation { vips_answer: Some(true), ..without_heartbeats() }, &[], LinkState::Connected),
        (Situation { vips_answer: Some(false), ..without_heartbeats() }, &[], LinkState::Silent),
    ] {
        assert_eq!(tested(situation.clone(), responders).state(), expected, "{situation:?}");
    }
}

#[test]
fn a_lost_gateway_counts_only_if_the_neighbors_are_silent_too() {
    for (responders, expected) in [(&[NEIGHBOR][..], LinkState::Connected), (&[], LinkState::Silent)] {
        let mut link = tested(without_heartbeats(), &[GATEWAY]);
        assert_eq!(test(&mut link, at(1_000), &[]), Scope::Targets);
        assert_eq!(link.state(), LinkState::Connected);
        assert_eq!(test(&mut link, at(1_000), responders), Scope::Everyone { members: Vec::new() });
        assert_eq!(link.state(), expected);
    }
}

#[test]
fn a_silence_is_tested_rapidly_at_first_and_ends_with_any_answer() {
    let mut link = tested(missing(Role::Node), &[]);
    assert_eq!(link.begin_test(at(49)), None);
    test(&mut link, at(50), &[]);
    test(&mut link, at(3_000), &[]);
    assert_eq!(link.begin_test(at(3_999)), None);
    test(&mut link, at(4_000), &[NEIGHBOR]);
    assert_eq!(link.state(), LinkState::Connected);
}

#[test]
fn an_interface_with_heartbeats_is_tested_rarely() {
    let mut link = tested(with_heartbeats(), &[GATEWAY]);
    assert_eq!(link.begin_test(at(9_999)), None);
    assert_eq!(link.begin_test(at(10_000)), Some(Scope::Targets));
}

#[test]
fn the_silence_of_another_node_causes_a_full_test() {
    let mut link = tested(without_heartbeats(), &[GATEWAY]);
    link.observe(at(1), Situation { silent_nodes: [B].into(), ..without_heartbeats() });
    assert_eq!(link.begin_test(at(1)), Some(Scope::Everyone { members: Vec::new() }));
}

#[test]
fn a_test_during_which_the_situation_has_changed_is_repeated() {
    let mut link = tested(with_heartbeats(), &[GATEWAY]);
    link.begin_test(at(10_000));
    link.observe(at(10_001), missing(Role::Node));
    assert_eq!(link.begin_test(at(10_001)), None);
    link.finish_test(at(10_120), Some(&answers_from(&[])));
    assert_eq!(link.state(), LinkState::Connected);
    assert!(link.begin_test(at(10_120)).is_some());
}

#[test]
fn another_nodes_report_does_not_postpone_the_verdict() {
    let mut link = tested(with_heartbeats(), &[GATEWAY]);
    link.observe(at(1), missing(Role::Node));
    link.begin_test(at(1));
    link.observe(at(100), Situation { silent_nodes: [B].into(), ..missing(Role::Node) });
    assert!(link.is_alerted(at(299)) && !link.is_alerted(at(300)));
    link.finish_test(at(121), Some(&answers_from(&[])));
    assert_eq!(link.state(), LinkState::Partitioned);
    assert!(link.begin_test(at(121)).is_some());
}

#[test]
fn old_evidence_does_not_attract_the_group_of_a_silent_owner() {
    let probed = Situation { vips_answer: Some(true), ..without_heartbeats() };
    let mut link = tested(probed.clone(), &[GATEWAY]);
    link.observe(at(1), Situation { silent_nodes: [B].into(), ..probed });
    for now in [1, 2] {
        test(&mut link, at(now), &[]);
        assert_eq!(link.state(), LinkState::Unknown);
    }
}

#[test]
fn an_interface_that_cannot_be_tested_is_not_silent() {
    let mut link = tested(missing(Role::Node), &[]);
    link.begin_test(at(50));
    link.finish_test(at(50), None);
    assert_eq!(link.state(), LinkState::Unknown);
}

#[test]
fn a_target_is_lost_only_while_it_is_asked_and_silent() {
    assert_eq!(Targets::Absent.after(None), Targets::Absent);
    assert_eq!(Targets::Lost.after(Some(false)), Targets::Lost);
    assert_eq!(Targets::Lost.after(Some(true)), Targets::HaveAnswered);
    assert_eq!(Targets::Lost.after(None), Targets::HaveAnswered);
}

#[test]
fn a_test_that_has_waited_for_the_budget_is_repeated_as_if_it_had_not() {
    let mut link = LinkWatch::default();
    link.observe(at(0), missing(Role::Node));
    link.begin_test(at(0)).unwrap();
    link.finish_test(at(900), Some(&answers_from(&[PEER])));
    assert_eq!(link.state(), LinkState::Connected);
    assert_eq!([999, 1_000].map(|now| link.begin_test(at(now)).is_some()), [false, true]);
}
