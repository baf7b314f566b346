//! Fences: what keeps a node that lost a group from writing to its storage. One file a kind, behind one trait (docs/how-to/fencing.md).
//!
//! The new owner's executor calls them before it starts anything of the group, and tells the core what they have verified.

pub mod device;
mod manual;
mod rbd;
pub mod watchdog;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{BoxFuture, join_all};

use baton_cluster::{
    entry::Writer,
    ids::{Epoch, GroupId},
};
use baton_config::{self as config, Group};

use self::{
    device::{ByDevice, PowerSwitch},
    watchdog::{ByWatchdog, Watchdog},
};

/// The word of the fence that DRBD has itself.
pub const DRBD: &str = "drbd";

/// Who is to be fenced, and all that is known of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The group whose storage it may write to.
    pub group: GroupId,
    /// The epoch in which this node owns the group.
    pub epoch: Epoch,
    /// The node, and the epoch in which it had the group.
    pub writer: Writer,
    /// The node's name in the configuration.
    pub name: Arc<str>,
    /// What the clients of its storage are known by, by resource: each was in the log before it could write.
    pub claims: BTreeMap<String, String>,
}

/// Why a node could not be fenced, or why nobody knows whether it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FenceError {
    /// It failed.
    #[error("cannot fence {object}: {cause}; {remedy}")]
    Failed {
        /// What was to be done, and to what.
        object: String,
        /// What happened.
        cause: String,
        /// What to do.
        remedy: String,
    },
    /// The time limit ran out.
    #[error(
        "fencing with \"{fence}\" timed out after {limit:?}; check that the device or service it uses is reachable"
    )]
    TimedOut {
        /// The fence's word.
        fence: &'static str,
        /// The limit.
        limit: Duration,
    },
    /// The node could not be switched off.
    #[error("{0}; if the machine is off, run `baton fence confirm`")]
    Device(#[from] device::DeviceError),
}

/// A fence of one group.
pub trait Fence: Send {
    /// Its word in the configuration.
    fn word(&self) -> &'static str;

    /// How long it may take.
    fn limit(&self) -> Duration;

    /// Keeps a node from writing to the group's storage, and verifies that it cannot. Success says: nothing that the node began in
    /// [`Writer::epoch`] reaches the storage any more, whatever it does, also what it begins only now, because it has not heard yet
    /// that it lost the group. A client that was claimed is shut out by its name; of one that was not, the log refuses the claim.
    ///
    /// Idempotent: it is called again after a failure, and by another owner. Dropping the future calls it off.
    fn fence<'f>(&'f mut self, target: &'f Target) -> BoxFuture<'f, Result<(), FenceError>>;
}

/// The fences of a group's configuration. `own` are those that its resources have themselves; `switch` is what switches nodes off. Nothing
/// is looked at yet.
pub fn build(
    group: &Group,
    own: Vec<Box<dyn Fence>>,
    switch: &PowerSwitch,
    watchdog: &Watchdog,
) -> Vec<Box<dyn Fence>> {
    let drbd = group.fence.contains(&config::Fence::Drbd);
    let mut fences: Vec<_> = own.into_iter().filter(|fence| fence.word() == DRBD && drbd).collect();
    for fence in &group.fence {
        match fence {
            config::Fence::Manual => fences.push(Box::new(manual::Manual)),
            config::Fence::Rbd => fences.push(Box::new(rbd::Rbd::new(group))),
            config::Fence::Device => fences.push(Box::new(ByDevice::new(group, switch.clone()))),
            config::Fence::Watchdog => fences.push(Box::new(ByWatchdog::new(watchdog))),
            // The resource's own; or no other node can reach the storage, or nothing keeps it away.
            config::Fence::Drbd | config::Fence::Local | config::Fence::Unsafe => {}
        }
    }
    fences
}

/// Calls all fences of a group at once: each covers a part of the storage. Returns their words.
///
/// # Errors
/// What the first of them says that failed.
pub async fn fence_all(fences: &mut [Box<dyn Fence>], target: &Target) -> Result<String, FenceError> {
    let each = fences.iter_mut().map(|fence| async move {
        let (word, limit) = (fence.word(), fence.limit());
        let done = tokio::time::timeout(limit, fence.fence(target)).await;
        done.unwrap_or(Err(FenceError::TimedOut { fence: word, limit })).map(|()| word)
    });
    let words = join_all(each).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if words.is_empty() {
        return Err(FenceError::Failed {
            object: format!("group {}", target.group),
            cause: "no fence method is configured on this node".to_owned(),
            remedy: "use the same configuration on all nodes, then run `baton reload` on each".to_owned(),
        });
    }
    Ok(words.join(", "))
}
