//! `kind = "drbd"`: a replicated device that is primary on the owner, and secondary elsewhere. Roles change by netlink; DRBD's own
//! program only brings it up.

// Compiled in baton-config, whose list of kinds names it; rustfmt needs this line.
#[cfg(rustfmt)]
mod config;

mod check;
mod fence;
mod fitness;
mod role;
mod shared;
mod side;
#[cfg(test)]
mod tests;
mod upkeep;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{task::JoinHandle, time::Instant};

pub use self::check::check_here;
use self::{
    fence::Cut,
    fitness::{Unfit, unfit},
    role::Refusal,
    shared::{ALONE, SEVERED, Shared, Trouble, lock},
    side::Side,
};
use super::{
    Build, Common, Context, Health, Notifier, Operation, Readiness, Replica, Resource, ResourceError, Timeouts, Work,
    blocking_calls::{self, Calls},
    program_call::Caller,
};
use crate::fencing::Fence;
use baton_cluster::ids::VoterId;
use baton_config::kinds;
use baton_netlink::drbd::{Drbd as Kernel, DrbdError, error, state};

/// DRBD's own program, where the kernel, too, looks for it.
pub const DRBDADM: &str = "/sbin/drbdadm";
/// So long an owner's writes may be frozen before it counts as failed. Its handler asks the log for 40 s; nothing lets them go on after that
/// but the peer.
const FROZEN_MAX: Duration = Duration::from_secs(45);
/// So long the kernel may give no answer before an owner counts as failed. While another resource waits for the fence of its peer, nobody
/// gets any.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// So long they may be frozen when its group stops: the log may be about to let it write on.
const FROZEN_AT_STOP_MAX: Duration = Duration::from_secs(3);

/// A resource of DRBD.
#[derive(Debug)]
pub struct Drbd {
    shared: Arc<Shared>,
    notifier: Notifier,
    upkeep: Option<JoinHandle<()>>,
}

impl Drop for Drbd {
    fn drop(&mut self) {
        if let Some(upkeep) = &self.upkeep {
            upkeep.abort();
        }
    }
}

impl Drbd {
    /// Nothing is touched yet. When this is dropped, it stays as it is.
    pub fn new(common: &Common, spec: kinds::Drbd, notifier: &Notifier) -> Self {
        let shared = Shared {
            common: common.clone(),
            label: common.name(),
            side: Arc::new(Side::new(spec.resource, &common.data_dir)),
            calls: Calls::default(),
            kernel: Arc::default(),
            drbdadm: Caller::new(common.file("log"), common.file("json")),
            adjusts: tokio::sync::Mutex::default(),
            seen: Mutex::default(),
        };
        Self { shared: Arc::new(shared), notifier: notifier.clone(), upkeep: None }
    }

    async fn attend_now(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        let [severed, left_alone] = [SEVERED, ALONE].map(|word| shared.common.file(word).exists());
        {
            let mut seen = lock(&shared.seen);
            (seen.severed, seen.left_alone) = (severed, left_alone);
        }
        let mut looked = shared.look().await;
        if matches!(looked, Ok(None)) && !left_alone {
            shared.adjust().await;
            looked = shared.look().await;
        }
        if self.upkeep.as_ref().is_none_or(JoinHandle::is_finished) {
            self.upkeep = Some(tokio::spawn(upkeep::run(Arc::clone(shared), self.notifier.clone())));
        }
        match looked {
            Ok(Some(_)) => Ok(()),
            Ok(None) => {
                let why = lock(&shared.seen).adjusting.clone();
                let why = why.unwrap_or_else(|| "the DRBD resource is not up".to_owned());
                let remedy =
                    format!("run `drbdadm adjust {}`, and check that the metadata has been created", shared.side.name);
                Err(shared.common.failed(Operation::Attend, &shared.side.name, why, remedy))
            }
            Err(trouble) => Err(shared.silent(Operation::Attend, &trouble)),
        }
    }

    /// Brings it up, where that has not been possible yet.
    async fn start_now(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        lock(&shared.seen).leaving = false;
        // What was seen last may be of before it was taken down.
        if matches!(shared.look().await, Ok(None)) {
            shared.adjust().await;
        }
        Ok(())
    }

    async fn promote_now(&mut self) -> Result<(), ResourceError> {
        let operation = Operation::Promote;
        let shared = &self.shared;
        let (until, deadline) = limits(shared.common.timeouts.promote);
        let split = lock(&shared.seen).split;
        let side = Arc::clone(&shared.side);
        let promote = move |kernel: &mut Kernel| Ok(role::promote(kernel, &side, split, deadline));
        let refusal = match shared.call("the promotion to primary", until, promote).await {
            Ok(Ok(())) => {
                {
                    let mut seen = lock(&shared.seen);
                    seen.wanted = true;
                    // Until the next look, which may get no answer.
                    seen.resource.iter_mut().for_each(|resource| resource.role = state::Role::Primary);
                }
                shared.sever(false);
                return Ok(());
            }
            Ok(Err(refusal)) => refusal,
            Err(Trouble::Refused(error)) => Refusal::Drbd(error),
            Err(Trouble::Hung(hung)) => {
                let remedy = "the `fence-peer` handler may be waiting for the cluster; check `baton status` and dmesg";
                return Err(shared.common.failed(operation, &shared.side.name, hung.to_string(), remedy));
            }
        };
        let Unfit { cause, remedy } = match refusal {
            Refusal::Unfit(unfit) => unfit,
            Refusal::Drbd(error) => Unfit { remedy: remedy(&error, &shared.side.name), cause: error.to_string() },
        };
        Err(shared.common.failed(operation, &shared.side.name, cause, remedy))
    }

    async fn lost_now(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        lock(&shared.seen).wanted = false;
        let (until, deadline) = limits(shared.common.timeouts.demote);
        let side = Arc::clone(&shared.side);
        let give_up = move |kernel: &mut Kernel| role::give_up(kernel, &side, deadline);
        match shared.call("the disk detach", until, give_up).await {
            Err(trouble) if !trouble.is_missing() => {
                let remedy = "check dmesg; suspended writes are aborted after a delay";
                Err(shared.common.failed(Operation::Stop, &shared.side.name, trouble.to_string(), remedy))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn unblock_now(&mut self) -> Result<(), ResourceError> {
        {
            let mut seen = lock(&self.shared.seen);
            (seen.wanted, seen.leaving) = (false, true);
        }
        self.shared.sever(false);
        // What fails here is told; the stop says what hangs.
        self.shared.unfreeze().await;
        Ok(())
    }

    async fn demote_now(&mut self) -> Result<(), ResourceError> {
        let shared = &self.shared;
        let (until, deadline) = limits(shared.common.timeouts.demote);
        let side = Arc::clone(&shared.side);
        let demote = move |kernel: &mut Kernel| role::demote(kernel, &side, deadline);
        match shared.call("the demotion to secondary", until, demote).await {
            // What is not in the kernel is nowhere primary.
            Err(trouble) if !trouble.is_missing() => {
                let remedy = match &trouble {
                    Trouble::Refused(error) => remedy(error, &shared.side.name),
                    Trouble::Hung(_) => "check dmesg".to_owned(),
                };
                Err(shared.common.failed(Operation::Demote, &shared.side.name, trouble.to_string(), remedy))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    async fn probe_now(&mut self) -> Result<Health, ResourceError> {
        let looked = self.shared.look().await;
        let resource = looked.map_err(|trouble| self.shared.silent(Operation::Probe, &trouble))?;
        Ok(self.health(resource))
    }

    /// Without an answer it counts for a while as it was: the data is served all the same.
    async fn monitor_now(&mut self) -> Result<Health, ResourceError> {
        let looked = self.shared.look().await;
        let resource = match looked {
            Ok(resource) => resource,
            Err(trouble) => {
                let seen = lock(&self.shared.seen);
                if seen.silent_since.is_some_and(|since| since.elapsed() >= SILENT_MAX) {
                    return Err(self.shared.silent(Operation::Monitor, &trouble));
                }
                seen.resource.clone()
            }
        };
        Ok(self.health(resource))
    }

    async fn replica_now(&mut self, node: VoterId) -> Replica {
        // What was seen before may be of before the connection broke.
        let Ok(Some(resource)) = self.shared.look().await else { return Replica::Unknown };
        let mut peers = resource.peers.values();
        let others = &self.shared.common.others;
        let is_there = |peer: &&state::Peer| others.at_any(peer.ips()) == Some(node);
        match peers.find(is_there) {
            Some(peer) if peer.is_up_to_date() => Replica::UpToDate,
            Some(_) => Replica::Behind,
            None => Replica::Unknown,
        }
    }

    fn health(&self, resource: Option<state::Resource>) -> Health {
        let Some(resource) = resource else { return Health::Stopped };
        if resource.role != state::Role::Primary {
            return Health::Stopped;
        }
        let frozen = lock(&self.shared.seen).frozen_since.map_or(Duration::ZERO, |since| since.elapsed());
        if frozen >= FROZEN_MAX {
            let seconds = frozen.as_secs();
            return Health::Failed(format!("writes have been suspended for {seconds} s ({resource})"));
        }
        let reachable = resource.disk() == state::Disk::UpToDate || resource.connected();
        if reachable { Health::Running } else { Health::Failed(format!("no usable data is accessible ({resource})")) }
    }
}

/// The next step after a refusal.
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

/// When a change of role is given up, and until when it may be tried again. A tenth of the time is left to the last attempt: what DRBD
/// says to it tells more than that a call has not come back.
fn limits(timeout: Duration) -> (Instant, std::time::Instant) {
    let until = blocking_calls::limit(timeout);
    (until, (until - timeout / 10).into_std())
}

impl Build for kinds::Drbd {
    fn build(&self, common: &Common, notifier: &Notifier) -> Box<dyn Resource> {
        Box::new(Drbd::new(common, self.clone(), notifier))
    }
}

impl Resource for Drbd {
    fn name(&self) -> &str {
        let Shared { label, .. } = &*self.shared;
        label
    }

    fn timeouts(&self) -> Timeouts {
        self.shared.common.timeouts
    }

    fn attend(&mut self) -> Work<'_, ()> {
        Work::pending(self.attend_now())
    }

    fn probe(&mut self) -> Work<'_, Health> {
        Work::pending(self.probe_now())
    }

    fn has_roles(&self) -> bool {
        true
    }

    fn replicates(&self) -> bool {
        true
    }

    fn start(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.start_now())
    }

    fn promote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.promote_now())
    }

    fn lost(&mut self) -> Work<'_, ()> {
        Work::pending(self.lost_now())
    }

    fn unblock(&mut self) -> Work<'_, ()> {
        Work::pending(self.unblock_now())
    }

    fn demote(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::pending(self.demote_now())
    }

    /// It goes on as the replica of the next owner's.
    fn stop(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }

    fn fence(&self) -> Option<Box<dyn Fence>> {
        Some(Box::new(Cut(Arc::clone(&self.shared))))
    }

    fn replica(&mut self, node: VoterId) -> Work<'_, Replica> {
        Work::pending(async move { Ok(self.replica_now(node).await) })
    }

    fn monitor(&mut self) -> Work<'_, Health> {
        Work::pending(self.monitor_now())
    }

    fn leave_alone(&mut self, on: bool) {
        lock(&self.shared.seen).left_alone = on;
        self.shared.remember(ALONE, on);
    }

    fn readiness(&mut self) -> Work<'_, Readiness> {
        let seen = lock(&self.shared.seen);
        Work::ok(match unfit(&self.shared.side, seen.resource.as_ref(), seen.split) {
            None => Readiness::Ready,
            Some(Unfit { cause, remedy }) => Readiness::NotReady(format!("{cause}; {remedy}")),
        })
    }

    fn monitor_interval(&self) -> Option<Duration> {
        self.shared.common.monitor_interval
    }
}
