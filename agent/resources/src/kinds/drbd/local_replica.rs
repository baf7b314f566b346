//! The local replica of a DRBD resource, and a marker for missed writes that DRBD itself does not
//! track.
//!
//! DRBD detaches a disk on its first error, or on request, and continues with the peer's disk. The
//! metadata on the detached disk can no longer be written, so it still claims to be up to date. If
//! that disk returns while the peer is down, DRBD treats it as current. A marker file in `DATA_DIR`
//! therefore records the missed writes until the disk has resynchronized.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use tracing::{error, info, warn};

use super::peer::Outsiders;
use baton_host::files::AtomicFile;
use baton_netlink::drbd::{
    Drbd, DrbdError,
    state::{Connection, Disk, Peer, Replication, Resource, Role},
};

/// This machine's replica of a DRBD resource.
#[derive(Debug)]
pub(super) struct LocalReplica {
    /// The name of the resource in DRBD's configuration.
    pub name: String,
    /// The file that exists while the disk is missing writes.
    marker: PathBuf,
    behind: AtomicBool,
    /// Whether the marker file is known to exist.
    written: AtomicBool,
    /// Whether the state has been queried since the agent started.
    queried_before: AtomicBool,
    outsiders: Option<Outsiders>,
}

impl LocalReplica {
    /// Creates the replica. A marker that an earlier agent wrote still applies.
    pub fn new(name: String, data_dir: &Path) -> Self {
        let file = data_dir.join(format!("drbd-{name}.behind"));
        let behind = may_exist(&file);
        Self {
            name,
            marker: file,
            behind: behind.into(),
            written: behind.into(),
            queried_before: false.into(),
            outsiders: None,
        }
    }

    /// Hides the peers that are not nodes of the group.
    pub fn without(self, outsiders: Outsiders) -> Self {
        Self { outsiders: Some(outsiders), ..self }
    }

    /// Returns the path of the marker if the disk is missing writes.
    pub fn behind(&self) -> Option<&Path> {
        self.behind.load(SeqCst).then_some(&self.marker)
    }

    /// Queries the kernel and updates the marker. Returns `None` if the resource is not up. Blocks
    /// until the marker is on disk.
    ///
    /// Call this before every state change, because disconnecting or taking the resource down
    /// destroys the evidence that a disk is stale.
    pub fn query(&self, drbd: &mut Drbd) -> Result<Option<Resource>, DrbdError> {
        let mut resource = drbd.resource(&self.name)?;
        self.update_stale_marker(resource.as_ref());
        if let (Some(outsiders), Some(resource)) = (&self.outsiders, &mut resource) {
            outsiders.remove_from(resource);
        }
        Ok(resource)
    }

    /// Sets or clears the marker according to the state. Must not be called concurrently.
    pub fn update_stale_marker(&self, resource: Option<&Resource>) {
        let first = !self.queried_before.swap(true, SeqCst);
        let Some(resource) = resource else { return };
        match is_behind(resource, first) {
            Some(true) => self.mark(),
            Some(false) => self.clear(),
            None if self.written.load(SeqCst) && !may_exist(&self.marker) => {
                warn!(resource = self.name, "stale-disk marker was removed; the DRBD disk may now be used as it is");
                self.behind.store(false, SeqCst);
                self.written.store(false, SeqCst);
            }
            // An earlier attempt to write the marker failed, so retry.
            None if self.behind.load(SeqCst) => self.mark(),
            None => {}
        }
    }

    fn mark(&self) {
        let before = self.behind.swap(true, SeqCst);
        if self.written.load(SeqCst) && may_exist(&self.marker) {
            return;
        }
        if !before {
            warn!(
                resource = self.name,
                "DRBD disk lost and missing writes; it is not used until it has resynchronized"
            );
        }
        let text = format!("The local disk of DRBD resource {} missed writes while it was detached.\n", self.name);
        match AtomicFile::durable(&self.marker).write(text) {
            Ok(()) => self.written.store(true, SeqCst),
            Err(error) => {
                let file = self.marker.display();
                error!(resource = self.name, %file, %error, "cannot write the DRBD stale-disk marker; retrying");
            }
        }
    }

    fn clear(&self) {
        if !self.behind.load(SeqCst) {
            return;
        }
        if let Err(error) = fs::remove_file(&self.marker)
            && may_exist(&self.marker)
        {
            let file = self.marker.display();
            error!(resource = self.name, %file, %error, "cannot remove the DRBD stale-disk marker; retrying");
            return;
        }
        info!(resource = self.name, "DRBD disk is up to date again");
        self.behind.store(false, SeqCst);
        self.written.store(false, SeqCst);
    }
}

/// Returns whether a file exists. An error counts as existing.
fn may_exist(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
}

/// Returns whether the local disk is missing writes, or `None` if the state does not show it.
/// `first` is set for the first query since the agent started.
fn is_behind(resource: &Resource, first: bool) -> Option<bool> {
    let up_to_date = Some(&(Replication::Established, Disk::UpToDate));
    let peer_is_current =
        |volume| resource.peers.values().any(|p| p.replicates() && p.volumes.get(volume) == up_to_date);
    if resource.devices.iter().any(|(volume, device)| device.disk < Disk::Consistent && peer_is_current(volume)) {
        return Some(true);
    }
    if resource.disk() == Disk::UpToDate && resource.peers.values().any(Peer::is_up_to_date) {
        return Some(false);
    }
    // The disk and the peer were both lost while no agent was running, and the order is unknown.
    // When Baton detaches a disk itself, the resource is primary or has been disconnected.
    let lost = |peer: &Peer| peer.connection == Connection::Connecting;
    let disconnected_secondary = resource.role == Role::Secondary && resource.peers.values().any(lost);
    (first && disconnected_secondary && resource.disk() == Disk::Diskless).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_netlink::drbd::state::Device;

    /// Builds the state of a secondary with one peer.
    fn state(disk: Disk, connection: Connection, peers_disk: Disk) -> Resource {
        let replication = if connection == Connection::Connected { Replication::Established } else { Replication::Off };
        let volumes = [(0, (replication, peers_disk))].into();
        Resource {
            role: Role::Secondary,
            devices: [(0, Device { minor: 0, disk })].into(),
            peers: [(0, Peer { connection, volumes, ..Peer::default() })].into(),
            ..Resource::default()
        }
    }

    fn replicated(disk: Disk) -> Resource {
        state(disk, Connection::Connected, Disk::UpToDate)
    }

    fn alone(disk: Disk) -> Resource {
        state(disk, Connection::Connecting, Disk::Unknown)
    }

    #[test]
    fn detached_disk_is_stale_until_resynchronized() {
        let dir = tempfile::tempdir().unwrap();
        let side = LocalReplica::new("r0".to_owned(), dir.path());
        side.update_stale_marker(Some(&replicated(Disk::UpToDate)));
        assert_eq!(side.behind(), None);
        side.update_stale_marker(Some(&replicated(Disk::Diskless)));
        assert!(side.behind().is_some_and(Path::exists));
        // The peer dies, the resource is taken down, and comes back with its disk.
        for later in [Some(alone(Disk::Diskless)), None, Some(alone(Disk::Consistent)), Some(alone(Disk::UpToDate))] {
            side.update_stale_marker(later.as_ref());
            assert!(side.behind().is_some(), "{later:?}");
        }
        // The machine reboots after a power loss.
        let side = LocalReplica::new("r0".to_owned(), dir.path());
        let mut syncing = replicated(Disk::Inconsistent);
        syncing.peers.get_mut(&0).unwrap().volumes.insert(0, (Replication::Target, Disk::UpToDate));
        for later in [None, Some(alone(Disk::Consistent)), Some(syncing)] {
            side.update_stale_marker(later.as_ref());
            assert!(side.behind().is_some(), "{later:?}");
        }
        side.update_stale_marker(Some(&replicated(Disk::UpToDate)));
        assert_eq!((side.behind(), LocalReplica::new("r0".to_owned(), dir.path()).behind()), (None, None));
    }

    #[test]
    fn disk_detached_without_a_peer_is_not_stale() {
        let dir = tempfile::tempdir().unwrap();
        let side = LocalReplica::new("r0".to_owned(), dir.path());
        for later in [alone(Disk::UpToDate), alone(Disk::Diskless), alone(Disk::Consistent)] {
            side.update_stale_marker(Some(&later));
            assert_eq!(side.behind(), None, "{later:?}");
        }
        // New disks have never held data.
        side.update_stale_marker(Some(&state(Disk::Inconsistent, Connection::Connected, Disk::Inconsistent)));
        assert_eq!(side.behind(), None);
    }

    #[test]
    fn disk_found_detached_at_startup_counts_as_stale() {
        let after = |first: Resource| {
            let dir = tempfile::tempdir().unwrap();
            let side = LocalReplica::new("r0".to_owned(), dir.path());
            side.update_stale_marker(Some(&first));
            side.behind().is_some()
        };
        assert!(after(replicated(Disk::Diskless)) && after(alone(Disk::Diskless)));
        // An earlier agent detached the disk, or the peer has not connected yet.
        assert!(!after(state(Disk::Diskless, Connection::StandAlone, Disk::Unknown)));
        assert!(!after(Resource { role: Role::Primary, ..alone(Disk::Diskless) }));
        assert!(!after(alone(Disk::Consistent)));
    }

    #[test]
    fn one_failed_volume_makes_the_replica_stale() {
        let mut resource = replicated(Disk::UpToDate);
        resource.devices.insert(1, Device { minor: 1, disk: Disk::Failed });
        resource.peers.get_mut(&0).unwrap().volumes.insert(1, (Replication::Established, Disk::UpToDate));
        // The peer's other volume is still synchronizing.
        resource.peers.get_mut(&0).unwrap().volumes.insert(0, (Replication::Source, Disk::Inconsistent));
        assert_eq!(is_behind(&resource, false), Some(true));
    }

    #[test]
    fn marker_can_be_removed_manually_and_failed_writes_are_retried() {
        let dir = tempfile::tempdir().unwrap();
        let side = LocalReplica::new("r0".to_owned(), dir.path());
        side.update_stale_marker(Some(&replicated(Disk::Diskless)));
        fs::remove_file(side.behind().unwrap()).unwrap();
        side.update_stale_marker(Some(&alone(Disk::Consistent)));
        assert_eq!(side.behind(), None);

        let later = dir.path().join("later");
        let side = LocalReplica::new("r0".to_owned(), &later);
        side.update_stale_marker(Some(&replicated(Disk::Diskless)));
        assert!(side.behind().is_some_and(|file| !file.exists()), "the disk is stale even without the file");
        fs::create_dir(&later).unwrap();
        side.update_stale_marker(Some(&alone(Disk::Consistent)));
        assert!(side.behind().is_some_and(Path::exists));
    }
}
