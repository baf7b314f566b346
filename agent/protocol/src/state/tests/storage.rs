//! Tests that at most one node may write to a group's storage, and that no owner may until the
//! previous one is fenced.

use super::*;
use crate::entry::{StorageEntry, Tenure};

fn of(what: StorageEntry) -> Entry {
    Entry::Storage { group: web(), what }
}

fn by(node: VoterId, epoch: Epoch) -> Tenure {
    Tenure { node, incarnation: 1, epoch }
}

fn fenced(writer: (VoterId, Epoch), by: Tenure) -> Entry {
    let writer = Writer { node: writer.0, epoch: writer.1 };
    of(StorageEntry::Fenced { writer, by: FenceProof::Owner { by, fences: "test".to_owned() } })
}

fn itself(node: VoterId, epoch: Epoch, incarnation: Incarnation) -> Entry {
    of(StorageEntry::Fenced { writer: Writer { node, epoch }, by: FenceProof::Itself(incarnation) })
}

fn claim(by: Tenure, client: &str) -> Entry {
    of(StorageEntry::Claim { by, resource: "data".to_owned(), client: client.to_owned(), number: 1 })
}

fn outdate(by: Tenure, replica: VoterId) -> Entry {
    of(StorageEntry::Outdate { by, replica, number: 1 })
}

fn up_to_date(by: Tenure, replica: VoterId, since: Index) -> Entry {
    of(StorageEntry::UpToDate { by, replica, since })
}

fn needs_fence(epoch: Epoch, on: bool) -> Entry {
    of(StorageEntry::NeedsFence { epoch, on })
}

/// Like [`owned`], with the group listed as fenced (entry 6).
fn stored() -> State {
    applied(&owned(), &[needs_fence(1, true)])
}

/// Like [`stored`], after a conclusion about A has given the group to B in epoch 2 (entry 7).
fn taken() -> State {
    applied(&stored(), &[lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))])])
}

fn writer(state: &State) -> Option<(VoterId, Epoch)> {
    state.unfenced(&web()).map(|w| (w.node, w.epoch))
}

#[test]
fn a_conclusion_leaves_its_node_unfenced_until_a_fenced_entry() {
    assert_eq!(writer(&taken()), Some((A, 1)));
    assert_eq!(writer(&applied(&taken(), &[fenced((A, 1), by(B, 2))])), None);
    assert_eq!(writer(&applied(&taken(), &[itself(A, 1, 1)])), None);
    let writer_1 = Writer { node: A, epoch: 1 };
    let off = of(StorageEntry::Fenced { writer: writer_1, by: FenceProof::Operator(1) });
    assert_eq!(writer(&applied(&taken(), std::slice::from_ref(&off))), None);

    let other = Refusal::OtherWriter(web());
    assert_eq!(refused(&taken(), &fenced((A, 2), by(B, 2))), other);
    assert_eq!(refused(&taken(), &fenced((ARBITER, 1), by(B, 2))), other);
    assert_eq!(refused(&taken(), &fenced((A, 1), by(B, 1))), Refusal::OtherEpoch(web()));
    assert_eq!(refused(&taken(), &fenced((A, 1), by(A, 2))), Refusal::OtherOwner(web()));
    assert_eq!(refused(&taken(), &itself(A, 1, 2)), Refusal::StaleIncarnation(A));
    let restarted = applied(&taken(), &[barrier(A, 2)]);
    assert_eq!(
        refused(&restarted, &off),
        Refusal::StaleIncarnation(A),
        "the confirmation was for an earlier incarnation"
    );
    assert_eq!(refused(&stored(), &itself(A, 1, 1)), other, "nobody lost anything");
}

#[test]
fn an_owner_that_could_not_start_is_not_unfenced_itself() {
    let nobody = applied(&taken(), &[lost(B, 0, &[(A, 1), (ARBITER, 1)], &[(2, Some(A))])]);
    assert_eq!(writer(&nobody), Some((A, 1)), "B never wrote; A owns the group and has to stop what it had");
    assert_eq!(refused(&nobody, &itself(A, 3, 1)), Refusal::OtherWriter(web()));
    let regained = applied(&nobody, &[itself(A, 1, 1)]);
    assert_eq!(writer(&regained), None);
    let again = applied(&regained, &[lost(A, 7, &[(B, 1), (ARBITER, 1)], &[(3, None)])]);
    assert_eq!(writer(&again), Some((A, 3)));
}

#[test]
fn a_release_or_move_leaves_no_node_unfenced() {
    assert_eq!(writer(&applied(&stored(), &[release(1, A, 1)])), None);
    let moved = applied(&stored(), &[prepare(1, B, 1), ready(1, 7, 1), diverted(1, 7, 1)]);
    assert_eq!((moved.groups[&web()].owner, writer(&moved)), (Some(B), None));
    let disowned = applied(&stored(), &[claim(by(A, 1), "a"), of(StorageEntry::Disown(by(A, 1)))]);
    assert_eq!((disowned.groups[&web()].owner, writer(&disowned)), (None, Some((A, 1))));
    assert_eq!(disowned.storage[&web()].claims.len(), 1, "the claim is kept for the fence");
}

#[test]
fn a_group_without_storage_leaves_no_trace() {
    let plain = applied(&owned(), &[lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))])]);
    assert!(plain.storage.is_empty());
    assert_eq!(refused(&plain, &claim(by(B, 2), "b")), Refusal::OtherWriter(web()));
    assert_eq!(
        refused(&plain, &needs_fence(1, true)),
        Refusal::OtherEpoch(web()),
        "A lost it meanwhile, and may still write"
    );
}

#[test]
fn only_the_owner_claims_a_client_and_the_claim_lasts_until_the_fence() {
    let claimed = applied(&stored(), &[claim(by(A, 1), "first"), claim(by(A, 1), "second")]);
    assert_eq!(claimed.storage[&web()].claims["data"], "second");
    let taken = applied(&claimed, &[lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))])]);
    assert_eq!(taken.storage[&web()].claims["data"], "second", "the fence reads it");
    assert_eq!(refused(&taken, &claim(by(A, 1), "late")), Refusal::OtherEpoch(web()));
    assert_eq!(refused(&taken, &claim(by(B, 2), "early")), Refusal::OtherWriter(web()));
    let fenced = applied(&taken, &[fenced((A, 1), by(B, 2)), claim(by(B, 2), "b")]);
    assert_eq!(fenced.storage[&web()].claims["data"], "b");
    assert!(applied(&claimed, &[release(1, A, 1)]).storage[&web()].claims.is_empty());
    assert_eq!(refused(&claimed, &claim(by(A, 1), &"x".repeat(257))), Refusal::ClaimTooLarge(web()));
}

#[test]
fn no_entry_assigns_the_group_to_an_outdated_replica() {
    let outdated = applied(&stored(), &[outdate(by(A, 1), B)]);
    let why = Refusal::Outdated(web(), B);
    assert_eq!(refused(&outdated, &prepare(1, B, 1)), why);
    assert_eq!(refused(&applied(&outdated, &[release(1, A, 1)]), &assign(1, B)), why);
    let taken_away = applied(&outdated, &[lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, Some(B))])]);
    assert_eq!(taken_away.groups[&web()].owner, None, "the outdated node does not get the group");
    let moving = applied(&stored(), &[prepare(1, B, 1), ready(1, 7, 1)]);
    let broken = applied(&moving, &[outdate(by(A, 1), B)]);
    assert_eq!(refused(&broken, &diverted(1, 7, 1)), Refusal::OtherMovement(web()));

    // In the opposite order, the conclusion causes `Outdate` to be rejected.
    assert_eq!(refused(&taken(), &outdate(by(A, 1), B)), Refusal::OtherEpoch(web()));
    assert_eq!(refused(&taken(), &outdate(by(B, 2), A)), Refusal::OtherWriter(web()), "B writes nothing yet");
    assert_eq!(refused(&stored(), &outdate(by(A, 1), A)), Refusal::OtherOwner(web()));
    assert_eq!(refused(&stored(), &outdate(by(A, 1), ARBITER)), Refusal::NotANode(ARBITER));
}

#[test]
fn up_to_date_must_name_the_latest_outdate_entry() {
    let state = applied(&stored(), &[outdate(by(A, 1), B), outdate(by(A, 1), B)]);
    assert_eq!(refused(&state, &up_to_date(by(A, 1), B, 7)), Refusal::Outdated(web(), B));
    let lifted = applied(&state, &[up_to_date(by(A, 1), B, 8), prepare(1, B, 1)]);
    assert!(!lifted.outdated(&web(), B));
}

#[test]
fn writes_can_be_discarded_only_while_the_group_has_no_owner() {
    let accept = |since| of(StorageEntry::Accept { replica: B, since });
    let outdated = applied(&stored(), &[outdate(by(A, 1), B)]);
    assert_eq!(refused(&outdated, &accept(7)), Refusal::OtherOwner(web()));
    let nobodys = applied(&outdated, &[lost(A, 0, &[(B, 1), (ARBITER, 1)], &[(1, None)])]);
    assert_eq!(refused(&nobodys, &accept(6)), Refusal::Outdated(web(), B), "it lacks more than the operator knew");
    let accepted = applied(&nobodys, &[accept(7), assign(2, B)]);
    assert_eq!((accepted.groups[&web()].owner, writer(&accepted)), (Some(B), Some((A, 1))), "A must still be fenced");
}

#[test]
fn an_unfenced_record_outlives_its_group() {
    let gone = applied(&taken(), &[release(2, B, 1), configure(&[]), configure(&["web"])]);
    assert_eq!(writer(&gone), Some((A, 1)));
    let clean = applied(&stored(), &[release(1, A, 1), configure(&[])]);
    assert!(clean.storage.is_empty());
    let off = applied(&taken(), &[needs_fence(2, false)]);
    assert!(off.storage.is_empty(), "the configuration says that nothing needs a fence any more");
}

#[test]
fn a_snapshot_of_an_earlier_version_has_no_storage() {
    let mut value = serde_json::to_value(taken()).unwrap();
    value.as_object_mut().unwrap().remove("storage");
    let state: State = serde_json::from_value(value).unwrap();
    assert_eq!(state, State { storage: BTreeMap::new(), ..taken() });
}
