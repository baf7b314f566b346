//! Promotion and demotion. These functions block, and run on blocking threads.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use tracing::info;

use super::{
    eligibility::{PromotionBlocker, SplitBrain, promotion_blocker},
    local_replica::LocalReplica,
};
use baton_netlink::drbd::{
    Drbd, DrbdError, error,
    state::{Connection, Disk, Resource, Role},
};

/// The interval between checks of a state that is about to change.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the peer's demotion to become visible. A former owner demotes before the
/// Raft log reassigns its group, so a peer that is still primary after this time is dead or has
/// lost the group.
const PEER_DEMOTION_GRACE: Duration = Duration::from_millis(100);

/// The reason why a promotion failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PromoteError {
    Ineligible(PromotionBlocker),
    /// DRBD rejected the request.
    Drbd(DrbdError),
}

impl From<DrbdError> for PromoteError {
    fn from(error: DrbdError) -> Self {
        Self::Drbd(error)
    }
}

/// Promotes a resource. A peer that is still primary is disconnected, so its writes are no longer
/// acknowledged.
pub(super) fn promote(
    drbd: &mut Drbd,
    side: &LocalReplica,
    split: Option<SplitBrain>,
    deadline: Instant,
) -> Result<(), PromoteError> {
    let begin = Instant::now();
    loop {
        let resource = require_eligible(side, side.query(drbd)?, split)?;
        if resource.peer_is_primary() {
            if begin.elapsed() < PEER_DEMOTION_GRACE {
                sleep(POLL_INTERVAL);
                continue;
            }
            disconnect_peers(drbd, side)?;
        }
        match drbd.set_role(&side.name, &resource, Role::Primary) {
            Ok(()) => return Ok(()),
            Err(error) if is_transient(&error) && Instant::now() + POLL_INTERVAL < deadline => sleep(POLL_INTERVAL),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the resource if it may be promoted or is already primary. A primary keeps its role even
/// if it is diskless and uses its peer's disk.
fn require_eligible(
    side: &LocalReplica,
    resource: Option<Resource>,
    split: Option<SplitBrain>,
) -> Result<Resource, PromoteError> {
    let resource = match resource {
        Some(primary) if primary.role == Role::Primary => return Ok(primary),
        other => other,
    };
    match promotion_blocker(side, resource.as_ref(), split) {
        Some(unfit) => Err(PromoteError::Ineligible(unfit)),
        None => Ok(resource.unwrap_or_default()),
    }
}

/// Disconnects from all peers without their consent. None of their later writes reach this replica.
pub(super) fn disconnect_peers(drbd: &mut Drbd, side: &LocalReplica) -> Result<(), DrbdError> {
    let Some(resource) = side.query(drbd)? else { return Ok(()) };
    for (node, peer) in resource.peers.iter().filter(|(_, peer)| peer.connection != Connection::StandAlone) {
        info!(resource = side.name, peer = ?peer.ips().next(), "disconnected from DRBD peer");
        drbd.disconnect(&side.name, *node, peer)?;
    }
    Ok(())
}

/// Demotes a resource. Retries until the deadline while the device is open.
pub(super) fn demote(drbd: &mut Drbd, side: &LocalReplica, deadline: Instant) -> Result<(), DrbdError> {
    let name = &side.name;
    loop {
        let Some(resource) = side.query(drbd)? else { return Ok(()) };
        let result = match resource.role {
            Role::Primary => drbd.set_role(name, &resource, Role::Secondary),
            Role::Secondary | Role::Unknown => Ok(()),
        };
        match result {
            Ok(()) if resource.disk() == Disk::Diskless => {
                // After a forced detach, DRBD accepts neither a disk nor a peer until the resource
                // has been taken down. This may also bring back a disk that was lost for another
                // reason, which is safe because the stale-disk marker records that it missed
                // writes.
                return drbd.down(name);
            }
            Ok(()) => return Ok(()),
            Err(error)
                if (is_transient(&error) || error.code() == Some(error::IN_USE))
                    && Instant::now() + POLL_INTERVAL < deadline =>
            {
                sleep(POLL_INTERVAL);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Disconnects a primary whose group another node owns and aborts its I/O, before anything on top
/// of it is stopped. No later write would be acknowledged anyway.
///
/// The connections are closed here so that they cannot drop during an unmount. An empty flush that
/// is in flight when DRBD suspends I/O is never resumed, and its caller hangs forever. Such a flush
/// is not in the transfer log; see `mod_rq_state` and `drbd_send_and_submit` in
/// drivers/block/drbd/drbd_req.c, Linux 6.1.
pub(super) fn abandon_primary(drbd: &mut Drbd, side: &LocalReplica, deadline: Instant) -> Result<(), DrbdError> {
    if side.query(drbd)?.is_some_and(|r| r.role == Role::Primary) {
        disconnect_peers(drbd, side)?;
        abort_suspended_io(drbd, side, deadline)?;
    }
    Ok(())
}

/// Fails the pending requests of a primary whose I/O is suspended. None of them was acknowledged,
/// so no data is lost.
pub(super) fn abort_suspended_io(drbd: &mut Drbd, side: &LocalReplica, deadline: Instant) -> Result<(), DrbdError> {
    let name = &side.name;
    let frozen = |r: &Resource| r.role == Role::Primary && r.suspended.any();
    let Some(resource) = side.query(drbd)?.filter(frozen) else { return Ok(()) };
    info!(resource = name, "detaching DRBD disk to abort suspended writes");
    drbd.detach(name, &resource)?;
    while side.query(drbd)?.is_some_and(|r| r.devices.values().any(|d| d.disk != Disk::Diskless)) {
        if Instant::now() >= deadline {
            break;
        }
        sleep(POLL_INTERVAL);
    }
    drbd.fail_writes(name)
}

/// Returns whether an error is caused by a concurrent state change, so that a retry may succeed.
fn is_transient(error: &DrbdError) -> bool {
    const REFUSED_BY_PEER: i32 = -10;
    // DRBD 9 regains its quorum once the other peers have noticed the loss of the primary.
    const NO_QUORUM: i32 = -25;
    matches!(
        error.code(),
        Some(error::TWO_PRIMARIES | error::TRANSIENT | error::CONCURRENT | REFUSED_BY_PEER | NO_QUORUM)
    )
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_netlink::drbd::state::Device;

    #[test]
    fn diskless_primary_keeps_its_role() {
        let side = LocalReplica::new("r0".to_owned(), Path::new("/nowhere"));
        let devices = [(0, Device { minor: 0, disk: Disk::Diskless })].into();
        let primary = Resource { role: Role::Primary, devices, ..Resource::default() };
        assert_eq!(require_eligible(&side, Some(primary.clone()), None), Ok(primary.clone()));
        let secondary = Resource { role: Role::Secondary, ..primary };
        assert!(matches!(require_eligible(&side, Some(secondary), None), Err(PromoteError::Ineligible(_))));
        assert!(matches!(require_eligible(&side, None, None), Err(PromoteError::Ineligible(_))));
    }
}
