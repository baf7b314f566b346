//! The phases of the engine on node A. Its clock is independent of the core's.

use super::*;
use crate::{
    entry::Entry,
    test_bench::{A, ARBITER, B, Bench},
    time::{WallTime, nanos},
};

struct Case {
    bench: Bench,
    engine: Engine,
    local: Installation,
    revision: Box<Revision>,
}

fn at(seconds: u64) -> Instant {
    Instant::BOOT + Duration::from_secs(seconds)
}

fn revision(members: &[VoterId], purpose: Purpose) -> Revision {
    let health_timeout_ns = nanos(Duration::from_secs(10));
    Revision {
        number: 1,
        previous: Some(String::new()),
        members: members.to_vec(),
        validated_by: members.to_vec(),
        plan: Some(RolloutPlan { purpose, health_timeout_ns, restarts: true, ..RolloutPlan::default() }),
        ..Revision::default()
    }
}

impl Case {
    fn new(revision: Revision) -> Self {
        let revision = Box::new(revision);
        let mut bench = Bench::new(A);
        bench.apply(&Entry::Revision(RevisionEntry::Commit(revision.clone())));
        Self { bench, engine: Engine::default(), local: Installation::default(), revision }
    }

    fn loaded(revision: Revision) -> Self {
        let local = Installation { is_loaded: true, ..Installation::installing(&revision, true) };
        Self { local, ..Self::new(revision) }
    }

    fn next(&mut self, seconds: u64) -> Option<Action> {
        self.engine.next(at(seconds), &self.bench.core, true, &self.local)
    }

    /// Asserts that the engine waits from time 0 until `seconds`, and returns what it does then.
    fn after_waiting(&mut self, seconds: u64) -> Action {
        assert_eq!([self.next(0), self.next(seconds - 1)], [None, None]);
        self.next(seconds).unwrap()
    }

    fn end_turn(&mut self, member: VoterId) {
        self.bench.apply(&Entry::Revision(RevisionEntry::Installed { number: 1, member }));
    }

    fn hear_only(&mut self, members: &[VoterId]) {
        self.bench.sending = members.iter().copied().collect();
        self.bench.pass_ms(100);
        self.bench.settle();
    }
}

#[test]
fn a_member_installs_in_its_turn() {
    let mut case = Case::new(revision(&[B, A], Purpose::Change));
    assert_eq!(case.next(0), None);
    case.end_turn(B);
    assert_eq!(case.next(1), Some(Action::Install { revision: case.revision, is_supervised: true }));
}

#[test]
fn a_node_proves_its_health_twice_and_then_reports_and_keeps_the_revision() {
    let mut case = Case::loaded(revision(&[A], Purpose::Change));
    for second in 0..2 {
        assert_eq!(case.next(second), Some(Action::Verify { since: at(second), whole_cluster: true }));
        case.engine.on_fitness(at(second), Fitness::Healthy);
    }
    assert_eq!(case.next(2), Some(Action::Propose(RevisionEntry::Installed { number: 1, member: A })));
    case.end_turn(A);
    assert_eq!(case.next(3), Some(Action::Keep));
    case.local.unconfirmed = None;
    assert_eq!(case.next(4), None);
}

#[test]
fn an_unhealthy_node_reverts_and_does_not_wait_for_a_lost_quorum() {
    let mut case = Case::loaded(revision(&[A, B], Purpose::Change));
    case.next(0);
    case.engine.on_fitness(at(0), Fitness::Failed("down".to_owned()));
    assert_eq!(case.next(1), Some(Action::Revert(RevertCause::Unhealthy(A, "down".to_owned()))));
    case.hear_only(&[]);
    assert_eq!(case.next(2), Some(Action::Undo(case.revision)));
}

#[test]
fn a_member_without_quorum_undoes_the_revision_and_reverts_it_on_its_return() {
    let mut case = Case::loaded(revision(&[A, B], Purpose::Change));
    case.hear_only(&[]);
    assert_eq!(case.after_waiting(15), Action::Undo(case.revision.clone()));
    case.local = Installation { is_loaded: true, ..Installation::undoing(&case.revision) };
    assert_eq!(case.next(16), None);
    case.hear_only(&[B, ARBITER]);
    assert_eq!(case.next(17), Some(Action::Revert(RevertCause::CutOff(A))));
}

#[test]
fn a_failing_installation_is_retried_and_then_reverted() {
    let mut case = Case::new(revision(&[A], Purpose::Change));
    let install = case.next(0).unwrap();
    case.engine.on_failure(at(0), at(0), install.clone());
    assert_eq!(case.after_waiting(1), install);
    assert_eq!(case.next(5), Some(Action::Revert(RevertCause::CannotInstall(A))));
}

#[test]
fn a_member_that_is_down_or_too_slow_causes_a_revert() {
    let mut case = Case::new(revision(&[A, ARBITER], Purpose::Change));
    case.hear_only(&[B]);
    assert_eq!(case.after_waiting(15), Action::Revert(RevertCause::Down(ARBITER)));
    let mut case = Case::new(revision(&[B, A], Purpose::Change));
    assert_eq!(case.after_waiting(70), Action::Revert(RevertCause::TimedOut(B)));
}

#[test]
fn a_forced_trial_skips_the_health_gate_but_needs_a_confirmation() {
    let trial_ends = Some(WallTime::from_unix_seconds(30));
    let mut case = Case::loaded(Revision { trial_ends, ..revision(&[A], Purpose::Forced) });
    assert!(matches!(case.next(0), Some(Action::Propose(_))));
    case.end_turn(A);
    assert_eq!(case.after_waiting(30), Action::Revert(RevertCause::NotConfirmed));
}

#[test]
fn a_revert_does_not_wait_forever_for_its_turn() {
    let mut case = Case::new(Revision { previous: None, ..revision(&[B, A], Purpose::Revert) });
    assert!(matches!(case.after_waiting(15), Action::Install { is_supervised: false, .. }));
}

#[test]
fn a_removed_member_loses_its_vote_before_anything_is_installed() {
    let mut case = Case::new(revision(&[A, B], Purpose::RemoveMember(ARBITER)));
    assert_eq!(case.next(0), Some(Action::Command(AdminRequest::Voter { voter: ARBITER, on: false })));
    assert_eq!(case.next(15), Some(Action::Revert(RevertCause::StillVotes(ARBITER))));
}
