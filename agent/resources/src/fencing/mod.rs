//! Fences, which prevent a node that lost a group from writing to the group's storage
//! (docs/how-to/fencing.md).
//!
//! The new owner's executor runs them before it starts any resource of the group, and reports the
//! result to the core.

pub mod device;
mod manual;
pub mod watchdog;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};

use baton_config::{self as config, Group};
use baton_types::{
    ids::{Epoch, GroupId},
    storage::Writer,
};

use self::{
    device::{DeviceFence, PowerControl},
    watchdog::{Watchdog, WatchdogFence},
};

/// The name of the fence that DRBD resources provide.
pub const DRBD: &str = "drbd";

/// The node to fence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The group whose storage the node may still write to.
    pub group: GroupId,
    /// The epoch in which this node owns the group.
    pub epoch: Epoch,
    /// The node, and the epoch in which it had the group.
    pub writer: Writer,
    /// The name of the node to fence.
    pub name: Arc<str>,
    /// The identities of the node's storage clients, by resource name. Each was recorded in the
    /// Raft log before the client could write.
    pub claims: BTreeMap<String, String>,
}

/// The reason why fencing failed or could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceError {
    #[error("cannot fence {object}: {cause}; {remedy}")]
    Failed {
        /// The node, client or resource that was to be fenced.
        object: String,
        cause: String,
        remedy: String,
    },
    #[error(
        "fencing with \"{fence}\" timed out after {limit:?}; check that the device or service it uses is reachable"
    )]
    TimedOut {
        /// The name of the fence.
        fence: &'static str,
        limit: Duration,
    },
    /// The node could not be powered off.
    #[error("{0}; if the machine is off, run `baton fence confirm`")]
    Device(#[from] device::DeviceError),
}

/// A fencing method of one group.
pub trait Fence: Send {
    /// Returns the name of the method in the configuration.
    fn name(&self) -> &'static str;

    /// Returns the timeout of [`Self::fence`].
    fn limit(&self) -> Duration;

    /// Prevents a node from writing to the group's storage, and verifies that it cannot.
    ///
    /// After a success, no write that the node issues in [`Writer::epoch`] reaches the storage.
    /// This includes future writes by a node that does not know yet that it lost the group. A
    /// client with a recorded claim is blocked by its identity, and the Raft log rejects any later
    /// claim.
    ///
    /// Must be idempotent, because it is called again after a failure and by later owners. Dropping
    /// the future cancels the operation.
    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>>;
}

/// Builds the fences that a group is configured with, without accessing any device.
/// `resource_fences` are the fences that the group's resources provide.
pub fn build(
    group: &Group,
    resource_fences: Vec<Box<dyn Fence>>,
    power: &PowerControl,
    watchdog: &Watchdog,
) -> Vec<Box<dyn Fence>> {
    let drbd = group.fence.contains(&config::Fence::Drbd);
    let mut fences: Vec<_> = resource_fences.into_iter().filter(|fence| fence.name() == DRBD && drbd).collect();
    for fence in &group.fence {
        match fence {
            config::Fence::Manual => fences.push(Box::new(manual::Manual)),
            config::Fence::Rbd => fences.push(Box::new(crate::rbd::fence::RbdFence::new(group))),
            config::Fence::Device => fences.push(Box::new(DeviceFence::new(group, power.clone()))),
            config::Fence::Watchdog => fences.push(Box::new(WatchdogFence::new(watchdog))),
            // The DRBD fence comes from the resource. Local storage needs no fence, and `unsafe`
            // disables fencing.
            config::Fence::Drbd | config::Fence::Local | config::Fence::Unsafe => {}
        }
    }
    fences
}

/// Runs all fences of a group concurrently, because each covers a part of the storage. Returns
/// their names.
///
/// # Errors
/// Returns the error of the first fence in the list that failed, or an error if the list is empty.
pub async fn fence_all(fences: &mut [Box<dyn Fence>], target: &Target) -> Result<String, FenceError> {
    let each = fences.iter_mut().map(|fence| async move {
        let name = fence.name();
        let limit = fence.limit();
        let done = tokio::time::timeout(limit, fence.fence(target)).await;
        done.unwrap_or(Err(FenceError::TimedOut { fence: name, limit })).map(|()| name)
    });
    let names = join_all(each).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if names.is_empty() {
        return Err(FenceError::Failed {
            object: format!("group {}", target.group),
            cause: "no fence method is configured on this node".to_owned(),
            remedy: "use the same configuration on all nodes, then run `baton reload` on each".to_owned(),
        });
    }
    Ok(names.join(", "))
}
