//! Tests that need no DRBD module: deadlines, and kernel calls that hang.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::mpsc::{Sender, channel},
};

use super::*;
use crate::fencing::Target;
use crate::{
    PeerNode, PeerNodes,
    common::tests::{common, context, done},
};
use baton_types::{ids::GroupId, storage::Writer};

/// Returns a resource whose cached state is healthy, and whose kernel calls hang until the sender
/// is dropped.
async fn with_hung_kernel(dir: &Path) -> (Drbd, Sender<()>) {
    let limit = Duration::from_millis(50);
    let others = PeerNodes([(VoterId(2), PeerNode::default())].into());
    let common = ResourceInfo { peers: others, timeouts: Timeouts::all(limit), ..common(dir, "disk") };
    let drbd = Drbd::new(&common, config::Drbd { resource: "r0".to_owned() }, &Notifier::new(|_| ()));
    let volumes = [(0, (state::Replication::Established, state::Disk::UpToDate))].into();
    let peer = state::Peer { connection: state::Connection::Connected, volumes, ..state::Peer::default() };
    lock(&drbd.shared.cached).resource = Some(state::Resource {
        role: state::Role::Primary,
        devices: [(0, state::Device { minor: 0, disk: state::Disk::UpToDate })].into(),
        peers: [(0, peer)].into(),
        ..state::Resource::default()
    });
    let (release, held) = channel::<()>();
    let hangs = drbd.shared.calls.run("another call", Instant::now() + limit, move || held.recv()).await;
    assert!(hangs.is_err());
    (drbd, release)
}

#[tokio::test]
async fn replica_state_is_unknown_while_the_kernel_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (mut drbd, _hangs) = with_hung_kernel(dir.path()).await;
    assert_eq!(done(drbd.replica(VoterId(2))).await, Ok(Replica::Unknown));
}

#[tokio::test]
async fn monitor_fails_only_after_queries_hang_for_long() {
    let dir = tempfile::tempdir().unwrap();
    let (mut drbd, _hangs) = with_hung_kernel(dir.path()).await;
    assert!(done(drbd.probe()).await.unwrap_err().to_string().contains("another call has been blocked"));
    assert_eq!(done(drbd.monitor()).await, Ok(Health::Running));
    lock(&drbd.shared.cached).unresponsive_since = Some(Instant::now() - UNRESPONSIVE_MAX);
    assert!(done(drbd.monitor()).await.is_err());
}

#[tokio::test]
async fn fence_adjusts_a_resource_that_is_down() {
    let dir = tempfile::tempdir().unwrap();
    // No DRBD configuration contains this name, and DRBD may not be installed.
    let spec = config::Drbd { resource: "baton-nowhere".to_owned() };
    let drbd = Drbd::new(&common(dir.path(), "disk"), spec, &Notifier::new(|_| ()));
    let target = Target {
        group: GroupId::new("g"),
        epoch: 2,
        writer: Writer { node: VoterId(2), epoch: 1 },
        name: "there".into(),
        claims: BTreeMap::new(),
    };
    let error = drbd.fence().unwrap().fence(&target).await.unwrap_err().to_string();
    let reason = lock(&drbd.shared.cached).adjust_error.clone().expect("`drbdadm adjust` should have run");
    assert!(error.contains(&reason), "{error}");
}

#[tokio::test]
async fn start_adjusts_a_resource_taken_down_since_the_last_query() {
    let dir = tempfile::tempdir().unwrap();
    let spec = config::Drbd { resource: "baton-nowhere".to_owned() };
    let mut drbd = Drbd::new(&common(dir.path(), "disk"), spec, &Notifier::new(|_| ()));
    lock(&drbd.shared.cached).resource = Some(state::Resource::default());
    done(drbd.start(&context(1))).await.unwrap();
    assert!(lock(&drbd.shared.cached).adjust_error.is_some(), "`drbdadm adjust` should have run");
}

#[tokio::test]
async fn unmanaged_resource_is_not_adjusted_even_after_an_agent_restart() {
    let dir = tempfile::tempdir().unwrap();
    let spec = config::Drbd { resource: "baton-nowhere".to_owned() };
    let agent = || Drbd::new(&common(dir.path(), "disk"), spec.clone(), &Notifier::new(|_| ()));
    let adjusted = |drbd: &Drbd| lock(&drbd.shared.cached).adjust_error.is_some();
    let mut first = agent();
    assert!(super::supervisor::pending_repairs(&first.shared).adjust, "a resource that is down needs adjusting");
    first.set_unmanaged(true);
    assert!(!super::supervisor::pending_repairs(&first.shared).adjust);
    let mut next = agent();
    assert!(done(next.start_standby()).await.is_err());
    assert!(!super::supervisor::pending_repairs(&next.shared).adjust && !adjusted(&next));
    next.set_unmanaged(false);
    assert!(super::supervisor::pending_repairs(&next.shared).adjust);
    let mut last = agent();
    assert!(done(last.start_standby()).await.is_err());
    assert!(adjusted(&last));
}

#[test]
fn last_attempt_finishes_before_the_operation_timeout() {
    for timeout in [1, 20, 60].map(Duration::from_secs) {
        let expires = Instant::now() + timeout;
        let (until, again) = role_change_deadlines(timeout);
        assert!(until < expires, "{timeout:?}: the deadline must precede the timeout");
        assert!(until.into_std() - again >= timeout / 10, "{timeout:?}: the last attempt needs time to finish");
    }
}
