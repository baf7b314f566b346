//! Tests changes of the membership and the lease duration. Each step is a compare-and-set on the
//! previous one.

use super::*;
use crate::{
    entry::{Attribute, TieBreakerEntry},
    time::WallTime,
};

const FOURTH: VoterId = VoterId(4);

fn step(last: Index, what: VotersEntry) -> Entry {
    Entry::Voters { last, what, reason: None }
}

fn admit(last: Index) -> Entry {
    step(last, VotersEntry::Admit { voter: FOURTH, role: Role::Node })
}

/// Returns four voters. The last change, entry 8, is settled.
fn four() -> State {
    applied(&owned(), &[admit(0), barrier(FOURTH, 7), step(6, VotersEntry::Both), step(8, VotersEntry::Settled)])
}

#[test]
fn a_change_waits_until_the_one_before_it_is_settled() {
    let state = owned();
    assert_eq!(refused(&state, &step(0, VotersEntry::Settled)), Refusal::OtherChange);
    assert_eq!(refused(&state, &step(0, VotersEntry::Both)), Refusal::OtherChange);
    assert_eq!(refused(&state, &admit(3)), Refusal::OtherChange);
    let open = applied(&state, &[admit(0)]);
    assert_eq!(open.change.changing_voter(), Some((FOURTH, MembershipPhase::Admitted)));
    assert_eq!(refused(&open, &step(6, VotersEntry::Lease(60))), Refusal::ChangeOpen);
    assert_eq!(refused(&open, &step(6, VotersEntry::Settled)), Refusal::OtherChange, "`both` must come first");
    let both = applied(&open, &[step(6, VotersEntry::Both)]);
    assert_eq!(refused(&both, &step(6, VotersEntry::Settled)), Refusal::OtherChange);
    assert_eq!(refused(&both, &step(7, VotersEntry::Remove(FOURTH))), Refusal::ChangeOpen);
    let settled = applied(&both, &[step(7, VotersEntry::Settled)]);
    assert_eq!(settled.change, Change { index: 7, open: None });
    assert_eq!(refused(&settled, &step(7, VotersEntry::Settled)), Refusal::OtherChange);
    assert_eq!(applied(&settled, &[step(7, VotersEntry::Lease(60))]).change.index, 9);
}

#[test]
fn a_majority_during_a_change_is_a_majority_of_both_lists() {
    let majority_of = |list: u16, of: u16| (list & of).count_ones() > of.count_ones() / 2;
    for voters in 3..=VoterId::MAX {
        let all: Vec<_> = (1..=voters).map(|id| (VoterId(id), Role::Node)).collect();
        let changing = VoterId(voters);
        for phase in [MembershipPhase::Joining, MembershipPhase::Leaving] {
            if (voters, phase) == (3, MembershipPhase::Joining) {
                // Two nodes had no majority rule before the change.
                continue;
            }
            let mut state = State::default();
            state.apply(1, &Entry::Configure { voters: all.clone(), groups: Vec::new(), lease_ns: 50 }).unwrap();
            state.change.open = Some(OpenChange { lease_ns: 50, changing_voter: Some((changing, phase)) });
            let with = all.iter().fold(0, |mask, (voter, _)| mask | voter.bit());
            let without = with & !changing.bit();
            for some in (0..=with).filter(|some| some & !with == 0) {
                let some_of: Vec<VoterId> = all.iter().map(|(v, _)| *v).filter(|v| some & v.bit() != 0).collect();
                let enough = state.count_votes(&some_of) >= state.majority();
                assert_eq!(enough, majority_of(some, with) && majority_of(some, without), "{voters} {some:b}");
            }
        }
    }
}

#[test]
fn adding_a_third_voter_ends_the_pair() {
    let voters = vec![(A, Role::Node), (B, Role::Node)];
    let tie_breaker = |what| Entry::TieBreaker(what);
    let alone = TieBreakerEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: false, grace: false };
    let pair = applied(
        &State::default(),
        &[
            Entry::Configure { voters, groups: vec![web()], lease_ns: 50 },
            barrier(A, 1),
            barrier(B, 1),
            tie_breaker(alone),
        ],
    );
    assert_eq!(refused(&pair, &step(0, VotersEntry::Remove(B))), Refusal::TooFewVoters(B));
    let joins =
        applied(&pair, &[step(0, VotersEntry::Admit { voter: ARBITER, role: Role::Arbiter }), barrier(ARBITER, 1)]);
    assert!(
        joins.keeps_own_lease() && joins.peer_running_alone(B).is_some() && joins.peer_running_alone(ARBITER).is_none()
    );
    let both = applied(&joins, &[step(5, VotersEntry::Both)]);
    // The lease now needs two of the three voters, but the state still records who is alone.
    assert_eq!((both.pair(), both.keeps_own_lease(), both.majority()), (Some([A, B]), false, 2));
    assert_eq!(both.count_votes(&[A, ARBITER]), 2);
    assert!(applied(&both, &[tie_breaker(TieBreakerEntry::Pair)]).alone.is_none() && both.alone.is_some());
    let three = applied(&both, &[step(7, VotersEntry::Settled)]);
    assert_eq!((three.pair(), three.alone), (None, None));
    assert_eq!(refused(&three, &tie_breaker(alone)), Refusal::OtherTieBreaker);
}

#[test]
fn no_conclusion_reaches_a_majority_after_vacate() {
    assert_eq!(refused(&owned(), &step(0, VotersEntry::Vacate(B))), Refusal::TooFewVoters(B));
    assert_eq!(refused(&four(), &step(8, VotersEntry::Vacate(ARBITER))), Refusal::TooFewVoters(ARBITER));
    let vacates = applied(&owned(), &[step(0, VotersEntry::Vacate(ARBITER))]);
    assert_eq!((vacates.pair(), vacates.keeps_own_lease()), (Some([A, B]), true));
    let promised = |last| lost(A, last, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))]);
    assert_eq!(refused(&vacates, &promised(0)), Refusal::OtherRound(A));
    assert!(matches!(refused(&vacates, &promised(6)), Refusal::NoMajority { promised: 1, needed: 2, .. }));
    let pair = applied(&vacates, &[step(6, VotersEntry::Settled)]);
    assert_eq!((pair.pair(), pair.voters.len(), pair.newest_incarnation(ARBITER)), (Some([A, B]), 2, Some(1)));
}

#[test]
fn an_admitted_voter_counts_only_after_both_and_its_barrier() {
    let joins = applied(&owned(), &[admit(0)]);
    let promised = |incarnation| lost(A, 0, &[(B, 1), (FOURTH, incarnation)], &[(1, Some(B))]);
    assert_eq!(refused(&joins, &promised(1)), Refusal::StaleIncarnation(FOURTH));
    let joins = applied(&joins, &[barrier(FOURTH, 1)]);
    assert!(matches!(refused(&joins, &promised(1)), Refusal::NoMajority { promised: 1, needed: 2, .. }));
    let both = applied(&joins, &[step(6, VotersEntry::Both)]);
    // A majority of four is three. The earlier promises of the others still count.
    assert!(matches!(refused(&both, &promised(1)), Refusal::NoMajority { promised: 2, needed: 3, .. }));
    let all = lost(A, 0, &[(B, 1), (ARBITER, 1), (FOURTH, 1)], &[(1, Some(B))]);
    assert_eq!(applied(&both, &[all]).groups[&web()].owner, Some(B));
}

#[test]
fn a_longer_lease_voids_what_was_promised_for_a_shorter_one() {
    let state = applied(&owned(), &[step(0, VotersEntry::Lease(90))]);
    assert!(state.voters.values().all(|v| v.concluded == 6));
    let late = lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))]);
    assert_eq!(refused(&state, &late), Refusal::OtherRound(A));
}

#[test]
fn holds_are_for_the_longer_lease_until_a_shorter_one_is_settled() {
    let shorter = applied(&owned(), &[step(0, VotersEntry::Lease(20))]);
    assert_eq!((shorter.lease_ns, shorter.longest_lease_ns()), (20, 50));
    let settled = applied(&shorter, &[step(6, VotersEntry::Settled)]);
    assert_eq!((settled.lease_ns, settled.longest_lease_ns()), (20, 20));
    let longer = applied(&settled, &[step(6, VotersEntry::Lease(90))]);
    assert_eq!(longer.longest_lease_ns(), 90);
}

#[test]
fn removal_is_refused_for_a_voter_in_use_or_if_too_few_remain() {
    assert_eq!(refused(&owned(), &step(0, VotersEntry::Remove(B))), Refusal::TooFewVoters(B));
    assert_eq!(refused(&owned(), &step(0, VotersEntry::Remove(NOBODY))), Refusal::UnknownVoter(NOBODY));
    let four = four();
    assert_eq!(refused(&four, &step(8, VotersEntry::Remove(A))), Refusal::StillNeeded(A));
    let moving = applied(&four, &[prepare(1, B, 1)]);
    assert_eq!(refused(&moving, &step(8, VotersEntry::Remove(B))), Refusal::StillNeeded(B));
    let leaves = applied(&moving, &[step(8, VotersEntry::Remove(ARBITER))]);
    assert_eq!((leaves.voters.len(), leaves.majority()), (4, 3));
    assert_eq!(applied(&leaves, &[step(11, VotersEntry::Settled)]).voters.len(), 3);
}

#[test]
fn a_joining_or_leaving_voter_is_assigned_no_group() {
    let joins = applied(&owned(), &[admit(0), barrier(FOURTH, 1)]);
    assert_eq!(refused(&joins, &prepare(1, FOURTH, 1)), Refusal::ChangeOpen);
    let leaves = applied(&four(), &[step(8, VotersEntry::Remove(B))]);
    assert_eq!(refused(&leaves, &prepare(1, B, 1)), Refusal::ChangeOpen);
    let all = lost(A, 0, &[(B, 1), (ARBITER, 1), (FOURTH, 7)], &[(1, Some(B))]);
    assert_eq!(applied(&leaves, &[all]).groups[&web()].owner, None);
}

#[test]
fn a_readmitted_voter_keeps_its_incarnation_and_gets_a_new_floor() {
    let gone = applied(&four(), &[step(8, VotersEntry::Remove(FOURTH)), step(10, VotersEntry::Settled)]);
    assert_eq!((gone.incarnation(FOURTH), gone.newest_incarnation(FOURTH)), (None, Some(7)));
    assert_eq!(refused(&gone, &barrier(FOURTH, 8)), Refusal::UnknownVoter(FOURTH));
    let back = applied(&gone, &[admit(10)]);
    assert_eq!(back.concluded(FOURTH), Some(12));
    // A machine with a wiped disk starts again at incarnation 1.
    assert_eq!(refused(&back, &barrier(FOURTH, 1)), Refusal::StaleIncarnation(FOURTH));
    let back = applied(&back, &[barrier(FOURTH, 8)]);
    assert_eq!(back.incarnation(FOURTH), Some(8));
    // An admission is canceled immediately, because the voter never counted.
    let gone = applied(&back, &[step(12, VotersEntry::Remove(FOURTH))]);
    assert_eq!((gone.voters.len(), gone.change.open, gone.newest_incarnation(FOURTH)), (3, None, Some(8)));
}

#[test]
fn removing_a_voter_removes_its_directives_and_attributes() {
    let db = || GroupId::new("db");
    let back = |node| TemporaryMove { origin: node, until: WallTime::from_unix_seconds(9) };
    let mut state = four();
    state.directives.temporary_moves = [(web(), back(FOURTH)), (db(), back(B))].into();
    state.directives.bans = [(web(), [(FOURTH, None)].into()), (db(), [(FOURTH, None), (B, None)].into())].into();
    let booted = |node| Entry::Attribute(Attribute::Booted { node, boot: "one".into() });
    let state = applied(&state, &[booted(A), booted(FOURTH), step(8, VotersEntry::Remove(FOURTH))]);
    assert!(state.banned(&web(), FOURTH), "it is still on its way out");
    let gone = applied(&state, &[step(12, VotersEntry::Settled)]);
    assert_eq!(gone.directives.temporary_moves, [(db(), back(B))].into());
    assert_eq!(gone.directives.bans, [(db(), [(B, None)].into())].into());
    assert!(gone.attributes.nodes.keys().eq([&A]));
}

#[test]
fn a_state_without_membership_changes_serializes_as_in_earlier_versions() {
    let text = serde_json::to_string(&owned()).unwrap();
    assert!(!text.contains("change") && !text.contains("former"), "{text}");
    assert_eq!(serde_json::from_str::<State>(&text).unwrap(), owned());
}
