//! Standing orders: bans, groups that are lent, and a cluster that is stopped as a whole.

use super::*;
use crate::entry::StandingOrder::{self, Allow, Ban, Clear, Halt, Keep, Lend};

fn order(what: StandingOrder) -> Entry {
    Entry::Standing(what)
}

fn ban(node: VoterId, until: Option<u64>) -> Entry {
    order(Ban { group: web(), node, until })
}

#[test]
fn a_ban_holds_until_it_is_ended_or_cleared_and_moves_nothing_itself() {
    let state = applied(&owned(), &[ban(A, None), ban(B, Some(7))]);
    assert!(state.banned(&web(), A) && state.banned(&web(), B) && !state.banned(&GroupId::new("db"), A));
    assert_eq!(state.groups, owned().groups);
    let one = applied(&state, &[order(Allow { group: web(), node: A })]);
    assert_eq!((one.banned(&web(), A), one.banned(&web(), B)), (false, true));
    let none = applied(&one, &[order(Allow { group: web(), node: B }), order(Allow { group: web(), node: B })]);
    assert!(none.standing.is_empty());
    assert!(applied(&state, &[order(Clear { group: web() })]).standing.is_empty());
    assert_eq!(refused(&owned(), &ban(ARBITER, None)), Refusal::NotANode(ARBITER));
    let unknown = order(Clear { group: GroupId::new("nope") });
    assert_eq!(refused(&owned(), &unknown), Refusal::UnknownGroup(GroupId::new("nope")));
    // It goes with its group.
    let gone = applied(&state, &[release(1, A, 1), configure(&[])]);
    assert!(gone.standing.is_empty());
}

#[test]
fn a_group_that_is_lent_twice_goes_back_to_its_first_home() {
    let lend = |until| order(Lend { group: web(), until });
    let lent = applied(&owned(), &[lend(7)]);
    assert_eq!(lent.standing.lent[&web()], Loan { home: A, until: 7 });
    let moved = applied(&lent, &[release(1, A, 1), assign(1, B), lend(9)]);
    assert_eq!(moved.standing.lent[&web()], Loan { home: A, until: 9 });
    assert!(applied(&moved, &[order(Keep { group: web() })]).standing.is_empty());
    let nowhere = applied(&owned(), &[release(1, A, 1)]);
    assert_eq!(refused(&nowhere, &lend(7)), Refusal::OtherOwner(web()));
}

#[test]
fn in_a_stopped_cluster_nobody_gets_anything_until_it_is_started() {
    let halted = applied(&owned(), &[order(Halt(true))]);
    assert_eq!(halted.groups, owned().groups, "the owners themselves give their groups up");
    assert_eq!((halted.held(&web()), halted.ends(&web())), (Some(StayReason::Halted), true));
    let stopping = applied(&moving(), &[order(Halt(true))]);
    assert_eq!(
        refused(&stopping, &diverted(1, 6, 1)),
        Refusal::StoppedOrInMaintenance(web()),
        "nor by a move that has begun"
    );
    let free = applied(&halted, &[release(1, A, 1)]);
    assert_eq!(refused(&free, &assign(1, B)), Refusal::StoppedOrInMaintenance(web()));
    assert_eq!(applied(&free, &[order(Halt(false)), assign(1, B)]).groups[&web()].owner, Some(B));
}

#[test]
fn a_state_without_standing_orders_is_as_earlier_versions_know_it() {
    let json = serde_json::to_value(owned()).unwrap();
    assert!(json.get("standing").is_none());
    let state = applied(&owned(), &[ban(A, Some(7)), order(Lend { group: web(), until: 7 }), order(Halt(true))]);
    let json = serde_json::to_string(&state).unwrap();
    assert_eq!(serde_json::from_str::<State>(&json).unwrap(), state);
}
