use super::*;
use crate::{
    entry::{AdminFlag, Scope},
    message::Message,
    test_bench::{A, ARBITER, B, Bench, proposals, web},
};

fn submit(bench: &mut Bench, id: &str, request: AdminRequest) -> Vec<Command> {
    bench.core.on_command(bench.now, CommandId(id.into()), request);
    bench.settle()
}

fn standby(on: bool) -> AdminRequest {
    AdminRequest::Standby { node: B, on }
}

fn move_to_b() -> AdminRequest {
    AdminRequest::Move { group: web(), to: B, force: false }
}

fn outcomes(commands: &[Command]) -> Vec<Result<(), &'static str>> {
    let outcome = |command: &Command| match command {
        Command::Outcome { result, .. } => Some(result.clone().map_err(|refused| refused.code())),
        _ => None,
    };
    commands.iter().filter_map(outcome).collect()
}

#[test]
fn a_late_copy_of_a_command_does_not_undo_a_later_one() {
    let mut bench = Bench::new(ARBITER);
    let first = proposals(&submit(&mut bench, "1", standby(true)));
    assert_eq!(proposals(&submit(&mut bench, "2", standby(false))), []);
    bench.apply_all(&first);
    let commands = bench.settle();
    assert_eq!(outcomes(&commands), [Ok(())]);
    bench.apply_all(&[proposals(&commands), first].concat());
    assert!(!bench.core.state().voters[&B].standby);
}

#[test]
fn another_member_reports_the_outcome_of_a_resent_command() {
    let entries = proposals(&submit(&mut Bench::new(A), "1", move_to_b()));
    let mut other = Bench::new(ARBITER);
    other.apply_all(&entries);
    let commands = submit(&mut other, "1", move_to_b());
    assert_eq!((outcomes(&commands), proposals(&commands)), (vec![Ok(())], vec![]));
    assert_eq!(outcomes(&submit(&mut other, "2", move_to_b())), [Err("moving")]);
}

#[test]
fn a_command_is_refused_only_when_it_can_no_longer_take_effect() {
    let mut bench = Bench::new(ARBITER);
    let maintenance = |on| Entry::AdminFlag { what: AdminFlag::Maintenance(Scope::Cluster), on };
    let entries = proposals(&submit(&mut bench, "1", move_to_b()));
    bench.apply(&maintenance(true));
    assert_eq!(outcomes(&bench.settle()), []);
    bench.apply_all(&entries);
    assert_eq!(outcomes(&bench.settle()), [Err("stopped_or_in_maintenance")]);
    bench.apply(&maintenance(false));
    bench.apply_all(&entries);
    assert_eq!(bench.core.state().groups[&web()].movement, None);
}

#[test]
fn a_command_is_repeated_until_it_times_out_even_if_it_changes_nothing() {
    let mut bench = Bench::new(ARBITER);
    let entries = proposals(&submit(&mut bench, "1", standby(false)));
    bench.core.on_proposal_failed(bench.now, &entries[0]);
    let later = bench.pass_ms(5_100);
    assert!(proposals(&later).contains(&entries[0]));
    assert_eq!(outcomes(&later), [Err("timeout")]);
}

#[test]
fn members_of_an_earlier_version_get_plain_entries_and_can_forward_requests() {
    let mut bench = Bench::new(B);
    bench.report(A, |report| report.protocol = Protocol::GRACE);
    let entries = proposals(&submit(&mut bench, "1", standby(false)));
    assert_eq!(entries, [Entry::Standby { node: B, on: false }]);
    bench.apply_all(&entries);
    assert_eq!(outcomes(&bench.settle()), [Ok(())]);
    bench.core.on_message(bench.now, A, Message::AdminRequest(standby(true)));
    assert_eq!(proposals(&bench.settle()), [Entry::Standby { node: B, on: true }]);
}

#[test]
fn a_move_waits_briefly_for_a_target_that_is_still_stopping_the_group() {
    let mut bench = Bench::new(B);
    let entries = proposals(&submit(&mut bench, "1", move_to_b()));
    bench.apply_all(&entries);
    bench.settle();
    // The first move is aborted, so the target is stopping when the second one begins.
    let movement = bench.core.state().applied;
    bench.apply(&Entry::Abandon { group: web(), epoch: 1, movement, why: Default::default() });
    bench.settle();
    bench.apply(entries[0].action());
    assert_eq!(proposals(&bench.pass_ms(100)), []);
    assert!(proposals(&bench.pass_ms(1_000)).iter().any(|entry| matches!(entry, Entry::Abandon { .. })));
}
