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
            "it is not up",
            format!("see what `drbdadm adjust {name}` says, and whether its meta-data was created"),
        );
    };
    if split.is_some_and(|split| !split.served) {
        return unfit(
            "split brain: both sides have writes that the other lacks, and Baton discards none",
            format!(
                "choose whose writes are given up: there `drbdadm connect --discard-my-data {name}`, \
                 on the other side `drbdadm connect {name}`"
            ),
        );
    }
    let syncing = resource.peers.values().flat_map(|p| p.volumes.values()).any(|(r, _)| *r == Replication::Target);
    match resource.disk() {
        Disk::UpToDate | Disk::Consistent => {
            let file = side.behind()?;
            unfit(
                "its disk was away while its peer went on, and lacks what was written meanwhile",
                format!(
                    "bring that peer back, and it follows; only if the peer is lost for good, and its last writes are to be given up: \
                     `rm {}`",
                    file.display()
                ),
            )
        }
        _ if syncing => unfit("it is still getting what it missed from its peer", "wait until it has all".to_owned()),
        Disk::Inconsistent => unfit(
            "its data is inconsistent, a mixture of old and new",
            format!(
                "connect it to a peer that is up to date; a new pair needs its first synchronisation (see docs/reference/resources/drbd.md); `drbdadm status {name}`"
            ),
        ),
        Disk::Outdated => unfit(
            "its data is outdated: a peer has been written to without it",
            format!("bring that peer back, and it follows; see `drbdadm status {name}`"),
        ),
        Disk::Attaching | Disk::Negotiating => unfit("its disk is being attached", "wait".to_owned()),
        Disk::Diskless | Disk::Detaching | Disk::Failed | Disk::Unknown => unfit(
            "it has no disk here",
            format!(
                "see dmesg for errors of the disk, then `drbdadm attach {name}`: it gets what it missed once its peer is connected"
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
        assert!(unfit(&side(), Some(&syncing), None).unwrap().cause.contains("still getting"));
        assert!(unfit(&side(), None, None).unwrap().remedy.contains("drbdadm adjust r0"));
    }

    #[test]
    fn a_disk_that_was_away_while_its_peer_went_on_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let side = Side::new("r0".to_owned(), dir.path());
        side.follow(Some(&with(Disk::Diskless, Connection::Connected, Replication::Established)));
        for disk in [Disk::Consistent, Disk::UpToDate] {
            let found = unfit(&side, Some(&with(disk, Connection::Connecting, Replication::Off)), None).unwrap();
            assert!(
                found.cause.contains("lacks what was written") && found.remedy.contains("drbd-r0.behind"),
                "{found:?}"
            );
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
