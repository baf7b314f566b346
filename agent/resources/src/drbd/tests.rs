//! The resource without DRBD: limits, and a kernel that gives no answer.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::mpsc::{Sender, channel},
};

use super::*;
use crate::fencing::Target;
use crate::{
    Other, Others,
    common::tests::{common, context, done},
};
use baton_cluster::{entry::Writer, ids::GroupId};

/// A resource that was in order when it was last seen, and about which the kernel says nothing until the sender is dropped.
async fn unanswered(dir: &Path) -> (Drbd, Sender<()>) {
    let limit = Duration::from_millis(50);
    let others = Others([(VoterId(2), Other::default())].into());
    let common = Common { others, timeouts: Timeouts::all(limit), ..common(dir, "disk") };
    let drbd = Drbd::new(&common, kinds::Drbd { resource: "r0".to_owned() }, &Notifier::new(|_| ()));
    let volumes = [(0, (state::Replication::Established, state::Disk::UpToDate))].into();
    let peer = state::Peer { connection: state::Connection::Connected, volumes, ..state::Peer::default() };
    lock(&drbd.shared.seen).resource = Some(state::Resource {
        role: state::Role::Primary,
        devices: [(0, state::Device { minor: 0, disk: state::Disk::UpToDate })].into(),
        peers: [(0, peer)].into(),
        ..state::Resource::default()
    });
    let (free, held) = channel::<()>();
    let hangs = drbd.shared.calls.run("another call", Instant::now() + limit, move || held.recv()).await;
    assert!(hangs.is_err());
    (drbd, free)
}

#[tokio::test]
async fn without_an_answer_no_replica_has_caught_up() {
    let dir = tempfile::tempdir().unwrap();
    let (mut drbd, _hangs) = unanswered(dir.path()).await;
    assert_eq!(done(drbd.replica(VoterId(2))).await, Ok(Replica::Unknown));
}

#[tokio::test]
async fn an_owner_that_nobody_can_look_at_fails_only_after_a_while() {
    let dir = tempfile::tempdir().unwrap();
    let (mut drbd, _hangs) = unanswered(dir.path()).await;
    assert!(done(drbd.probe()).await.unwrap_err().to_string().contains("another call has been blocked"));
    assert_eq!(done(drbd.monitor()).await, Ok(Health::Running));
    lock(&drbd.shared.seen).silent_since = Some(Instant::now() - SILENT_MAX);
    assert!(done(drbd.monitor()).await.is_err());
}

#[tokio::test]
async fn a_fence_tries_to_bring_up_what_is_not_there() {
    let dir = tempfile::tempdir().unwrap();
    // No configuration of DRBD has it, and there may be no DRBD at all.
    let spec = kinds::Drbd { resource: "baton-nowhere".to_owned() };
    let drbd = Drbd::new(&common(dir.path(), "disk"), spec, &Notifier::new(|_| ()));
    let target = Target {
        group: GroupId::new("g"),
        epoch: 2,
        writer: Writer { node: VoterId(2), epoch: 1 },
        name: "there".into(),
        claims: BTreeMap::new(),
    };
    let error = drbd.fence().unwrap().fence(&target).await.unwrap_err().to_string();
    let why = lock(&drbd.shared.seen).adjusting.clone().expect("nobody has called `drbdadm adjust`");
    assert!(error.contains(&why), "{error}");
}

#[tokio::test]
async fn a_start_brings_up_what_was_taken_down_since_it_was_last_seen() {
    let dir = tempfile::tempdir().unwrap();
    let spec = kinds::Drbd { resource: "baton-nowhere".to_owned() };
    let mut drbd = Drbd::new(&common(dir.path(), "disk"), spec, &Notifier::new(|_| ()));
    lock(&drbd.shared.seen).resource = Some(state::Resource::default());
    done(drbd.start(&context(1))).await.unwrap();
    assert!(lock(&drbd.shared.seen).adjusting.is_some(), "nobody has called `drbdadm adjust`");
}

#[tokio::test]
async fn what_operators_have_in_hand_is_left_as_it_is_also_by_the_next_agent() {
    let dir = tempfile::tempdir().unwrap();
    let spec = kinds::Drbd { resource: "baton-nowhere".to_owned() };
    let agent = || Drbd::new(&common(dir.path(), "disk"), spec.clone(), &Notifier::new(|_| ()));
    let brought_up = |drbd: &Drbd| lock(&drbd.shared.seen).adjusting.is_some();
    let mut first = agent();
    assert!(first.shared.wants().0, "it is not in the kernel");
    first.leave_alone(true);
    assert!(!first.shared.wants().0);
    let mut next = agent();
    assert!(done(next.attend()).await.is_err());
    assert!(!next.shared.wants().0 && !brought_up(&next));
    next.leave_alone(false);
    assert!(next.shared.wants().0);
    let mut last = agent();
    assert!(done(last.attend()).await.is_err());
    assert!(brought_up(&last));
}

#[test]
fn the_last_attempt_has_time_to_say_why() {
    for timeout in [1, 20, 60].map(Duration::from_secs) {
        let given_up = Instant::now() + timeout;
        let (until, again) = limits(timeout);
        assert!(until < given_up, "{timeout:?}: the operation is given up before it has ended by itself");
        assert!(until.into_std() - again >= timeout / 10, "{timeout:?}: the last attempt is given up with its call");
    }
}
