//! Moves a cloud address before its group, if the old owner cannot forward packets. The old owner
//! serves while the provider works, and the group follows when the traffic does.

use std::time::Duration;

use baton_resources::Operation;
use tokio::time::{sleep, timeout};

use super::local_group::LocalGroup;

/// How long the gate is observed before the call. Packets in this time are strays.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// How long a provider's network may lag behind its API. A group without traffic moves after that.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Returns when the provider delivers the VIPs to this node. An error refuses the move.
pub(super) async fn attract(group: &mut LocalGroup) -> Result<(), String> {
    let gate = || (group.shared.closed_gate)(&group.id);
    let Some(before @ (epoch, _)) = gate() else { return Ok(()) };
    let Some(vips) = group.stack.slots.iter_mut().find_map(|slot| slot.resource.announced()) else { return Ok(()) };
    let next_packet = async || {
        let before = gate();
        while gate() == before {
            sleep(POLL_INTERVAL).await;
        }
    };
    sleep(QUIET_PERIOD).await;
    // Each provider limits its own call.
    let assigned = vips.attract(epoch).within(Duration::MAX, &group.id.0, Operation::Announce);
    tokio::select! {
        result = assigned => result.map_err(|error| error.to_string())?,
        () = next_packet(), if gate() == Some(before) => return Ok(()),
    }
    timeout(DELIVERY_TIMEOUT, next_packet()).await.or(Ok(()))
}
