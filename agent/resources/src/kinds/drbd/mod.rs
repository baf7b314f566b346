//! `kind = "drbd"`: a replicated block device that is primary on the owner and secondary elsewhere.
//!
//! Role changes use netlink. `drbdadm` is used only to bring the resource up.

pub mod config;
mod doctor;
mod peer;

mod check;
mod eligibility;
mod fence;
mod handle;
mod local_replica;
mod role;
mod supervisor;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{task::JoinHandle, time::Instant};

pub use self::peer::find_peer;
use self::{
    eligibility::{PromotionBlocker, promotion_blocker},
    fence::DisconnectFence,
    handle::{CallError, DrbdHandle, FENCED_MARKER, UNMANAGED_MARKER},
    local_replica::LocalReplica,
    role::PromoteError,
};
use crate::fencing::Fence;
use crate::{
    Capabilities, Context, Health, Notifier, Operation, Promotable, Readiness, Replica, Replicated, Resource,
    ResourceError, ResourceInfo, Standby, StandbyMode, Timeouts, Work,
    blocking_calls::{self, BlockingCalls},
    command_runner::CommandRunner,
};
use baton_host::{lock, tasks};
use baton_netlink::drbd::{Drbd as Kernel, DrbdError, error, state};
use baton_types::ids::VoterId;

/// The path of `drbdadm`, which the kernel also uses.
pub const DRBDADM: &str = "/sbin/drbdadm";
/// How long the owner's I/O may be suspended before the resource counts as failed. The `fence-peer`
/// handler queries the Raft log for 40 s. After that, only the peer's return resumes I/O.
const FROZEN_MAX: Duration = Duration::from_secs(45);
/// How long state queries may fail before the resource counts as failed on the owner. All queries
/// block while another DRBD resource waits for its peer to be fenced.
const UNRESPONSIVE_MAX: Duration = Duration::from_secs(60);
/// How long I/O may stay suspended when the group stops. The Raft log may be about to permit
/// writing without the peer.
const FROZEN_AT_STOP_MAX: Duration = Duration::from_secs(3);

/// A DRBD resource.
#[derive(Debug)]
pub struct Drbd {
    shared: Arc<DrbdHandle>,
    notifier: Notifier,
    supervisor: Option<JoinHandle<()>>,
}

impl Drop for Drbd {
    fn drop(&mut self) {
        if let Some(upkeep) = &self.supervisor {
            upkeep.abort();
        }
    }
}

impl Drbd {
    /// Creates the resource without accessing DRBD. Dropping it leaves DRBD unchanged.
    pub fn new(common: &ResourceInfo, spec: config::Drbd, notifier: &Notifier) -> Self {
        let outsiders = peer::Outsiders::new(&common.run_dir, &spec.resource, common.peers.clone());
        let shared = DrbdHandle {
            common: common.clone(),
            label: common.name(),
            side: Arc::new(LocalReplica::new(spec.resource, &common.data_dir).without(outsiders)),
            calls: BlockingCalls::default(),
            kernel: Arc::default(),
            drbdadm: CommandRunner::new(common.file("log"), common.file("json")),
            adjust_lock: tokio::sync::Mutex::default(),
            cached: Mutex::default(),
        };
        Self { shared: Arc::new(shared), notifier: notifier.clone(), supervisor: None }
    }

    async fn start_replica(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        let [fenced, unmanaged] = [FENCED_MARKER, UNMANAGED_MARKER].map(|suffix| shared.common.file(suffix).exists());
        {
            let mut cached = lock(&shared.cached);
            cached.fenced = fenced;
            cached.unmanaged = unmanaged;
        }
        let mut queried = supervisor::refresh(shared).await;
        if matches!(queried, Ok(None)) && !unmanaged {
            supervisor::adjust(shared).await;
            queried = supervisor::refresh(shared).await;
        }
        if self.supervisor.as_ref().is_none_or(JoinHandle::is_finished) {
            self.supervisor = Some(tasks::spawn(supervisor::run(Arc::clone(shared), self.notifier.clone())));
        }
        match queried {
            Ok(Some(_)) => Ok(()),
            Ok(None) => {
                let reason = lock(&shared.cached).adjust_error.clone();
                let reason = reason.unwrap_or_else(|| "the DRBD resource is not up".to_owned());
                let remedy =
                    format!("run `drbdadm adjust {}`, and check that the metadata has been created", shared.side.name);
                Err(shared.common.failed(Operation::StartStandby, &shared.side.name, reason, remedy))
            }
            Err(error) => Err(shared.query_error(Operation::StartStandby, &error)),
        }
    }

    /// Brings the resource up if it is not up yet.
    async fn ensure_up(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        lock(&shared.cached).stopping = false;
        // The cached state may predate a `drbdadm down`.
        if matches!(supervisor::refresh(shared).await, Ok(None)) {
            supervisor::adjust(shared).await;
        }
        Ok(())
    }

    async fn promote_to_primary(&mut self) -> Result<(), ResourceError> {
        let operation = Operation::Promote;
        let shared = &self.shared;
        let (until, deadline) = role_change_deadlines(shared.common.timeouts.promote);
        let split = lock(&shared.cached).split;
        let side = Arc::clone(&shared.side);
        let promote = move |kernel: &mut Kernel| Ok(role::promote(kernel, &side, split, deadline));
        let refusal = match shared.call("the promotion to primary", until, promote).await {
            Ok(Ok(())) => {
                {
                    let mut cached = lock(&shared.cached);
                    cached.expect_primary = true;
                    // Update the cache now, because the next query may hang.
                    cached.resource.iter_mut().for_each(|resource| resource.role = state::Role::Primary);
                }
                shared.set_fenced(false);
                return Ok(());
            }
            Ok(Err(refusal)) => refusal,
            Err(CallError::Refused(error)) => PromoteError::Drbd(error),
            Err(CallError::Hung(hung)) => {
                let remedy = "the `fence-peer` handler may be waiting for the cluster; check `baton status` and dmesg";
                return Err(shared.common.failed(operation, &shared.side.name, hung.to_string(), remedy));
            }
        };
        let PromotionBlocker { cause, remedy } = match refusal {
            PromoteError::Ineligible(unfit) => unfit,
            PromoteError::Drbd(error) => {
                PromotionBlocker { remedy: remedy(&error, &shared.side.name), cause: error.to_string() }
            }
        };
        Err(shared.common.failed(operation, &shared.side.name, cause, remedy))
    }

    async fn abandon_primary(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        lock(&shared.cached).expect_primary = false;
        let (until, deadline) = role_change_deadlines(shared.common.timeouts.demote);
        let side = Arc::clone(&shared.side);
        let abandon = move |kernel: &mut Kernel| role::abandon_primary(kernel, &side, deadline);
        match shared.call("the disk detach", until, abandon).await {
            Err(error) if !error.is_missing() => {
                let remedy = "check dmesg; suspended writes are aborted after a delay";
                Err(shared.common.failed(Operation::Stop, &shared.side.name, error.to_string(), remedy))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn abort_suspended_io(&mut self) -> Result<(), ResourceError> {
        {
            let mut cached = lock(&self.shared.cached);
            cached.expect_primary = false;
            cached.stopping = true;
        }
        self.shared.set_fenced(false);
        // A failure is logged there, and the stop reports whatever is still blocked.
        supervisor::abort_io_if_suspended(&self.shared).await;
        Ok(())
    }

    async fn demote_to_secondary(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        let (until, deadline) = role_change_deadlines(shared.common.timeouts.demote);
        let side = Arc::clone(&shared.side);
        let demote = move |kernel: &mut Kernel| role::demote(kernel, &side, deadline);
        match shared.call("the demotion to secondary", until, demote).await {
            // A resource that is not up cannot be primary.
            Err(call_error) if !call_error.is_missing() => {
                let remedy = match &call_error {
                    CallError::Refused(error) => remedy(error, &shared.side.name),
                    CallError::Hung(_) => "check dmesg".to_owned(),
                };
                Err(shared.common.failed(Operation::Demote, &shared.side.name, call_error.to_string(), remedy))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn probe_role(&mut self) -> Result<Health, ResourceError> {
        let queried = supervisor::refresh(&self.shared).await;
        let resource = queried.map_err(|error| self.shared.query_error(Operation::Probe, &error))?;
        Ok(self.health(resource))
    }

    /// If the query fails, the cached state is used for up to [`UNRESPONSIVE_MAX`], because DRBD
    /// keeps serving data.
    async fn monitor_role(&mut self) -> Result<Health, ResourceError> {
        let queried = supervisor::refresh(&self.shared).await;
        let resource = match queried {
            Ok(resource) => resource,
            Err(error) => {
                let cached = lock(&self.shared.cached);
                if cached.unresponsive_since.is_some_and(|since| since.elapsed() >= UNRESPONSIVE_MAX) {
                    return Err(self.shared.query_error(Operation::Monitor, &error));
                }
                cached.resource.clone()
            }
        };
        Ok(self.health(resource))
    }

    async fn replica_state(&mut self, node: VoterId) -> Replica {
        // The cached state may predate a lost connection.
        let Ok(Some(resource)) = supervisor::refresh(&self.shared).await else { return Replica::Unknown };
        let others = &self.shared.common.peers;
        // Several peers match if none has the node's backplane address, and the worst one counts.
        let matching = resource.peers.values().filter(|peer| others.by_any_address(peer.ips()) == Some(node));
        matching
            .map(|peer| if peer.is_up_to_date() { Replica::UpToDate } else { Replica::Behind })
            .max()
            .unwrap_or(Replica::Unknown)
    }

    fn health(&self, resource: Option<state::Resource>) -> Health {
        let Some(resource) = resource else { return Health::Stopped };
        if resource.role != state::Role::Primary {
            return Health::Stopped;
        }
        let frozen = lock(&self.shared.cached).frozen_since.map_or(Duration::ZERO, |since| since.elapsed());
        if frozen >= FROZEN_MAX {
            let seconds = frozen.as_secs();
            return Health::Failed(format!("writes have been suspended for {seconds} s ({resource})"));
        }
        let reachable = resource.disk() == state::Disk::UpToDate || resource.peers.values().any(state::Peer::has_data);
        if reachable { Health::Running } else { Health::Failed(format!("no usable data is accessible ({resource})")) }
    }
}

/// Returns the remedy for an error from DRBD.
fn remedy(error: &DrbdError, name: &str) -> String {
    match error.code() {
        Some(error::NOT_FENCED) => {
            "check the agent log for why `baton drbd-fence-peer` refused (see docs/reference/resources/drbd.md)"
                .to_owned()
        }
        Some(error::IN_USE) => format!(
            "unmount the device and stop the processes that use it (`fuser -v /dev/drbd*`, `lsblk`); {name} stays \
             primary until then"
        ),
        _ => format!("check `drbdadm status {name}` and dmesg"),
    }
}

/// Returns the deadline of a role change, and the earlier deadline for retries. A tenth of the
/// timeout is reserved for the last attempt, because DRBD's error is more informative than a
/// timeout.
fn role_change_deadlines(timeout: Duration) -> (Instant, std::time::Instant) {
    let until = blocking_calls::deadline(timeout);
    (until, (until - timeout / 10).into_std())
}

impl Resource for Drbd {
    fn name(&self) -> &str {
        let DrbdHandle { label, .. } = &*self.shared;
        label
    }

    fn timeouts(&self) -> Timeouts {
        self.shared.common.timeouts
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.probe_role())
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.ensure_up())
    }

    /// The resource stays up as a replica of the next owner.
    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_role())
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        let cached = lock(&self.shared.cached);
        Work::ok(match promotion_blocker(&self.shared.side, cached.resource.as_ref(), cached.split) {
            None => Readiness::Ready,
            Some(PromotionBlocker { cause, remedy }) => Readiness::NotReady(format!("{cause}; {remedy}")),
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.shared.common.monitor_interval
    }
}

impl Capabilities for Drbd {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        Some(self)
    }

    fn promotable(&mut self) -> Option<&mut dyn Promotable> {
        Some(self)
    }

    fn replicated(&mut self) -> Option<&mut dyn Replicated> {
        Some(self)
    }
}

impl Standby for Drbd {
    fn standby_mode(&self) -> StandbyMode {
        StandbyMode::Replica
    }

    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::pending(self.start_replica())
    }

    fn set_unmanaged(&mut self, on: bool) {
        lock(&self.shared.cached).unmanaged = on;
        self.shared.set_marker(UNMANAGED_MARKER, on);
    }
}

impl Promotable for Drbd {
    fn promote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.promote_to_primary())
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.demote_to_secondary())
    }
}

impl Replicated for Drbd {
    fn replica(&mut self, node: VoterId) -> Work<'_, Replica> {
        Work::pending(async move { Ok(self.replica_state(node).await) })
    }

    fn fence(&self) -> Option<Box<dyn Fence>> {
        Some(Box::new(DisconnectFence(Arc::clone(&self.shared))))
    }

    fn release_storage(&mut self) -> Work<'_, ()> {
        Work::pending(self.abandon_primary())
    }

    fn unblock(&mut self) -> Work<'_, ()> {
        Work::pending(self.abort_suspended_io())
    }
}
