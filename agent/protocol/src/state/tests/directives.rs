//! Tests bans, temporary moves and a stopped cluster.

use super::*;
use crate::{
    entry::Directive::{self, Ban, BeginTemporaryMove, Clear, EndTemporaryMove, StopCluster, Unban},
    time::WallTime,
};

fn directive(what: Directive) -> Entry {
    Entry::Directive(what)
}

fn ban(node: VoterId, until: Option<u64>) -> Entry {
    directive(Ban { group: web(), node, until: until.map(WallTime::from_unix_seconds) })
}

#[test]
fn a_ban_holds_until_it_is_ended_or_cleared_and_moves_nothing_itself() {
    let state = applied(&owned(), &[ban(A, None), ban(B, Some(7))]);
    assert!(state.banned(&web(), A) && state.banned(&web(), B) && !state.banned(&GroupId::new("db"), A));
    assert_eq!(state.groups, owned().groups);
    let one = applied(&state, &[directive(Unban { group: web(), node: A })]);
    assert_eq!((one.banned(&web(), A), one.banned(&web(), B)), (false, true));
    let none = applied(&one, &[directive(Unban { group: web(), node: B }), directive(Unban { group: web(), node: B })]);
    assert!(none.directives.is_empty());
    assert!(applied(&state, &[directive(Clear { group: web() })]).directives.is_empty());
    assert_eq!(refused(&owned(), &ban(ARBITER, None)), Refusal::NotANode(ARBITER));
    let unknown = directive(Clear { group: GroupId::new("nope") });
    assert_eq!(refused(&owned(), &unknown), Refusal::UnknownGroup(GroupId::new("nope")));
    // A ban is removed together with its group.
    let gone = applied(&state, &[release(1, A, 1), configure(&[])]);
    assert!(gone.directives.is_empty());
}

#[test]
fn a_second_temporary_move_keeps_the_first_origin() {
    let lend = |until| directive(BeginTemporaryMove { group: web(), until: WallTime::from_unix_seconds(until) });
    let temporary = applied(&owned(), &[lend(7)]);
    assert_eq!(
        temporary.directives.temporary_moves[&web()],
        TemporaryMove { origin: A, until: WallTime::from_unix_seconds(7) }
    );
    let moved = applied(&temporary, &[release(1, A, 1), assign(1, B), lend(9)]);
    assert_eq!(
        moved.directives.temporary_moves[&web()],
        TemporaryMove { origin: A, until: WallTime::from_unix_seconds(9) }
    );
    assert!(applied(&moved, &[directive(EndTemporaryMove { group: web() })]).directives.is_empty());
    let nowhere = applied(&owned(), &[release(1, A, 1)]);
    assert_eq!(refused(&nowhere, &lend(7)), Refusal::OtherOwner(web()));
}

#[test]
fn a_stopped_cluster_assigns_no_groups_until_it_is_started() {
    let stopped = applied(&owned(), &[directive(StopCluster(true))]);
    assert_eq!(stopped.groups, owned().groups, "only the owners release their groups");
    assert_eq!((stopped.stay_reason(&web()), stopped.must_stop(&web())), (Some(StayReason::ClusterStopped), true));
    let stopping = applied(&moving(), &[directive(StopCluster(true))]);
    assert_eq!(
        refused(&stopping, &diverted(1, 6, 1)),
        Refusal::StoppedOrInMaintenance(web()),
        "a move in progress cannot complete either"
    );
    let free = applied(&stopped, &[release(1, A, 1)]);
    assert_eq!(refused(&free, &assign(1, B)), Refusal::StoppedOrInMaintenance(web()));
    assert_eq!(applied(&free, &[directive(StopCluster(false)), assign(1, B)]).groups[&web()].owner, Some(B));
}

#[test]
fn a_state_without_directives_serializes_as_in_earlier_versions() {
    let json = serde_json::to_value(owned()).unwrap();
    assert!(json.get("standing").is_none());
    let state = applied(
        &owned(),
        &[
            ban(A, Some(7)),
            directive(BeginTemporaryMove { group: web(), until: WallTime::from_unix_seconds(7) }),
            directive(StopCluster(true)),
        ],
    );
    let json = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<State>(&json).unwrap(), state);
}
