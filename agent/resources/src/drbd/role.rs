//! Taking and leaving the primary role. All of it blocks: it runs on threads that may wait.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use tracing::info;

use super::{
    fitness::{SplitBrain, Unfit, unfit},
    side::Side,
};
use baton_netlink::drbd::{
    Drbd, DrbdError, error,
    state::{Connection, Disk, Resource, Role},
};

/// Between two looks at a state that is about to change.
const AGAIN: Duration = Duration::from_millis(20);
/// A former owner has left the role before the log gave its group away, and the news of that may be on its way for so long. Who
/// is primary after that is dead, or has lost the group.
const LEAVING: Duration = Duration::from_millis(100);

/// Why a change of role did not come about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The replica may not be promoted.
    Unfit(Unfit),
    /// DRBD refused.
    Drbd(DrbdError),
}

impl From<DrbdError> for Refusal {
    fn from(error: DrbdError) -> Self {
        Self::Drbd(error)
    }
}

/// Makes a resource primary. A peer that is primary is left behind: its writes get no answer any more.
pub(super) fn promote(drbd: &mut Drbd, side: &Side, split: Option<SplitBrain>, until: Instant) -> Result<(), Refusal> {
    let begin = Instant::now();
    loop {
        let resource = fit(side, side.look(drbd)?, split)?;
        if resource.peer_is_primary() {
            if begin.elapsed() < LEAVING {
                sleep(AGAIN);
                continue;
            }
            leave(drbd, side)?;
        }
        match drbd.set_role(&side.name, &resource, Role::Primary) {
            Ok(()) => return Ok(()),
            Err(error) if may_pass(&error) && Instant::now() + AGAIN < until => sleep(AGAIN),
            Err(error) => return Err(error.into()),
        }
    }
}

/// The resource, if it may become primary, or is that already: then it keeps the role, also where it works on its peer's disk.
fn fit(side: &Side, resource: Option<Resource>, split: Option<SplitBrain>) -> Result<Resource, Refusal> {
    let resource = match resource {
        Some(primary) if primary.role == Role::Primary => return Ok(primary),
        other => other,
    };
    match unfit(side, resource.as_ref(), split) {
        Some(unfit) => Err(Refusal::Unfit(unfit)),
        None => Ok(resource.unwrap_or_default()),
    }
}

/// Ends all connections of a resource, whatever the peers say. From then on nothing that they write reaches it.
pub(super) fn leave(drbd: &mut Drbd, side: &Side) -> Result<(), DrbdError> {
    let Some(resource) = side.look(drbd)? else { return Ok(()) };
    for (node, peer) in resource.peers.iter().filter(|(_, peer)| peer.connection != Connection::StandAlone) {
        info!(resource = side.name, peer = ?peer.ips().next(), "disconnected from DRBD peer");
        drbd.disconnect(&side.name, *node, peer)?;
    }
    Ok(())
}

/// Makes a resource secondary. Who has its device open is waited for.
pub(super) fn demote(drbd: &mut Drbd, side: &Side, until: Instant) -> Result<(), DrbdError> {
    let name = &side.name;
    loop {
        let Some(resource) = side.look(drbd)? else { return Ok(()) };
        let result = match resource.role {
            Role::Primary => drbd.set_role(name, &resource, Role::Secondary),
            Role::Secondary | Role::Unknown => Ok(()),
        };
        match result {
            Ok(()) if resource.disk() == Disk::Diskless => {
                // It was cut off: DRBD takes neither disk nor peer until it was down once. A disk that was lost otherwise may come back by
                // that, too: what it missed is written down.
                return drbd.down(name);
            }
            Ok(()) => return Ok(()),
            Err(error)
                if (may_pass(&error) || error.code() == Some(error::IN_USE)) && Instant::now() + AGAIN < until =>
            {
                sleep(AGAIN);
            }
            Err(error) => return Err(error),
        }
    }
}

/// A primary whose group another node has is left with nothing to write to, before anything on it is stopped. No write from here on
/// would be acknowledged anyway.
///
/// Its connections are ended here rather than by chance, while something is unmounted: an empty flush that is under way when DRBD
/// freezes the writes is never told that they go on, and whoever waits for it hangs for good (`mod_rq_state` and `drbd_send_and_submit`
/// of drivers/block/drbd/drbd_req.c, Linux 6.1: such a flush is not in the transfer log).
pub(super) fn give_up(drbd: &mut Drbd, side: &Side, until: Instant) -> Result<(), DrbdError> {
    if side.look(drbd)?.is_some_and(|r| r.role == Role::Primary) {
        leave(drbd, side)?;
        cut_off(drbd, side, until)?;
    }
    Ok(())
}

/// Ends with errors what waits for a primary whose writes are frozen. Nothing of it was acknowledged, so nothing is lost.
pub(super) fn cut_off(drbd: &mut Drbd, side: &Side, until: Instant) -> Result<(), DrbdError> {
    let name = &side.name;
    let frozen = |r: &Resource| r.role == Role::Primary && r.suspended.any();
    let Some(resource) = side.look(drbd)?.filter(frozen) else { return Ok(()) };
    info!(resource = name, "detaching DRBD disk to abort suspended writes");
    drbd.detach(name, &resource)?;
    while side.look(drbd)?.is_some_and(|r| r.devices.values().any(|d| d.disk != Disk::Diskless)) {
        if Instant::now() >= until {
            break;
        }
        sleep(AGAIN);
    }
    drbd.fail_writes(name)
}

/// Whether a refusal may be gone soon: something else is under way.
fn may_pass(error: &DrbdError) -> bool {
    const REFUSED_BY_PEER: i32 = -10;
    matches!(error.code(), Some(error::TWO_PRIMARIES | error::TRANSIENT | error::CONCURRENT | REFUSED_BY_PEER))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use baton_netlink::drbd::state::Device;

    #[test]
    fn who_is_primary_keeps_the_role_without_a_disk_of_its_own() {
        let side = Side::new("r0".to_owned(), Path::new("/nowhere"));
        let devices = [(0, Device { minor: 0, disk: Disk::Diskless })].into();
        let primary = Resource { role: Role::Primary, devices, ..Resource::default() };
        assert_eq!(fit(&side, Some(primary.clone()), None), Ok(primary.clone()));
        let secondary = Resource { role: Role::Secondary, ..primary };
        assert!(matches!(fit(&side, Some(secondary), None), Err(Refusal::Unfit(_))));
        assert!(matches!(fit(&side, None, None), Err(Refusal::Unfit(_))));
    }
}
