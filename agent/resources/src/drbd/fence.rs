//! How DRBD keeps a node that lost the group from writing: the connection to it is ended. A write counts only when both replicas have
//! it, and without its peer a primary freezes until the log lets it write alone, which it does not for a node that lost the group.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{Shared, Trouble, lock, role, upkeep::ADJUST_LIMIT};
use crate::fencing::{DRBD, Fence, FenceError, Target};
use baton_netlink::drbd::{
    Drbd, DrbdError, Fencing,
    state::{Connection, Resource},
};

/// Two or three calls to the kernel; the peer is not asked.
const LIMIT: Duration = Duration::from_secs(10);

/// The fence of one resource.
pub(super) struct Cut(pub(super) Arc<Shared>);

impl Fence for Cut {
    fn word(&self) -> &'static str {
        DRBD
    }

    fn limit(&self) -> Duration {
        ADJUST_LIMIT + 2 * LIMIT
    }

    fn fence<'f>(&'f mut self, _target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>> {
        Box::pin(self.cut())
    }
}

impl Cut {
    async fn cut(&mut self) -> Result<(), FenceError> {
        let shared = &self.0;
        // It is connected again once it is primary here, or the group has gone.
        shared.sever(true);
        // A `drbdadm adjust` that began before that could connect it again afterwards.
        drop(shared.adjusts.lock().await);
        let mut done = self.leave().await;
        let missing = matches!(done, Ok((_, None)) | Err(Trouble::Refused(DrbdError::Missing)));
        if missing && !lock(&shared.seen).left_alone {
            // Nobody else brings up what is severed. It begins to connect by that, and is cut off before it has.
            shared.adjust().await;
            done = self.leave().await;
        }
        let failed = |cause: String, remedy: &str| {
            let object = format!("DRBD resource {}", shared.side.name);
            Err(FenceError::Failed { object, cause, remedy: remedy.to_owned() })
        };
        match done {
            Ok((_, None)) | Err(Trouble::Refused(DrbdError::Missing)) => {
                let why = lock(&shared.seen).adjusting.clone();
                let why = why.map_or_else(
                    || "it is in maintenance or unmanaged".to_owned(),
                    |why| format!("`drbdadm adjust` failed ({why})"),
                );
                failed(format!("not up on this node, and {why}"), "bring it up, and Baton will retry")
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
            Err(trouble) => failed(trouble.to_string(), "check dmesg; Baton will retry"),
        }
    }

    /// Ends its connections. Returns what a primary does that loses its peer, and how the resource is afterwards; `None`: it is not up.
    async fn leave(&self) -> Result<(Option<Fencing>, Option<Resource>), Trouble<DrbdError>> {
        let side = Arc::clone(&self.0.side);
        let leave = move |drbd: &mut Drbd| {
            if side.look(drbd)?.is_none() {
                return Ok((None, None));
            }
            // All nodes have one configuration of DRBD: as it is here, it is there.
            let fencing = drbd.fencing(&side.name)?;
            role::leave(drbd, &side)?;
            Ok((fencing, side.look(drbd)?))
        };
        self.0.call("the disconnect request", Instant::now() + LIMIT, leave).await
    }
}
