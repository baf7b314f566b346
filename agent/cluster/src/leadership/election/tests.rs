//! Tests which voter starts an election, and when. B is the leader, and A owns the group.

use super::*;
use crate::{
    entry::{Entry, VotersEntry},
    ids::{Role, VoterId},
    test_bench::{A, ARBITER, B, Bench},
};

const NEVER: [u64; 0] = [];

/// Returns the times at which the core starts an election, in milliseconds from now.
fn campaign_times(bench: &mut Bench, ms: u64) -> Vec<u64> {
    let stood = |commands: Vec<Command>| commands.contains(&Command::Elect);
    (0..ms).filter(|_| stood(bench.pass_ms(1))).map(|at| at + 1).collect()
}

/// Returns the arbiter, whose log is the longest. There is no leader, and the other voters know
/// `term`.
fn leaderless(term: u64) -> Bench {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    for peer in bench.view.peers.values_mut() {
        (peer.leader, peer.term, peer.log_index) = (None, term, 4);
    }
    bench
}

/// Makes B unreachable for this core and for `witness`.
fn leader_dies(bench: &mut Bench, witness: VoterId) {
    bench.sending.remove(&B);
    bench.report(witness, |r| r.unreachable = B.bit());
}

#[test]
fn the_arbiter_campaigns_immediately_and_the_owner_one_step_later() {
    let mut first = Bench::new(ARBITER);
    leader_dies(&mut first, A);
    let mut second = Bench::new(A);
    leader_dies(&mut second, ARBITER);
    let (first, second) = (campaign_times(&mut first, 40), campaign_times(&mut second, 40));
    assert_eq!(first, [22], "the hold is 21.3 ms");
    assert_eq!(second, [27]);
}

#[test]
fn a_fenced_node_campaigns_only_in_the_joint_phase_and_with_the_longer_log() {
    let campaigns = |third, partner_lag| {
        let mut bench = Bench::new(B);
        bench.view.raft.leader = None;
        (bench.view.tie_breaker.alone, bench.view.tie_breaker.third) = (Some(A), third);
        bench.view.peers.values_mut().for_each(|peer| peer.leader = None);
        bench.peer(A).log_index = bench.view.raft.log_index - partner_lag;
        !campaign_times(&mut bench, 100).is_empty()
    };
    assert!(campaigns(ThirdVote::Joint, 1));
    assert!(!campaigns(ThirdVote::Joint, 0));
    assert!(!campaigns(ThirdVote::TieBreaker, 1));
}

#[test]
fn a_node_campaigns_if_its_log_says_that_its_partner_is_alone_and_the_partner_denies_it() {
    for is_alone in [false, true] {
        let mut bench = Bench::new(B);
        bench.view.raft.leader = None;
        (bench.view.tie_breaker.alone, bench.view.tie_breaker.third) = (Some(A), ThirdVote::TieBreaker);
        bench.view.peers.values_mut().for_each(|peer| peer.leader = None);
        (bench.peer(A).limits_lease, bench.peer(A).is_alone) = (true, is_alone);
        assert_eq!(campaign_times(&mut bench, 100).is_empty(), is_alone);
    }
}

#[test]
fn a_longer_log_goes_first() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(A).log_index = 6;
    leader_dies(&mut bench, A);
    assert_eq!(campaign_times(&mut bench, 40), [27]);
}

#[test]
fn campaigns_back_off_and_never_stop() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.view.raft.leader = None;
    let at = campaign_times(&mut bench, 10_000);
    let gaps: Vec<u64> = at.windows(2).map(|w| w[1] - w[0]).collect();
    // With jitter, a delay may be shorter than the one before. The delays still grow, up to 1.5
    // times the maximum backoff.
    assert!(gaps[0] < 100 && gaps.iter().skip(5).all(|g| (500..1_600).contains(g)), "{gaps:?}");
    assert!(at.len() > 8, "{at:?}");
}

#[test]
fn the_back_off_ends_when_a_restarted_voter_is_connected_again() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.view.raft.leader = None;
    campaign_times(&mut bench, 3_000);
    while campaign_times(&mut bench, 1).is_empty() {}
    bench.report(A, |r| r.incarnation += 1);
    assert!(!campaign_times(&mut bench, 30).is_empty());
}

#[test]
fn a_broken_link_to_the_leader_starts_no_election() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&B);
    assert_eq!(campaign_times(&mut bench, 500), NEVER);
}

#[test]
fn no_election_starts_without_a_reachable_majority() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.sending.clear();
    bench.pass_ms(15);
    bench.view.raft.leader = None;
    assert_eq!(campaign_times(&mut bench, 500).len(), 0);
}

#[test]
fn a_leader_without_a_lease_or_without_progress_is_replaced() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).holds_lease = false;
    assert!(!campaign_times(&mut bench, 100).is_empty());

    let mut bench = Bench::new(ARBITER);
    let hang_ms = bench.core.settings().timing.hang_timeout_ns / MILLISECOND;
    bench.hung.insert(B);
    let at = campaign_times(&mut bench, hang_ms + 25);
    assert!(at.first().is_some_and(|at| *at >= hang_ms), "{at:?}");
}

#[test]
fn a_leader_that_denies_its_leadership_is_replaced_after_a_delay() {
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).leader = None;
    bench.settle();
    let at = campaign_times(&mut bench, 30);
    assert!(at.first().is_some_and(|at| (12..=14).contains(at)), "{at:?}");
    // There is no election if another voter has become the leader.
    let mut bench = Bench::new(ARBITER);
    bench.peer(B).leader = Some(A);
    *bench.peer(A) = crate::view::PeerView { leader: Some(A), term: 2, ..*bench.peer(A) };
    assert_eq!(campaign_times(&mut bench, 500), NEVER);
}

#[test]
fn no_election_starts_while_a_reachable_peer_claims_leadership() {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    assert_eq!(campaign_times(&mut bench, 200), NEVER, "the leader's heartbeats claim the leadership");
}

#[test]
fn a_new_leader_has_a_grace_period_of_one_hold() {
    let mut bench = Bench::new(ARBITER);
    leader_dies(&mut bench, A);
    bench.pass_ms(100);
    bench.view.raft.term = 2;
    bench.settle();
    let at = campaign_times(&mut bench, 60);
    assert_eq!(at.first(), Some(&22));
}

/// Each attempt fails for its old term, and a candidate with a shorter log raises the term again
/// before the next attempt.
#[test]
fn a_candidate_rejected_for_its_term_retries_soon() {
    let campaign_times =
        |bench: &mut Bench, ms: u64| bench.pass_ms(ms).iter().filter(|c| **c == Command::Elect).count();
    let mut bench = Bench::new(B);
    bench.view.raft.leader = None;
    bench.peer(ARBITER).leader = None;
    // After many failed attempts, the backoff is long.
    assert!(campaign_times(&mut bench, 5_000) > 4);
    bench.view.raft.term += 1;
    while campaign_times(&mut bench, 1) == 0 {}
    bench.view.raft.term += 1;
    bench.settle();
    assert_eq!(campaign_times(&mut bench, 100), 0, "its own candidacy");
    bench.view.raft.term += 5;
    bench.settle();
    let waited = (1..2_000).find(|_| campaign_times(&mut bench, 1) > 0);
    assert!(waited.is_some_and(|ms| ms < 30), "{waited:?}");
    assert_eq!(campaign_times(&mut bench, 100), 0);
}

#[test]
fn a_removed_voter_campaigns_last() {
    let mut bench = Bench::new(ARBITER);
    let fourth = VotersEntry::Admit { voter: VoterId(4), role: Role::Node };
    for what in [fourth, VotersEntry::Both, VotersEntry::Settled, VotersEntry::Remove(ARBITER), VotersEntry::Settled] {
        let last = bench.core.state().change.index;
        bench.apply(&Entry::Voters { last, what, reason: None });
    }
    assert!(!bench.core.state().voters.contains_key(&ARBITER));
    leader_dies(&mut bench, A);
    assert_eq!(campaign_times(&mut bench, 40), [27], "a step after the owner's turn");
}

/// Two candidates with short logs campaign in turns, each before the wait of the others has ended.
#[test]
fn candidates_that_cannot_win_do_not_starve_a_third() {
    let mut bench = Bench::new(ARBITER);
    bench.view.raft.leader = None;
    bench.peer(B).leader = None;
    // After many failed attempts, the backoff is long.
    assert!(campaign_times(&mut bench, 5_000).len() > 4);
    while campaign_times(&mut bench, 1).is_empty() {}
    bench.view.raft.term += 1;
    bench.settle();
    let stood = (0..6).any(|_| {
        bench.view.raft.term += 1;
        !bench.settle().is_empty() || !campaign_times(&mut bench, 14).is_empty()
    });
    assert!(stood, "within six terms of others");
}

/// A voter that rejects a candidate for its log does not adopt the candidate's term. Two voters
/// with short logs can therefore be several terms ahead of those that could win.
#[test]
fn a_candidate_that_is_several_terms_behind_campaigns_twice() {
    let mut bench = leaderless(9);
    let first = bench.settle().contains(&Command::Elect) || !campaign_times(&mut bench, 40).is_empty();
    assert!(first && bench.view.raft.term < 8);
    // The responses teach Raft the newest term.
    bench.view.raft.term = 9;
    assert!(bench.settle().contains(&Command::Elect), "the candidacy that counts");
    bench.view.raft.term = 10;
    assert!(!bench.settle().contains(&Command::Elect), "a rival gets the time to win");
}

/// A candidate whose pre-vote (`Quorum::elect`) fails for its short log does not increase its term,
/// so others stay ahead of it.
#[test]
fn campaigns_back_off_even_if_the_term_does_not_increase() {
    let mut bench = leaderless(9);
    let at = campaign_times(&mut bench, 10_000);
    assert!((8..30).contains(&at.len()), "{at:?}");
}

#[test]
fn a_candidate_waits_after_voting_for_a_rival() {
    let next = Bench::new(ARBITER).view.raft.term + 1;
    let mut bench = leaderless(next);
    assert!(bench.settle().contains(&Command::Elect) || !campaign_times(&mut bench, 40).is_empty());
    // Raft moves to this candidate's term, and then to that of a rival for which it has voted.
    bench.view.raft.term = next;
    bench.settle();
    bench.view.raft.term = next + 1;
    assert!(!bench.settle().contains(&Command::Elect), "the rival gets the time to win");
}

#[test]
fn candidates_take_turns_after_a_split_vote_on_slow_disks_and_links() {
    let round_trip = 2 * Bench::new(A).core.settings().timing.interval_ns;
    let retries = [A, ARBITER].map(|me| {
        let mut bench = Bench::new(me);
        bench.view.delays.measured.round_trip = round_trip;
        bench.view.raft.leader = None;
        bench.view.peers.values_mut().for_each(|peer| peer.leader = None);
        bench.settle();
        while !bench.pass_ms(1).contains(&Command::Elect) {}
        bench.view.progress.is_writing = true;
        for _ in 0..500 {
            assert!(!bench.settle().contains(&Command::Elect));
            bench.pass_ms(1);
        }
        bench.view.progress.is_writing = false;
        campaign_times(&mut bench, 500)[0] * MILLISECOND
    });
    assert!(retries[0].abs_diff(retries[1]) >= round_trip, "{retries:?}");
}

#[test]
fn the_tie_breaker_ends_the_backoff() {
    let mut bench = leaderless(1);
    assert!(campaign_times(&mut bench, 3_000).len() > 5);
    while campaign_times(&mut bench, 1).is_empty() {}
    bench.view.tie_breaker.mine = true;
    assert!(bench.settle().contains(&Command::Elect));
}
