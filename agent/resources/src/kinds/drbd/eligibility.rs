//! Decides from a replica's state whether it may be promoted, and explains why not.

use super::local_replica::LocalReplica;
use baton_netlink::drbd::state::{Connection, Disk, Replication, Resource, Role};

/// Each side has writes that the other is missing. DRBD detects this when they connect, and then
/// stays disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SplitBrain {
    /// Whether this side was primary at that time. The primary stays eligible, and the other side
    /// does not.
    pub was_primary: bool,
}

/// The reason why a replica may not be promoted, and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PromotionBlocker {
    pub cause: String,
    pub remedy: String,
}

/// Returns the reason why a replica may not be promoted, or `None` if its state allows promotion.
pub(super) fn promotion_blocker(
    side: &LocalReplica,
    resource: Option<&Resource>,
    split: Option<SplitBrain>,
) -> Option<PromotionBlocker> {
    let name = &side.name;
    let blocked = |cause: &str, remedy: String| Some(PromotionBlocker { cause: cause.to_owned(), remedy });
    let Some(resource) = resource else {
        return blocked(
            "the DRBD resource is not up",
            format!("run `drbdadm adjust {name}`, and check that the metadata has been created"),
        );
    };
    if split.is_some_and(|split| !split.was_primary) {
        return blocked(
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
            blocked(
                "the local disk missed writes while it was detached",
                format!(
                    "bring the peer back to resynchronize; only if the peer is permanently lost and you accept \
                     losing its last writes, run `rm {}`",
                    file.display()
                ),
            )
        }
        _ if syncing => blocked(
            "the local disk is still resynchronizing from the peer",
            "wait for the resynchronization to finish".to_owned(),
        ),
        Disk::Inconsistent => blocked(
            "the local data is inconsistent",
            format!(
                "connect to an up-to-date peer and check `drbdadm status {name}`; a new pair needs an initial \
                 synchronization (see docs/reference/resources/drbd.md)"
            ),
        ),
        Disk::Outdated => blocked(
            "the local data is outdated because a peer has newer writes",
            format!("bring that peer back to resynchronize, and check `drbdadm status {name}`"),
        ),
        Disk::Attaching | Disk::Negotiating => blocked("the local disk is being attached", "wait".to_owned()),
        Disk::Diskless | Disk::Detaching | Disk::Failed | Disk::Unknown => blocked(
            "no local disk is attached",
            format!(
                "check dmesg for disk errors, then run `drbdadm attach {name}`; the disk resynchronizes once the \
                 peer is connected"
            ),
        ),
    }
}

/// Returns whether a resource needs `drbdadm adjust`, because it is not up or is not trying to
/// connect. `stopping` is set while its group is stopping on this node.
pub(super) fn needs_adjust(resource: Option<&Resource>, split: Option<SplitBrain>, stopping: bool) -> bool {
    let Some(resource) = resource else { return true };
    // After a split brain, an operator has to choose a side. A primary with suspended I/O would be
    // rejected by a peer that has taken over. A stopping primary may have had its disk detached to
    // abort its writes, and with the disk attached again they would block forever.
    split.is_none()
        && !(resource.role == Role::Primary && (resource.suspended.fence || stopping))
        && resource.peers.values().all(|peer| peer.connection == Connection::StandAlone)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_netlink::drbd::state::{Device, Peer, Suspended};

    fn resource_with(disk: Disk, connection: Connection, replication: Replication) -> Resource {
        let volumes = [(0, (replication, Disk::UpToDate))].into();
        Resource {
            role: Role::Secondary,
            devices: [(0, Device { minor: 0, disk })].into(),
            peers: [(0, Peer { connection, volumes, ..Peer::default() })].into(),
            ..Resource::default()
        }
    }

    /// Returns a replica without a stale-disk marker.
    fn side() -> LocalReplica {
        LocalReplica::new("r0".to_owned(), Path::new("/nowhere"))
    }

    #[test]
    fn only_consistent_current_data_may_be_promoted() {
        use Disk::*;
        for disk in [Diskless, Attaching, Detaching, Failed, Negotiating, Inconsistent, Outdated, Unknown] {
            let found =
                promotion_blocker(&side(), Some(&resource_with(disk, Connection::Connecting, Replication::Off)), None);
            assert!(found.is_some(), "{disk:?}");
        }
        for disk in [Consistent, UpToDate] {
            assert_eq!(
                promotion_blocker(&side(), Some(&resource_with(disk, Connection::Connecting, Replication::Off)), None),
                None
            );
        }
        let syncing = resource_with(Inconsistent, Connection::Connected, Replication::Target);
        assert!(promotion_blocker(&side(), Some(&syncing), None).unwrap().cause.contains("still resynchronizing"));
        assert!(promotion_blocker(&side(), None, None).unwrap().remedy.contains("drbdadm adjust r0"));
    }

    #[test]
    fn disk_that_missed_writes_is_not_promoted() {
        let dir = tempfile::tempdir().unwrap();
        let side = LocalReplica::new("r0".to_owned(), dir.path());
        side.update_stale_marker(Some(&resource_with(Disk::Diskless, Connection::Connected, Replication::Established)));
        for disk in [Disk::Consistent, Disk::UpToDate] {
            let found =
                promotion_blocker(&side, Some(&resource_with(disk, Connection::Connecting, Replication::Off)), None)
                    .unwrap();
            assert!(found.cause.contains("missed writes") && found.remedy.contains("drbd-r0.behind"), "{found:?}");
        }
    }

    #[test]
    fn after_a_split_brain_only_the_primary_stays_eligible() {
        let good = resource_with(Disk::UpToDate, Connection::StandAlone, Replication::Off);
        assert_eq!(promotion_blocker(&side(), Some(&good), Some(SplitBrain { was_primary: true })), None);
        let other = promotion_blocker(&side(), Some(&good), Some(SplitBrain { was_primary: false })).unwrap();
        assert!(other.remedy.contains("--discard-my-data"), "{other:?}");
        assert!(
            !needs_adjust(Some(&good), Some(SplitBrain { was_primary: true }), false),
            "only an operator may reconnect"
        );
        assert!(needs_adjust(Some(&good), None, false) && needs_adjust(None, None, false));
        let suspended = Suspended { fence: true, ..Suspended::default() };
        assert!(!needs_adjust(Some(&Resource { role: Role::Primary, suspended, ..good }), None, false));
    }

    #[test]
    fn stopping_primary_is_not_adjusted_until_demoted() {
        let off = resource_with(Disk::Diskless, Connection::StandAlone, Replication::Off);
        assert!(needs_adjust(Some(&off), None, true));
        assert!(!needs_adjust(Some(&Resource { role: Role::Primary, ..off }), None, true));
    }
}
