//! Tests both sides of a leadership handover.

use super::*;
use crate::{
    entry::{Cause, Entry, MoveReason, VotersEntry},
    ids::Role,
    test_bench::{A, ARBITER, B, Bench, messages},
    view::RaftView,
};

const NEVER: [u64; 0] = [];

/// Returns the times at which the core issues the command, in milliseconds from now.
fn times_of(bench: &mut Bench, ms: u64, wanted: &Command) -> Vec<u64> {
    (1..=ms).filter(|_| bench.pass_ms(1).contains(wanted)).collect()
}

/// Returns a core that is the leader.
fn leading(me: VoterId) -> Bench {
    let mut bench = Bench::new(me);
    bench.view.raft.leader = Some(me);
    for peer in bench.view.peers.values_mut() {
        peer.leader = Some(me);
    }
    bench.settle();
    bench
}

#[test]
fn an_owner_that_leads_hands_over_to_the_idle_node() {
    let mut bench = leading(A);
    let aside = Command::StepAside { to: B };
    let mut handover_times = Vec::new();
    for ms in 1..=300 {
        let commands = bench.pass_ms(1);
        if commands.contains(&aside) {
            handover_times.push(ms);
            assert_eq!(messages(&commands), [(B, Message::TakeLeadership { term: 1 })]);
        }
    }
    assert_eq!(handover_times, [200]);
}

#[test]
fn the_leader_resumes_and_backs_off_if_no_successor_is_elected() {
    let mut bench = leading(A);
    let aside = Command::StepAside { to: B };
    bench.pass_ms(250);
    assert_eq!(times_of(&mut bench, 1_100, &Command::ResumeLeadership).len(), 1);
    assert_eq!(times_of(&mut bench, 4_500, &aside), NEVER);
    assert_eq!(times_of(&mut bench, 1_000, &aside).len(), 1);
}

#[test]
fn nothing_is_handed_to_a_voter_that_lags_is_hung_or_not_ready() {
    let aside = Command::StepAside { to: B };
    let arbiter_instead = Command::StepAside { to: ARBITER };
    let mut bench = leading(A);
    bench.peer(B).log_index = 4;
    assert_eq!(times_of(&mut bench, 300, &arbiter_instead).len(), 1);
    let mut bench = leading(A);
    bench.report(B, |r| r.ready = false);
    assert_eq!(times_of(&mut bench, 300, &aside), NEVER);
}

#[test]
fn the_arbiter_hands_over_to_an_idle_node_but_not_to_an_owner() {
    let mut bench = leading(ARBITER);
    assert_eq!(times_of(&mut bench, 1_500, &Command::StepAside { to: B }).len(), 1);
    let mut bench = leading(ARBITER);
    bench.peer(B).log_index = 4;
    bench.report(B, |r| r.ready = false);
    assert!(!bench.pass_ms(2_000).iter().any(|c| matches!(c, Command::StepAside { .. })));
}

#[test]
fn the_voter_that_reaches_more_peers_becomes_leader() {
    let mut bench = leading(B);
    bench.report(ARBITER, |_| {});
    bench.sending.remove(&A);
    let commands = bench.pass_ms(300);
    assert!(commands.contains(&Command::StepAside { to: ARBITER }), "{commands:?}");
}

#[test]
fn nothing_is_handed_over_while_a_move_is_open() {
    let mut bench = leading(A);
    bench.apply(&Entry::Prepare {
        group: crate::test_bench::web(),
        epoch: 1,
        to: B,
        to_incarnation: 1,
        reason: MoveReason::Unspecified,
        forced: false,
    });
    assert_eq!(times_of(&mut bench, 300, &Command::StepAside { to: B }), NEVER);
}

#[test]
fn the_successor_campaigns_repeatedly_until_a_leader_is_elected() {
    let take = Message::TakeLeadership { term: 1 };
    let mut bench = Bench::new(ARBITER);
    let now = bench.now;
    bench.core.on_message(now, B, take.clone());
    assert!(bench.settle().contains(&Command::Elect), "at once");
    assert_eq!(times_of(&mut bench, 500, &Command::Elect).len(), CAMPAIGNS_MAX as usize - 1);

    let mut bench = Bench::new(ARBITER);
    bench.core.on_message(now, B, take.clone());
    bench.settle();
    bench.view.raft = RaftView { leader: Some(ARBITER), term: 2, log_index: 6 };
    bench.settle();
    assert_eq!(times_of(&mut bench, 500, &Command::Elect), NEVER);
    // A late copy of the request has no effect.
    bench.core.on_message(now, B, take);
    assert_eq!(times_of(&mut bench, 500, &Command::Elect), NEVER);
}

#[test]
fn a_handover_waits_while_the_leader_may_be_replacing_an_owner() {
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    bench.pass_ms(40);
    bench.core.on_message(bench.now, B, Message::TakeLeadership { term: 1 });
    assert_eq!(times_of(&mut bench, 200, &Command::Elect), NEVER);
    assert_ne!(times_of(&mut bench, 100, &Command::Elect), NEVER);
}

#[test]
fn an_owner_on_another_machine_is_the_last_choice() {
    let mut bench = leading(A);
    bench.apply(&Entry::Release {
        group: crate::test_bench::web(),
        epoch: 1,
        node: A,
        incarnation: 1,
        reason: Cause::Request,
        grace: false,
    });
    bench.apply(&Entry::Assign { group: crate::test_bench::web(), epoch: 1, to: B, cause: Cause::Request });
    bench.settle();
    bench.stopped(1);
    assert!(!bench.pass_ms(2_000).iter().any(|c| matches!(c, Command::StepAside { .. })), "A is idle now");
}

#[test]
fn a_successor_that_could_not_win_leaves_the_election_to_others() {
    // The owner becomes unreachable during the handover, and B has already appended an entry about
    // that.
    let take = Message::TakeLeadership { term: 1 };
    let mut bench = Bench::new(ARBITER);
    bench.sending.remove(&A);
    bench.pass_ms(100);
    bench.peer(B).log_index = 6;
    let now = bench.now;
    bench.core.on_message(now, B, take);
    assert_eq!(times_of(&mut bench, 300, &Command::Elect), NEVER);
    // The successor's log has caught up.
    bench.view.raft.log_index = 6;
    assert!(!times_of(&mut bench, 100, &Command::Elect).is_empty());
}

#[test]
fn a_leader_that_stepped_aside_delays_its_own_campaign() {
    // Returns the milliseconds from the loss of the leader to this core's campaign.
    let campaign_delay = |mut bench: Bench, other_logs: u64| {
        bench.view.raft = RaftView { leader: None, term: 2, log_index: 5 };
        for peer in bench.view.peers.values_mut() {
            (peer.leader, peer.term, peer.log_index) = (None, 2, other_logs);
        }
        if bench.settle().contains(&Command::Elect) { 0 } else { times_of(&mut bench, 500, &Command::Elect)[0] }
    };
    let aside = |mut bench: Bench| {
        assert_eq!(times_of(&mut bench, 200, &Command::StepAside { to: B }).len(), 1);
        bench
    };
    let bench = leading(A);
    // Voters reject all candidates for this long.
    let hold = bench.core.context(bench.now).hold_ns() / MILLISECOND;
    assert!(campaign_delay(leading(A), 5) < hold);
    assert!(campaign_delay(aside(bench), 5) > hold);
    assert!(campaign_delay(aside(leading(A)), 4) < hold, "nobody else can win");
}

#[test]
fn a_successor_runs_one_campaign_at_a_time() {
    let mut bench = Bench::new(ARBITER);
    let now = bench.now;
    bench.core.on_message(now, B, Message::TakeLeadership { term: 1 });
    assert!(bench.settle().contains(&Command::Elect));
    // Raft is now a candidate, and the old leader's heartbeats no longer claim the leadership.
    bench.view.raft = RaftView { leader: None, term: 2, log_index: 5 };
    for peer in bench.view.peers.values_mut() {
        peer.leader = None;
    }
    assert!(!bench.settle().contains(&Command::Elect));
    assert_eq!(times_of(&mut bench, 25, &Command::Elect).len(), 1);
}

/// A leader that kept stepping aside would never learn that its term is over, and a successor with
/// a long but old log could not win.
#[test]
fn a_leader_with_a_stale_term_does_not_step_aside() {
    let mut bench = leading(A);
    bench.peer(B).term = 5;
    assert_eq!(times_of(&mut bench, 500, &Command::StepAside { to: B }), NEVER);
    bench.peer(B).term = 1;
    assert_eq!(times_of(&mut bench, 500, &Command::StepAside { to: B }).len(), 1);
}

/// If a removed leader never resumed, a successor with a long but old log could not win.
#[test]
fn a_non_voting_leader_resumes_replication_between_handover_attempts() {
    let mut bench = leading(ARBITER);
    let fourth = VotersEntry::Admit { voter: VoterId(4), role: Role::Arbiter };
    for what in [fourth, VotersEntry::Both, VotersEntry::Settled, VotersEntry::Remove(ARBITER), VotersEntry::Settled] {
        let last = bench.core.state().change.index;
        bench.apply(&Entry::Voters { last, what, reason: None });
    }
    assert!(!bench.core.state().voters.contains_key(&ARBITER));
    let (mut spoke_at, mut pauses) = (None, Vec::new());
    for ms in 1..=3_000 {
        for command in bench.pass_ms(1) {
            match command {
                Command::ResumeLeadership => spoke_at = Some(ms),
                Command::StepAside { .. } => pauses.extend(spoke_at.map(|at| ms - at)),
                _ => {}
            }
        }
    }
    assert_eq!(pauses, [200, 200]);
}
