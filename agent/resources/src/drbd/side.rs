//! This machine's side of a resource: what the kernel says of it, and whether its disk lacks writes that DRBD itself does not know of.
//!
//! DRBD takes a disk away at its first error, or by order, and goes on with the peer's. The meta-data on that disk still says that it is up to
//! date: it cannot be written any more. When the disk comes back while the peer is away, DRBD takes it for whole and new. So it is written
//! down here, in `DATA_DIR`, until the disk has got what it missed.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use tracing::{error, info, warn};

use baton_host::files::write_atomic;
use baton_netlink::drbd::{
    Drbd, DrbdError,
    state::{Connection, Disk, Peer, Replication, Resource, Role},
};

/// This machine's side of a resource.
#[derive(Debug)]
pub(super) struct Side {
    /// The resource's name for DRBD.
    pub name: String,
    /// There while the disk lacks writes.
    file: PathBuf,
    behind: AtomicBool,
    /// Whether the file is known to say so, too.
    written: AtomicBool,
    /// Whether it was looked at before.
    known: AtomicBool,
}

impl Side {
    /// What an earlier agent has written down still counts.
    pub fn new(name: String, data_dir: &Path) -> Self {
        let file = data_dir.join(format!("drbd-{name}.behind"));
        let behind = is_there(&file);
        Self { name, file, behind: behind.into(), written: behind.into(), known: false.into() }
    }

    /// The file that says that the disk lacks writes, if it does.
    pub fn behind(&self) -> Option<&Path> {
        self.behind.load(SeqCst).then_some(&self.file)
    }

    /// What the kernel says now; `None`: it is not up here. Whatever changes a state looks at it by this first: who ends a connection, or
    /// takes a resource down, ends what tells that a disk is behind. Blocks until the mark is on disk.
    pub fn look(&self, drbd: &mut Drbd) -> Result<Option<Resource>, DrbdError> {
        let resource = drbd.resource(&self.name)?;
        self.follow(resource.as_ref());
        Ok(resource)
    }

    /// Writes down, or takes back, that the disk is behind, as its state says. One thread at a time.
    pub fn follow(&self, resource: Option<&Resource>) {
        let first = !self.known.swap(true, SeqCst);
        let Some(resource) = resource else { return };
        match is_behind(resource, first) {
            Some(true) => self.mark(),
            Some(false) => self.clear(),
            None if self.written.load(SeqCst) && !is_there(&self.file) => {
                warn!(resource = self.name, "stale-disk marker was removed; the DRBD disk may now be used as it is");
                self.behind.store(false, SeqCst);
                self.written.store(false, SeqCst);
            }
            // Not written yet: the disk of `DATA_DIR` may take it now.
            None if self.behind.load(SeqCst) => self.mark(),
            None => {}
        }
    }

    fn mark(&self) {
        let before = self.behind.swap(true, SeqCst);
        if self.written.load(SeqCst) && is_there(&self.file) {
            return;
        }
        if !before {
            warn!(
                resource = self.name,
                "DRBD disk lost and missing writes; it is not used until it has resynchronized"
            );
        }
        let text = format!("The local disk of DRBD resource {} missed writes while it was detached.\n", self.name);
        match write_atomic(&self.file, text.as_bytes()) {
            Ok(()) => self.written.store(true, SeqCst),
            Err(error) => {
                let file = self.file.display();
                error!(resource = self.name, %file, %error, "cannot write the DRBD stale-disk marker; retrying");
            }
        }
    }

    fn clear(&self) {
        if !self.behind.load(SeqCst) {
            return;
        }
        if let Err(error) = fs::remove_file(&self.file)
            && is_there(&self.file)
        {
            let file = self.file.display();
            error!(resource = self.name, %file, %error, "cannot remove the DRBD stale-disk marker; retrying");
            return;
        }
        info!(resource = self.name, "DRBD disk is up to date again");
        self.behind.store(false, SeqCst);
        self.written.store(false, SeqCst);
    }
}

/// In doubt it is.
fn is_there(file: &Path) -> bool {
    file.try_exists().unwrap_or(true)
}

/// Whether the disk here lacks writes, as far as a state tells. `first`: nothing is known of what was before.
fn is_behind(resource: &Resource, first: bool) -> Option<bool> {
    let up_to_date = Some(&(Replication::Established, Disk::UpToDate));
    let goes_on = |volume| resource.peers.values().any(|p| p.replicates() && p.volumes.get(volume) == up_to_date);
    if resource.devices.iter().any(|(volume, device)| device.disk < Disk::Consistent && goes_on(volume)) {
        return Some(true);
    }
    if resource.disk() == Disk::UpToDate && resource.peers.values().any(Peer::is_up_to_date) {
        return Some(false);
    }
    // Disk and peer went while nobody looked: which of them was first cannot be told. Where Baton takes a disk away itself, it is from a
    // primary, or has ended the connection.
    let lost = |peer: &Peer| peer.connection == Connection::Connecting;
    let alone = resource.role == Role::Secondary && resource.peers.values().any(lost);
    (first && alone && resource.disk() == Disk::Diskless).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_netlink::drbd::state::Device;

    /// A secondary and its peer.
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
    fn a_disk_that_was_away_while_its_peer_went_on_is_behind_until_it_has_caught_up() {
        let dir = tempfile::tempdir().unwrap();
        let side = Side::new("r0".to_owned(), dir.path());
        side.follow(Some(&replicated(Disk::UpToDate)));
        assert_eq!(side.behind(), None);
        side.follow(Some(&replicated(Disk::Diskless)));
        assert!(side.behind().is_some_and(Path::exists));
        // The peer dies, the resource is taken down, and comes back with its disk.
        for later in [Some(alone(Disk::Diskless)), None, Some(alone(Disk::Consistent)), Some(alone(Disk::UpToDate))] {
            side.follow(later.as_ref());
            assert!(side.behind().is_some(), "{later:?}");
        }
        // The machine has lost its power.
        let side = Side::new("r0".to_owned(), dir.path());
        let mut syncing = replicated(Disk::Inconsistent);
        syncing.peers.get_mut(&0).unwrap().volumes.insert(0, (Replication::Target, Disk::UpToDate));
        for later in [None, Some(alone(Disk::Consistent)), Some(syncing)] {
            side.follow(later.as_ref());
            assert!(side.behind().is_some(), "{later:?}");
        }
        side.follow(Some(&replicated(Disk::UpToDate)));
        assert_eq!((side.behind(), Side::new("r0".to_owned(), dir.path()).behind()), (None, None));
    }

    #[test]
    fn a_disk_that_goes_without_a_peer_misses_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let side = Side::new("r0".to_owned(), dir.path());
        for later in [alone(Disk::UpToDate), alone(Disk::Diskless), alone(Disk::Consistent)] {
            side.follow(Some(&later));
            assert_eq!(side.behind(), None, "{later:?}");
        }
        // New disks that have never had any data.
        side.follow(Some(&state(Disk::Inconsistent, Connection::Connected, Disk::Inconsistent)));
        assert_eq!(side.behind(), None);
    }

    #[test]
    fn what_went_while_nobody_looked_may_have_missed_writes() {
        let after = |first: Resource| {
            let dir = tempfile::tempdir().unwrap();
            let side = Side::new("r0".to_owned(), dir.path());
            side.follow(Some(&first));
            side.behind().is_some()
        };
        assert!(after(replicated(Disk::Diskless)) && after(alone(Disk::Diskless)));
        // Cut off by an earlier agent, or not connected yet.
        assert!(!after(state(Disk::Diskless, Connection::StandAlone, Disk::Unknown)));
        assert!(!after(Resource { role: Role::Primary, ..alone(Disk::Diskless) }));
        assert!(!after(alone(Disk::Consistent)));
    }

    #[test]
    fn one_volume_is_enough() {
        let mut resource = replicated(Disk::UpToDate);
        resource.devices.insert(1, Device { minor: 1, disk: Disk::Failed });
        resource.peers.get_mut(&0).unwrap().volumes.insert(1, (Replication::Established, Disk::UpToDate));
        // The other volume of the peer is still being filled.
        resource.peers.get_mut(&0).unwrap().volumes.insert(0, (Replication::Source, Disk::Inconsistent));
        assert_eq!(is_behind(&resource, false), Some(true));
    }

    #[test]
    fn an_operator_can_take_the_mark_away_and_a_disk_that_takes_none_is_tried_again() {
        let dir = tempfile::tempdir().unwrap();
        let side = Side::new("r0".to_owned(), dir.path());
        side.follow(Some(&replicated(Disk::Diskless)));
        fs::remove_file(side.behind().unwrap()).unwrap();
        side.follow(Some(&alone(Disk::Consistent)));
        assert_eq!(side.behind(), None);

        let later = dir.path().join("later");
        let side = Side::new("r0".to_owned(), &later);
        side.follow(Some(&replicated(Disk::Diskless)));
        assert!(side.behind().is_some_and(|file| !file.exists()), "it counts also where it cannot be written");
        fs::create_dir(&later).unwrap();
        side.follow(Some(&alone(Disk::Consistent)));
        assert!(side.behind().is_some_and(Path::exists));
    }
}
