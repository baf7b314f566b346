//! Whether a replica may be promoted, by its state alone; and if not, why not and what to do.

use super::side::Side;
use baton_netlink::drbd::state::{Connection, Disk, Replication, Resource, Role};

/// Both sides have writes that the other lacks. DRBD tells so when they meet, and connects no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SplitBrain {
    /// Whether this side was in use then. It goes on; the other one is refused.
    pub served: bool,
}

/// Why a replica may not be promoted, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unfit {
    pub cause: String,
    pub remedy: String,
}

/// Why a replica may not be promoted; `None`: nothing in its state is against it.
pub(super) fn unfit(side: &Side, resource: Option<&Resource>, split: Option<SplitBrain>) -> Option<Unfit> {
    let name = &side.name;
    let unfit = |cause: &str, remedy: String| Some(Unfit { cause: cause.to_owned(), remedy });
    let Some(resource) = resource else {
        return unfit(
            "the DRBD resource is not up",
            format!("run `drbdadm adjust {name}`, and check that the metadata has been created"),
        );
    };
    if split.is_some_and(|split| !split.served) {
        return unfit(
            "split brain detected, and Baton does not discard the writes of either node",
            format!(
                "run `drbdadm connect --discard-my-data {name}` on the node whose writes are to be discarded, and \
                 `drbdadm connect {name}` on the other"
            ),
        );
    }
    let syncing = resource.peers.values().flat_map(|p| p.volumes.values()).any(|(r, _)| *r == Replication::Target);
    match resource.disk() {
        Disk::UpToDate | Disk::Consistent => {
            let file = side.behind()?;
            unfit(
                "the local disk missed writes while it was detached",
                format!(
                    "bring the peer back to resynchronize; only if the peer is permanently lost and you accept \
                     losing its last writes, run `rm {}`",
                    file.display()
                ),
            )
        }
        _ if syncing => unfit(
            "the local disk is still resynchronizing from the peer",
            "wait for the resynchronization to finish".to_owned(),
        ),
        Disk::Inconsistent => unfit(
            "the local data is inconsistent",
            format!(
                "connect to an up-to-date peer and check `drbdadm status {name}`; a new pair needs an initial \
                 synchronization (see docs/reference/resources/drbd.md)"
            ),
        ),
        Disk::Outdated => unfit(
            "the local data is outdated because a peer has newer writes",
            format!("bring that peer back to resynchronize, and check `drbdadm status {name}`"),
        ),
        Disk::Attaching | Disk::Negotiating => unfit("the local disk is being attached", "wait".to_owned()),
        Disk::Diskless | Disk::Detaching | Disk::Failed | Disk::Unknown => unfit(
            "no local disk is attached",
            format!(
                "check dmesg for disk errors, then run `drbdadm attach {name}`; the disk resynchronizes once the \
                 peer is connected"
            ),
        ),
    }
}

/// Whether a resource lacks what its configuration says: it is not in the kernel, or does not even try to connect. `leaving`: its
/// group is being stopped here.
pub(super) fn lacks(resource: Option<&Resource>, split: Option<SplitBrain>, leaving: bool) -> bool {
    let Some(resource) = resource else { return true };
    // After a split brain it is for somebody to choose. A primary whose writes are frozen is refused by a peer that took over. One that
    // is being stopped may have been cut off, so that it can end: with a disk again, its writes would wait for ever.
    split.is_none()
        && !(resource.role == Role::Primary && (resource.suspended.fence || leaving))
        && resource.peers.values().all(|peer| peer.connection == Connection::StandAlone)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_netlink::drbd::state::{Device, Peer, Suspended};

    fn with(disk: Disk, connection: Connection, replication: Replication) -> Resource {
        let volumes = [(0, (replication, Disk::UpToDate))].into();
        Resource {
            role: Role::Secondary,
            devices: [(0, Device { minor: 0, disk })].into(),
            peers: [(0, Peer { connection, volumes, ..Peer::default() })].into(),
            ..Resource::default()
        }
    }

    /// One that lacks no writes.
    fn side() -> Side {
        Side::new("r0".to_owned(), Path::new("/nowhere"))
    }

    #[test]
    fn only_whole_and_new_data_may_be_promoted() {
        use Disk::*;
        for disk in [Diskless, Attaching, Detaching, Failed, Negotiating, Inconsistent, Outdated, Unknown] {
            let found = unfit(&side(), Some(&with(disk, Connection::Connecting, Replication::Off)), None);
            assert!(found.is_some(), "{disk:?}");
        }
        for disk in [Consistent, UpToDate] {
            assert_eq!(unfit(&side(), Some(&with(disk, Connection::Connecting, Replication::Off)), None), None);
        }
        let syncing = with(Inconsistent, Connection::Connected, Replication::Target);
        assert!(unfit(&side(), Some(&syncing), None).unwrap().cause.contains("still resynchronizing"));
        assert!(unfit(&side(), None, None).unwrap().remedy.contains("drbdadm adjust r0"));
    }

    #[test]
    fn a_disk_that_was_away_while_its_peer_went_on_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let side = Side::new("r0".to_owned(), dir.path());
        side.follow(Some(&with(Disk::Diskless, Connection::Connected, Replication::Established)));
        for disk in [Disk::Consistent, Disk::UpToDate] {
            let found = unfit(&side, Some(&with(disk, Connection::Connecting, Replication::Off)), None).unwrap();
            assert!(found.cause.contains("missed writes") && found.remedy.contains("drbd-r0.behind"), "{found:?}");
        }
    }

    #[test]
    fn after_a_split_brain_only_the_side_in_use_goes_on() {
        let good = with(Disk::UpToDate, Connection::StandAlone, Replication::Off);
        assert_eq!(unfit(&side(), Some(&good), Some(SplitBrain { served: true })), None);
        let other = unfit(&side(), Some(&good), Some(SplitBrain { served: false })).unwrap();
        assert!(other.remedy.contains("--discard-my-data"), "{other:?}");
        assert!(!lacks(Some(&good), Some(SplitBrain { served: true }), false), "nobody connects it but an operator");
        assert!(lacks(Some(&good), None, false) && lacks(None, None, false));
        let suspended = Suspended { fence: true, ..Suspended::default() };
        assert!(!lacks(Some(&Resource { role: Role::Primary, suspended, ..good }), None, false));
    }

    #[test]
    fn nobody_brings_up_what_was_cut_off_before_it_is_secondary() {
        let off = with(Disk::Diskless, Connection::StandAlone, Replication::Off);
        assert!(lacks(Some(&off), None, true));
        assert!(!lacks(Some(&Resource { role: Role::Primary, ..off }), None, true));
    }
}
