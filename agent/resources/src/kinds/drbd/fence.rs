//! Fences a node that lost the group by disconnecting DRBD from it.
//!
//! A write completes only when both replicas have it. A primary that loses its peer suspends I/O
//! until the Raft log permits it to write alone, and the log never permits that for a node that
//! lost the group.

use std::{sync::Arc, time::Duration};

use baton_host::lock;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{CallError, DrbdHandle, role, supervisor::ADJUST_TIMEOUT};
use crate::fencing::{DRBD, Fence, FenceError, Target};
use baton_netlink::drbd::{
    Drbd, DrbdError, Fencing,
    state::{Connection, Resource},
};

/// A disconnect takes two or three kernel calls and does not wait for the peer.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The fence of one DRBD resource.
pub(super) struct DisconnectFence(pub(super) Arc<DrbdHandle>);

impl Fence for DisconnectFence {
    fn name(&self) -> &'static str {
        DRBD
    }

    fn limit(&self) -> Duration {
        ADJUST_TIMEOUT + 2 * DISCONNECT_TIMEOUT
    }

    fn fence<'f>(&'f mut self, _target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(self.disconnect_and_verify())
    }
}

impl DisconnectFence {
    async fn disconnect_and_verify(&mut self) -> Result<(), FenceError> {
        let shared = &self.0;
        // The resource reconnects once it is primary on this node, or once the group has moved
        // away.
        shared.set_fenced(true);
        // Wait for a running `drbdadm adjust`, which could otherwise reconnect after the
        // disconnect.
        drop(shared.adjust_lock.lock().await);
        let mut done = self.disconnect_peers().await;
        let missing = matches!(done, Ok((_, None)) | Err(CallError::Refused(DrbdError::Missing)));
        if missing && !lock(&shared.cached).unmanaged {
            // The supervisor does not bring up a fenced resource, so do it here. `adjust` starts to
            // connect, and the disconnect interrupts that.
            super::supervisor::adjust(shared).await;
            done = self.disconnect_peers().await;
        }
        let failed = |cause: String, remedy: &str| {
            let object = format!("DRBD resource {}", shared.side.name);
            Err(FenceError::Failed { object, cause, remedy: remedy.to_owned() })
        };
        match done {
            Ok((_, None)) | Err(CallError::Refused(DrbdError::Missing)) => {
                let reason = lock(&shared.cached).adjust_error.clone();
                let reason = reason.map_or_else(
                    || "it is in maintenance or unmanaged".to_owned(),
                    |reason| format!("`drbdadm adjust` failed ({reason})"),
                );
                failed(format!("not up on this node, and {reason}"), "bring it up, and Baton will retry")
            }
            Ok((Some(Fencing::DontCare | Fencing::ResourceOnly), _)) => failed(
                "the primary keeps writing after it loses its peer".to_owned(),
                "set `fencing resource-and-stonith` on all nodes and run `drbdadm adjust` (see \
                 docs/reference/resources/drbd.md)",
            ),
            Ok((_, Some(resource))) if resource.peers.values().any(|p| p.connection != Connection::StandAlone) => {
                failed(format!("could not disconnect from the peer ({resource})"), "Baton will retry")
            }
            Ok(_) => Ok(()),
            Err(error) => failed(error.to_string(), "check dmesg; Baton will retry"),
        }
    }

    /// Disconnects from all peers. Returns the fencing policy and the resulting state, which is
    /// `None` if the resource is not up.
    async fn disconnect_peers(&self) -> Result<(Option<Fencing>, Option<Resource>), CallError<DrbdError>> {
        let side = Arc::clone(&self.0.side);
        let disconnect = move |drbd: &mut Drbd| {
            let Some(resource) = side.query(drbd)? else { return Ok((None, None)) };
            // All nodes share one DRBD configuration, so the local policy is also the peer's.
            let fencing = drbd.fencing(&side.name, &resource)?;
            role::disconnect_peers(drbd, &side)?;
            Ok((fencing, side.query(drbd)?))
        };
        self.0.call("the disconnect request", Instant::now() + DISCONNECT_TIMEOUT, disconnect).await
    }
}
