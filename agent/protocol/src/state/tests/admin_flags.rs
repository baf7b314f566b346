//! Tests that a group that is stopped or in maintenance gets no owner, regardless of earlier
//! proposals.

use super::*;
use crate::entry::{AdminFlag, Scope};

fn on(what: AdminFlag) -> Entry {
    Entry::AdminFlag { what, on: true }
}

fn off(what: AdminFlag) -> Entry {
    Entry::AdminFlag { what, on: false }
}

fn stopped() -> AdminFlag {
    AdminFlag::Stopped(web())
}

/// Returns each flag that keeps `web`, which A owns, from being given to B.
fn blocking_flags() -> [AdminFlag; 5] {
    let of_node = |node| AdminFlag::Maintenance(Scope::Node(node));
    [
        stopped(),
        AdminFlag::Maintenance(Scope::Cluster),
        AdminFlag::Maintenance(Scope::Group(web())),
        of_node(A),
        of_node(B),
    ]
}

fn lost(last: Index, to: Option<VoterId>) -> Entry {
    let moves = vec![(web(), 1, to)];
    let verdict = Verdict::Lost { moves, cause: Cause::Unreachable, grace: Vec::new(), kept: Vec::new() };
    Entry::Conclude { node: A, last, promised: vec![(B, 1), (ARBITER, 1)], verdict }
}

#[test]
fn a_flag_stays_set_until_cleared_and_changes_nothing_else() {
    for what in blocking_flags() {
        let mut state = owned();
        let index = state.applied + 1;
        assert_eq!(state.apply(index, &on(what.clone())), Ok(vec![Effect::AdminFlagChanged(what.clone(), true)]));
        assert_eq!(state.apply(index + 1, &on(what.clone())), Ok(Vec::new()), "it was on already");
        assert_eq!(state.groups, owned().groups, "only the owner releases a stopped group");
        let after = applied(&state, &[off(what)]);
        assert_eq!((after.admin_flags.len(), after.groups), (0, owned().groups));
    }
}

#[test]
fn a_flagged_group_cannot_move_and_gets_no_owner_from_a_conclusion() {
    for what in blocking_flags() {
        let flagged = applied(&owned(), &[on(what.clone())]);
        assert_eq!(refused(&flagged, &prepare(1, B, 1)), Refusal::StoppedOrInMaintenance(web()), "{what:?}");
        // The leader did not know about the flag.
        let after = applied(&flagged, &[lost(0, Some(B))]);
        assert_eq!((after.groups[&web()].owner, after.groups[&web()].epoch), (None, 2), "{what:?}");
        assert_eq!(refused(&after, &assign(2, B)), Refusal::StoppedOrInMaintenance(web()), "{what:?}");
        let again = applied(&after, &[off(what.clone()), assign(2, B)]);
        assert_eq!((again.groups[&web()].owner, again.waiting.len()), (Some(B), 0));
        // A group that its owner has released waits too.
        let given_up = applied(&flagged, &[release(1, A, 1)]);
        assert_eq!(refused(&given_up, &assign(1, B)), Refusal::StoppedOrInMaintenance(web()), "{what:?}");
    }
    assert_eq!(applied(&owned(), &[lost(0, Some(B))]).groups[&web()].owner, Some(B), "without a flag the group moves");
}

#[test]
fn a_move_that_has_begun_ends_in_maintenance_but_not_in_a_stopped_group() {
    let cluster = AdminFlag::Maintenance(Scope::Cluster);
    let moved = applied(&moving(), &[on(cluster), diverted(1, 6, 1)]);
    assert_eq!(moved.groups[&web()].owner, Some(B));
    let stopping = applied(&moving(), &[on(stopped())]);
    assert_eq!(refused(&stopping, &diverted(1, 6, 1)), Refusal::StoppedOrInMaintenance(web()));
    let free = applied(&stopping, &[release(1, A, 1)]);
    assert_eq!((free.groups[&web()].owner, free.groups[&web()].movement), (None, None));
}

#[test]
fn flags_for_unknown_targets_are_refused_and_flags_are_removed_with_their_group() {
    let unknown = GroupId::new("nope");
    for what in [
        AdminFlag::Stopped(unknown.clone()),
        AdminFlag::Maintenance(Scope::Group(unknown.clone())),
        AdminFlag::Unmanaged(unknown.clone(), "data".to_owned()),
    ] {
        assert_eq!(refused(&owned(), &on(what)), Refusal::UnknownGroup(unknown.clone()));
    }
    let node = |node| on(AdminFlag::Maintenance(Scope::Node(node)));
    assert_eq!(refused(&owned(), &node(ARBITER)), Refusal::NotANode(ARBITER));
    assert_eq!(refused(&owned(), &node(NOBODY)), Refusal::UnknownVoter(NOBODY));

    let cluster = AdminFlag::Maintenance(Scope::Cluster);
    let unmanaged = AdminFlag::Unmanaged(web(), "data".to_owned());
    let state = applied(&owned(), &[on(cluster.clone()), on(stopped()), on(unmanaged), release(1, A, 1)]);
    assert_eq!(state.unmanaged(&web()).into_iter().collect::<Vec<_>>(), ["data"]);
    let without = applied(&state, &[configure(&[])]);
    assert_eq!(without.admin_flags.into_iter().collect::<Vec<_>>(), [cluster]);
}

#[test]
fn a_snapshot_of_an_earlier_version_has_no_flags() {
    let mut json = serde_json::to_value(owned()).unwrap();
    assert!(json.as_object_mut().unwrap().remove("switches").is_some());
    assert_eq!(serde_json::from_value::<State>(json).unwrap(), owned());
    let state = applied(&owned(), &blocking_flags().map(on));
    let json = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<State>(&json).unwrap(), state);
}
