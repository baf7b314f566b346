//! Tests the attributes that OCF agents store.

use super::*;
use crate::{
    entry::Attribute,
    state::attributes::{INFINITY, score},
};

fn set(node: Option<VoterId>, name: &str, value: Option<&str>, reboot: bool) -> Entry {
    Entry::Attribute(Attribute::Set { node, name: name.into(), value: value.map(str::to_owned), reboot })
}

#[test]
fn transient_attributes_are_cleared_at_boot_and_permanent_ones_kept() {
    let booted = |boot: &str| Entry::Attribute(Attribute::Booted { node: A, boot: boot.into() });
    let state = applied(
        &owned(),
        &[
            booted("one"),
            set(Some(A), "x", Some("1"), true),
            set(Some(A), "x", Some("2"), false),
            set(Some(B), "x", Some("3"), true),
            set(None, "last", Some("lb1"), false),
            booted("one"),
        ],
    );
    let of = |state: &State, node| state.attributes.nodes[&node].clone();
    assert_eq!((of(&state, A).transient["x"].as_str(), of(&state, A).forever["x"].as_str()), ("1", "2"));
    let after = applied(&state, &[booted("two")]);
    assert!(of(&after, A).transient.is_empty() && of(&after, A).forever.len() == 1 && of(&after, B) == of(&state, B));
    assert_eq!(after.attributes.cluster["last"], "lb1");
    assert!(applied(&after, &[set(None, "last", None, false)]).attributes.cluster.is_empty());
    assert_eq!(state.groups, owned().groups, "attributes change no group");
}

#[test]
fn oversized_attributes_and_attributes_of_arbiters_are_refused() {
    let long = "x".repeat(4_000);
    for (name, value) in [(long.as_str(), "1"), ("x", long.as_str())] {
        assert_eq!(refused(&owned(), &set(Some(A), name, Some(value), true)), Refusal::AttributeTooLarge);
    }
    let full = (0..1_024).fold(owned(), |state, n| applied(&state, &[set(Some(A), &n.to_string(), Some("1"), true)]));
    assert_eq!(refused(&full, &set(Some(A), "one more", Some("1"), true)), Refusal::AttributeTooLarge);
    applied(&full, &[set(Some(A), "7", Some("2"), true)]);
    assert_eq!(refused(&owned(), &set(Some(ARBITER), "x", Some("1"), true)), Refusal::NotANode(ARBITER));
}

#[test]
fn scores_count_by_group_and_as_pacemaker_reads_them() {
    assert_eq!(
        ["10", "-INFINITY", "INFINITY", "+INFINITY", "2000000", "x"].map(score),
        [Some(10), Some(-INFINITY), Some(INFINITY), Some(INFINITY), Some(INFINITY), None]
    );
    let state = applied(
        &owned(),
        &[
            set(Some(A), "master-web@redis", Some("5"), true),
            set(Some(A), "master-webs@redis", Some("7"), true),
            set(Some(B), "master-web@redis", Some("-INFINITY"), true),
        ],
    );
    assert_eq!(state.attributes.promotions(&web()), [(A, 5), (B, -INFINITY)].into());
}
