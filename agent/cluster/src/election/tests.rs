//! Who stands, and when. B leads in the bench; A owns the group.

use super::*;
use crate::{
    entry::{Entry, VotersEntry},
    ids::{Role, VoterId},
    test_bench::{A, ARBITER, B, Bench},
};

const NEVER: [u64; 0] = [];

/// The milliseconds, counted from now, in which the core stood for election.
fn stands(bench: &mut Bench, ms: u64) -> Vec<u64> {
    let stood = |commands: Vec<Command>| commands.contains(&Command::Elect);
    (0..ms).filter(|_| stood(bench.pass_ms(1))).map(|at| at + 1).collect()
}

/// The arbiter, whose log is the longest. Nobody leads, and the others know this term.
fn leaderless(term: u64) -> Bench {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    for peer in bench.view.peers.values_mut() {
        (peer.leader, peer.term, peer.log_index) = (None, term, 4);
    }
    bench
}

/// B falls silent, for the other voter as well.
fn leader_dies(bench: &mut Bench, witness: VoterId) {
    bench.beating.remove(&B);
    bench.report(witness, |r| r.silent = B.bit());
}

#[test]
fn the_arbiter_stands_at_once_and_the_owner_a_step_later() {
    let mut first = Bench::new(ARBITER);
    leader_dies(&mut first, A);
    let mut second = Bench::new(A);
    leader_dies(&mut second, ARBITER);
    let (first, second) = (stands(&mut first, 40), stands(&mut second, 40));
    assert_eq!(first, [22], "the hold is 21.3 ms");
    assert_eq!(second, [27]);
}

#[test]
fn a_longer_log_goes_first() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(A).log_index = 6;
    leader_dies(&mut bench, A);
    assert_eq!(stands(&mut bench, 40), [27]);
}

#[test]
fn attempts_grow_apart_and_never_stop() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.view.raft.leader = None;
    let at = stands(&mut bench, 10_000);
    let gaps: Vec<u64> = at.windows(2).map(|w| w[1] - w[0]).collect();
    // With jitter a pause may be shorter than the one before; the pauses still grow, up to one and a half times the longest.
    assert!(gaps[0] < 100 && gaps.iter().skip(5).all(|g| (500..1_600).contains(g)), "{gaps:?}");
    assert!(at.len() > 8, "{at:?}");
}

#[test]
fn the_back_off_ends_when_a_restarted_voter_is_connected_again() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.view.raft.leader = None;
    stands(&mut bench, 3_000);
    while stands(&mut bench, 1).is_empty() {}
    bench.report(A, |r| r.incarnation += 1);
    assert!(!stands(&mut bench, 30).is_empty());
}

#[test]
fn a_broken_link_to_the_leader_is_no_reason_to_stand() {
    let mut bench = Bench::new(ARBITER);
    bench.beating.remove(&B);
    assert_eq!(stands(&mut bench, 500), NEVER);
}

#[test]
fn nobody_stands_without_a_majority() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.beating.clear();
    bench.pass_ms(15);
    bench.view.raft.leader = None;
    assert_eq!(stands(&mut bench, 500).len(), 0);
}

#[test]
fn a_leader_without_a_lease_or_without_progress_is_replaced() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).holds_lease = false;
    assert!(!stands(&mut bench, 100).is_empty());

    let mut bench = Bench::new(ARBITER);
    let wedge = bench.core.settings().timing.wedge_ns / MILLISECOND;
    bench.wedged.insert(B);
    let at = stands(&mut bench, wedge + 25);
    assert!(at.first().is_some_and(|at| *at >= wedge), "{at:?}");
}

#[test]
fn a_leader_that_says_it_is_none_is_replaced_after_a_moment() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).leader = None;
    bench.settle();
    let at = stands(&mut bench, 30);
    assert!(at.first().is_some_and(|at| (12..=14).contains(at)), "{at:?}");
    // Unless another leads by now.
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).leader = Some(A);
    *bench.peer(A) = crate::view::PeerView { leader: Some(A), term: 2, ..*bench.peer(A) };
    assert_eq!(stands(&mut bench, 500), NEVER);
}

#[test]
fn a_leader_that_is_heard_is_waited_for() {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    assert_eq!(stands(&mut bench, 200), NEVER, "its own beats say that it leads");
}

#[test]
fn a_new_leader_gets_a_hold_to_be_heard() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.pass_ms(100);
    bench.view.raft.term = 2;
    bench.settle();
    let at = stands(&mut bench, 60);
    assert_eq!(at.first(), Some(&22));
}

/// Found by the simulation (5 voters, seed 518): each attempt failed for its old term, and before the next one a candidate with a
/// shorter log had raised the term again.
#[test]
fn a_candidate_that_was_refused_for_its_term_stands_again_soon() {
    let stands = |bench: &mut Bench, ms: u64| bench.pass_ms(ms).iter().filter(|c| **c == Command::Elect).count();
    let mut bench = Bench::new(B);
    bench.view.raft.leader = None;
    bench.peer(ARBITER).leader = None;
    // Many attempts in vain: the pause is long by now.
    assert!(stands(&mut bench, 5_000) > 4);
    bench.view.raft.term += 1;
    while stands(&mut bench, 1) == 0 {}
    bench.view.raft.term += 1;
    bench.settle();
    assert_eq!(stands(&mut bench, 100), 0, "its own candidacy");
    bench.view.raft.term += 5;
    bench.settle();
    let waited = (1..2_000).find(|_| stands(&mut bench, 1) > 0);
    assert!(waited.is_some_and(|ms| ms < 30), "{waited:?}");
    assert_eq!(stands(&mut bench, 100), 0);
}

#[test]
fn a_voter_that_was_removed_stands_after_the_others_since_its_log_may_be_the_longest() {
    let mut bench = Bench::new(ARBITER);
    let fourth = VotersEntry::Admit { voter: VoterId(4), role: Role::Node };
    for what in [fourth, VotersEntry::Both, VotersEntry::Settled, VotersEntry::Remove(ARBITER), VotersEntry::Settled] {
        let last = bench.core.state().change.index;
        bench.apply(&Entry::Voters { last, what });
    }
    assert!(!bench.core.state().voters.contains_key(&ARBITER));
    leader_dies(&mut bench, A);
    assert_eq!(stands(&mut bench, 40), [27], "a step after the owner's turn");
}

/// Found by the simulation (4 voters, seed 683): two candidates with short logs stood in turns, each before the others' wait was over.
#[test]
fn rivals_that_cannot_win_do_not_shut_a_third_out() {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    bench.peer(B).leader = None;
    // Many attempts in vain: the pause is long by now.
    assert!(stands(&mut bench, 5_000).len() > 4);
    while stands(&mut bench, 1).is_empty() {}
    bench.view.raft.term += 1;
    bench.settle();
    let stood = (0..6).any(|_| {
        bench.view.raft.term += 1;
        !bench.settle().is_empty() || !stands(&mut bench, 14).is_empty()
    });
    assert!(stood, "within six terms of others");
}

/// Found by the simulation (3 voters and one to be admitted, seed 7418): whoever refuses a vote for the candidate's log does not take its term,
/// so that two short logs were terms ahead of the long ones, which stood in vain, and seldom.
#[test]
fn a_candidate_whose_raft_is_terms_behind_stands_twice() {
    let mut bench = leaderless(9);
    let first = bench.settle().contains(&Command::Elect) || !stands(&mut bench, 40).is_empty();
    assert!(first && bench.view.raft.term < 8);
    // The answers.
    bench.view.raft.term = 9;
    assert!(bench.settle().contains(&Command::Elect), "the candidacy that counts");
    bench.view.raft.term = 10;
    assert!(!bench.settle().contains(&Command::Elect), "a rival gets the time to win");
}

/// A machine that asks before it stands (`Quorum::elect`) spends no term where its log is too short: others stay ahead of it.
#[test]
fn attempts_grow_apart_also_where_raft_does_not_stand() {
    let mut bench = leaderless(9);
    let at = stands(&mut bench, 10_000);
    assert!((8..30).contains(&at.len()), "{at:?}");
}

#[test]
fn a_candidate_does_not_stand_at_once_against_one_it_has_voted_for() {
    let next = Bench::new(ARBITER).view.raft.term + 1;
    let mut bench = leaderless(next);
    assert!(bench.settle().contains(&Command::Elect) || !stands(&mut bench, 40).is_empty());
    // Its own term, and then that of a rival that got its vote.
    bench.view.raft.term = next;
    bench.settle();
    bench.view.raft.term = next + 1;
    assert!(!bench.settle().contains(&Command::Elect), "the rival gets the time to win");
}
