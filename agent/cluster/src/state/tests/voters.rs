//! Changes of voters and lease: from the old through both to the new, each step a compare-and-set on the last.

use super::*;
use crate::entry::{Attribute, SeatEntry};

const FOURTH: VoterId = VoterId(4);

fn step(last: Index, what: VotersEntry) -> Entry {
    Entry::Voters { last, what }
}

fn admit(last: Index) -> Entry {
    step(last, VotersEntry::Admit { voter: FOURTH, role: Role::Node })
}

/// Four voters, the last change settled; it was entry 8.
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
    assert_eq!(open.change.passing(), Some((FOURTH, MembershipPhase::Joins)));
    assert_eq!(refused(&open, &step(6, VotersEntry::Lease(60))), Refusal::ChangeOpen);
    assert_eq!(refused(&open, &step(6, VotersEntry::Settled)), Refusal::OtherChange, "both come between");
    let both = applied(&open, &[step(6, VotersEntry::Both)]);
    assert_eq!(refused(&both, &step(6, VotersEntry::Settled)), Refusal::OtherChange);
    assert_eq!(refused(&both, &step(7, VotersEntry::Remove(FOURTH))), Refusal::ChangeOpen);
    let settled = applied(&both, &[step(7, VotersEntry::Settled)]);
    assert_eq!(settled.change, Change { index: 7, open: None });
    assert_eq!(refused(&settled, &step(7, VotersEntry::Settled)), Refusal::OtherChange);
    assert_eq!(applied(&settled, &[step(7, VotersEntry::Lease(60))]).change.index, 9);
}

#[test]
fn while_a_voter_comes_or_goes_a_majority_is_one_of_both_lists() {
    let majority_of = |list: u16, of: u16| (list & of).count_ones() > of.count_ones() / 2;
    for voters in 3..=VoterId::MAX {
        let all: Vec<_> = (1..=voters).map(|id| (VoterId(id), Role::Node)).collect();
        let passing = VoterId(voters);
        for passage in [MembershipPhase::Comes, MembershipPhase::Leaves] {
            if (voters, passage) == (3, MembershipPhase::Comes) {
                // Two machines had no majority before.
                continue;
            }
            let mut state = State::default();
            state.apply(1, &Entry::Configure { voters: all.clone(), groups: Vec::new(), lease_ns: 50 }).unwrap();
            state.change.open = Some(Open { lease_ns: 50, passing: Some((passing, passage)) });
            let with = all.iter().fold(0, |mask, (voter, _)| mask | voter.bit());
            let without = with & !passing.bit();
            for some in (0..=with).filter(|some| some & !with == 0) {
                let some_of: Vec<VoterId> = all.iter().map(|(v, _)| *v).filter(|v| some & v.bit() != 0).collect();
                let enough = state.counted(&some_of) >= state.majority();
                assert_eq!(enough, majority_of(some, with) && majority_of(some, without), "{voters} {some:b}");
            }
        }
    }
}

#[test]
fn with_a_third_voter_two_machines_are_no_pair_any_more() {
    let voters = vec![(A, Role::Node), (B, Role::Node)];
    let seat = |what| Entry::Seat(what);
    let alone = SeatEntry::Alone { node: A, other: B, incarnation: 1, left: false, forced: false };
    let pair = applied(
        &State::default(),
        &[Entry::Configure { voters, groups: vec![web()], lease_ns: 50 }, barrier(A, 1), barrier(B, 1), seat(alone)],
    );
    assert_eq!(refused(&pair, &step(0, VotersEntry::Remove(B))), Refusal::TooFewVoters(B));
    let joins =
        applied(&pair, &[step(0, VotersEntry::Admit { voter: ARBITER, role: Role::Arbiter }), barrier(ARBITER, 1)]);
    assert!(joins.keeps_own_lease() && joins.alone_but(B).is_some() && joins.alone_but(ARBITER).is_none());
    let both = applied(&joins, &[step(5, VotersEntry::Both)]);
    // Its lease counts by two of the three, and who is alone is still said.
    assert_eq!((both.pair(), both.keeps_own_lease(), both.majority()), (Some([A, B]), false, 2));
    assert_eq!(both.counted(&[A, ARBITER]), 2);
    assert!(applied(&both, &[seat(SeatEntry::Pair)]).alone.is_none() && both.alone.is_some());
    let three = applied(&both, &[step(7, VotersEntry::Settled)]);
    assert_eq!((three.pair(), three.alone), (None, None));
    assert_eq!(refused(&three, &seat(alone)), Refusal::OtherSeat);
}

#[test]
fn once_the_third_voter_vacates_nobody_is_lost_by_promises() {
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
fn who_was_admitted_counts_from_both_on_and_only_from_its_barrier() {
    let joins = applied(&owned(), &[admit(0)]);
    let promised = |incarnation| lost(A, 0, &[(B, 1), (FOURTH, incarnation)], &[(1, Some(B))]);
    assert_eq!(refused(&joins, &promised(1)), Refusal::StaleIncarnation(FOURTH));
    let joins = applied(&joins, &[barrier(FOURTH, 1)]);
    assert!(matches!(refused(&joins, &promised(1)), Refusal::NoMajority { promised: 1, needed: 2, .. }));
    let both = applied(&joins, &[step(6, VotersEntry::Both)]);
    // Of four it takes three; what the others promised before still counts.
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
fn nobody_is_removed_who_still_has_something_or_without_whom_there_are_too_few() {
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
fn nobody_is_given_a_group_while_it_comes_or_goes() {
    let joins = applied(&owned(), &[admit(0), barrier(FOURTH, 1)]);
    assert_eq!(refused(&joins, &prepare(1, FOURTH, 1)), Refusal::ChangeOpen);
    let leaves = applied(&four(), &[step(8, VotersEntry::Remove(B))]);
    assert_eq!(refused(&leaves, &prepare(1, B, 1)), Refusal::ChangeOpen);
    let all = lost(A, 0, &[(B, 1), (ARBITER, 1), (FOURTH, 7)], &[(1, Some(B))]);
    assert_eq!(applied(&leaves, &[all]).groups[&web()].owner, None);
}

#[test]
fn a_number_keeps_its_starts_and_comes_back_with_nothing_acknowledged() {
    let gone = applied(&four(), &[step(8, VotersEntry::Remove(FOURTH)), step(10, VotersEntry::Settled)]);
    assert_eq!((gone.incarnation(FOURTH), gone.newest_incarnation(FOURTH)), (None, Some(7)));
    assert_eq!(refused(&gone, &barrier(FOURTH, 8)), Refusal::UnknownVoter(FOURTH));
    let back = applied(&gone, &[admit(10)]);
    assert_eq!(back.concluded(FOURTH), Some(12));
    // A wiped disk counts from one again.
    assert_eq!(refused(&back, &barrier(FOURTH, 1)), Refusal::StaleIncarnation(FOURTH));
    let back = applied(&back, &[barrier(FOURTH, 8)]);
    assert_eq!(back.incarnation(FOURTH), Some(8));
    // An admission is taken back without waiting for anybody: it never counted.
    let gone = applied(&back, &[step(12, VotersEntry::Remove(FOURTH))]);
    assert_eq!((gone.voters.len(), gone.change.open, gone.newest_incarnation(FOURTH)), (3, None, Some(8)));
}

#[test]
fn what_was_ordered_about_a_voter_and_what_its_agents_remember_go_with_it() {
    let db = || GroupId::new("db");
    let back = |node| Loan { home: node, until: 9 };
    let mut state = four();
    state.standing.lent = [(web(), back(FOURTH)), (db(), back(B))].into();
    state.standing.bans = [(web(), [(FOURTH, None)].into()), (db(), [(FOURTH, None), (B, None)].into())].into();
    let booted = |node| Entry::Attribute(Attribute::Booted { node, boot: "one".into() });
    let state = applied(&state, &[booted(A), booted(FOURTH), step(8, VotersEntry::Remove(FOURTH))]);
    assert!(state.banned(&web(), FOURTH), "it is still on its way out");
    let gone = applied(&state, &[step(12, VotersEntry::Settled)]);
    assert_eq!(gone.standing.lent, [(db(), back(B))].into());
    assert_eq!(gone.standing.bans, [(db(), [(B, None)].into())].into());
    assert!(gone.attributes.nodes.keys().eq([&A]));
}

#[test]
fn a_state_of_an_earlier_version_is_read_and_one_without_changes_says_nothing_new() {
    let text = serde_json::to_string(&owned()).unwrap();
    assert!(!text.contains("change") && !text.contains("former"), "{text}");
    assert_eq!(serde_json::from_str::<State>(&text).unwrap(), owned());
}
