//! Tests the storage model itself.

use baton_cluster::ids::VoterId;

use super::*;
use crate::{log::Durable, raft::Raft, script::Cluster};

/// The executor model matches a completion by its epoch. If a group starts twice in one epoch, the
/// first completion can mark it as started while the second start has not opened the storage yet.
#[test]
fn storage_opens_although_an_earlier_start_has_marked_the_group_as_started() {
    let (position, epoch) = (0, 1);
    let mut world = Cluster::WatchdogStorage.world(1, false);
    let raft = Raft::new(VoterId(1), &[], 0, &Durable::default());
    let mut process = Process::new(raft, BTreeMap::from([(SLOT, Running::Started(epoch))]), 0);

    world.continue_storage_step(position, &mut process, StorageStep::Open(epoch, Outcome::Started));
    assert!(matches!(process.inbox.front(), Some(Input::StorageRequest(..))), "the client is not claimed");
    world.continue_storage_step(position, &mut process, StorageStep::Begin(epoch, Outcome::Started, 1));
    assert!(world.storage.is_some_and(|storage| storage.writes(position)), "the client does not write");
}
