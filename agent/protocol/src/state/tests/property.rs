//! Properties that hold for every sequence of entries.

use proptest::prelude::*;

use super::*;
use crate::entry::{AbortReason, Scope, StorageEntry, Tenure};

/// Generates any entry, with small numbers so that many entries match the state.
fn any_entry() -> impl Strategy<Value = Entry> {
    let voter = || (1u8..=4).prop_map(VoterId);
    let node = || (1u8..=2).prop_map(VoterId);
    let group = || prop_oneof![4 => Just(web()), 1 => Just(GroupId::new("db"))];
    let names = || proptest::sample::subsequence(vec![web(), GroupId::new("db")], 0..=2);
    let epoch = || 0u64..4;
    let incarnation = || 1u64..3;
    let index = || 0u64..16;
    let moves = proptest::collection::vec((group(), epoch(), proptest::option::of(node())), 0..=2);
    let promised = prop_oneof![
        Just(vec![(B, 1), (ARBITER, 1)]),
        Just(vec![(A, 1), (ARBITER, 1)]),
        proptest::collection::vec((voter(), incarnation()), 0..=3),
    ];
    let flag = prop_oneof![
        Just(AdminFlag::Maintenance(Scope::Cluster)),
        node().prop_map(|node| AdminFlag::Maintenance(Scope::Node(node))),
        group().prop_map(|group| AdminFlag::Maintenance(Scope::Group(group))),
        group().prop_map(AdminFlag::Stopped),
        group().prop_map(|group| AdminFlag::Unmanaged(group, "data".to_owned())),
    ];
    let verdict = prop_oneof![
        1 => Just(Verdict::Alive),
        3 => (moves, proptest::collection::vec(group(), 0..=2))
            .prop_map(|(moves, grace)| Verdict::Lost { moves, cause: Cause::Unreachable, grace, kept: Vec::new() }),
    ];
    prop_oneof![
        names().prop_map(|groups| Entry::Configure { voters: voters(), groups, lease_ns: 50 }),
        (voter(), incarnation()).prop_map(|(v, i)| barrier(v, i)),
        (node(), prop_oneof![Just(0), index()], promised, verdict)
            .prop_map(|(node, last, promised, verdict)| Entry::Conclude { node, last, promised, verdict }),
        (group(), epoch(), node(), incarnation(), any::<bool>()).prop_map(
            |(group, epoch, node, incarnation, grace)| {
                Entry::Release { group, epoch, node, incarnation, reason: Cause::Resource, grace }
            }
        ),
        (group(), epoch(), node(), incarnation(), voter()).prop_map(|(group, epoch, node, incarnation, to)| {
            Entry::ReleaseTo { group, epoch, node, incarnation, reason: Cause::Resource, to, grace: false }
        }),
        (group(), epoch(), voter())
            .prop_map(|(group, epoch, to)| { Entry::Assign { group, epoch, to, cause: Cause::Initial } }),
        (group(), epoch(), node(), incarnation()).prop_map(|(group, epoch, to, to_incarnation)| {
            Entry::Prepare { group, epoch, to, to_incarnation, reason: MoveReason::Unspecified, forced: false }
        }),
        (group(), epoch(), index(), incarnation()).prop_map(|(group, epoch, movement, to_incarnation)| {
            Entry::Ready { group, epoch, movement, to_incarnation, steers: true }
        }),
        (group(), epoch(), index(), incarnation()).prop_map(|(group, epoch, movement, from_incarnation)| {
            Entry::Diverted { group, epoch, movement, from_incarnation, steers: true }
        }),
        (group(), epoch(), index()).prop_map(|(group, epoch, movement)| Entry::Abandon {
            group,
            epoch,
            movement,
            why: AbortReason::TimedOut
        }),
        (group(), epoch(), node()).prop_map(|(group, epoch, node)| Entry::Drained {
            group,
            epoch,
            node,
            summary: None
        }),
        (voter(), any::<bool>()).prop_map(|(node, on)| Entry::Standby { node, on }),
        (flag, proptest::bool::weighted(0.3)).prop_map(|(what, on)| Entry::AdminFlag { what, on }),
        (group(), any_of_storage()).prop_map(|(group, what)| Entry::Storage { group, what }),
        (prop_oneof![Just(0), index()], any_of_voters()).prop_map(|(last, what)| Entry::Voters {
            last,
            what,
            reason: None
        }),
    ]
}

fn any_of_voters() -> impl Strategy<Value = VotersEntry> {
    let voter = || (1u8..=4).prop_map(VoterId);
    prop_oneof![
        voter().prop_map(|voter| VotersEntry::Admit { voter, role: Role::Node }),
        voter().prop_map(VotersEntry::Remove),
        (1u64..90).prop_map(VotersEntry::Lease),
        Just(VotersEntry::Both),
        Just(VotersEntry::Settled),
    ]
}

fn any_of_storage() -> impl Strategy<Value = StorageEntry> {
    let node = || (1u8..=2).prop_map(VoterId);
    let writer = || (node(), 0u64..4).prop_map(|(node, epoch)| Writer { node, epoch });
    let by = || (node(), 1u64..3, 0u64..4).prop_map(|(node, incarnation, epoch)| Tenure { node, incarnation, epoch });
    let text = || "[a-c]";
    prop_oneof![
        4 => (0u64..4, proptest::bool::weighted(0.9)).prop_map(|(epoch, on)| StorageEntry::NeedsFence { epoch, on }),
        1 => by().prop_map(StorageEntry::Disown),
        2 => (writer(), by(), text()).prop_map(|(writer, by, fences)| StorageEntry::Fenced { writer, by: FenceProof::Owner { by, fences } }),
        2 => (writer(), 1u64..3).prop_map(|(writer, i)| StorageEntry::Fenced { writer, by: FenceProof::Itself(i) }),
        2 => (by(), text(), text())
            .prop_map(|(by, resource, client)| StorageEntry::Claim { by, resource, client, number: 1 }),
        2 => (by(), node()).prop_map(|(by, replica)| StorageEntry::Outdate { by, replica, number: 1 }),
        2 => (by(), node(), 0u64..40).prop_map(|(by, replica, since)| StorageEntry::UpToDate { by, replica, since }),
        1 => (node(), 0u64..40).prop_map(|(replica, since)| StorageEntry::Accept { replica, since }),
    ]
}

/// Returns the epoch of an existing or removed group.
fn epoch_of(state: &State, id: &GroupId) -> Epoch {
    let retired = state.retired.get(id).copied();
    state.groups.get(id).map(|g| g.epoch).or(retired).unwrap_or(0)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn epochs_never_decrease_and_refused_entries_change_nothing(
        entries in proptest::collection::vec(any_entry(), 1..60)
    ) {
        let mut state = owned();
        let mut replica = state.clone();
        for entry in &entries {
            let before = state.clone();
            let index = state.applied + 1;
            let outcome = state.apply(index, entry);
            prop_assert_eq!(replica.apply(index, entry), outcome.clone(), "replicas agree");
            if outcome.is_err() {
                prop_assert_eq!(&state, &State { applied: index, ..before.clone() });
            }
            for id in [web(), GroupId::new("db")] {
                let (was, is) = (epoch_of(&before, &id), epoch_of(&state, &id));
                prop_assert!(is == was || is == was + 1);
                let (was_owner, is_owner) =
                    (before.groups.get(&id).and_then(|g| g.owner), state.groups.get(&id).and_then(|g| g.owner));
                // A new owner begins a new epoch. A release, which leaves no owner, does not.
                prop_assert!(is_owner == was_owner || is == was + 1 || is_owner.is_none());
            }
            for (id, group) in &state.groups {
                let was = before.groups.get(id).and_then(|g| g.owner);
                prop_assert!(group.owner.is_none() || group.owner == was || !before.stopped(id), "a stopped group gets no owner");
            }
            for (id, storage) in &state.storage {
                let was = before.unfenced(id);
                let taken = before.groups.get(id).and_then(|g| Some(Writer { node: g.owner?, epoch: g.epoch }));
                let next = storage.unfenced;
                prop_assert!(next == was || next.is_none() || (was.is_none() && next == taken), "{:?} after {:?}", next, was);
                let owner = state.groups.get(id).and_then(|g| g.owner);
                prop_assert!(owner.is_none_or(|o| !storage.outdated.contains_key(&o)), "an outdated replica has the group");
            }
            for flag in &state.admin_flags {
                prop_assert!(flag.group().is_none_or(|id| state.groups.contains_key(id)));
            }
            for group in state.groups.values() {
                prop_assert!(group.drain.is_none() || group.drain != group.owner, "nobody drains what it owns");
            }
            for (id, group) in &state.groups {
                if let Some(m) = group.movement {
                    prop_assert_eq!(group.owner, Some(m.from), "{}", id);
                    prop_assert!(m.from != m.to);
                }
                prop_assert!(group.owner.is_none_or(|o| state.voters[&o].role == Role::Node));
            }
            prop_assert!(state.voters.len() >= VOTERS_MIN && state.longest_lease_ns() >= state.lease_ns);
            for (v, now) in &state.voters {
                prop_assert!(Some(now.incarnation) >= before.newest_incarnation(*v));
                prop_assert!(Some(now.concluded) >= before.concluded(*v));
            }
        }
        prop_assert_eq!(state, replica);
    }
}
