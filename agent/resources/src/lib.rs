//! Resources: what a group consists of, one folder a kind, behind one trait. `baton_config::kinds` says how to add a kind.
//!
//! An operation returns [`Work`]: done already, or a future. Kinds on the critical path of a takeover (addresses) do their
//! work inside the call, without a task switch or an allocation for a future; slower kinds return a future.

mod block_device;
mod blocking_calls;
pub mod check;
pub mod command_runner;
pub mod common;
pub mod drbd;
pub mod error;
pub mod event;
mod everywhere;
pub mod factory;
pub mod fencing;
pub mod filesystem;
pub mod haproxy;
pub mod isolation;
pub mod libvirt;
pub mod lvm;
pub mod lxc;
pub mod ocf;
pub mod output;
pub mod process;
pub mod rbd;
pub mod requirements;
pub mod script;
pub mod systemd;
pub mod vip;

use std::{future::Future, pin::Pin, sync::Arc, time::Duration};

pub use common::{PeerNode, PeerNodes, ResourceInfo};
pub use error::{Operation, ResourceError};
pub use event::{HealthEvent, Notifier, ResourceEvent};
pub use factory::Build;
pub use isolation::Isolate;

use crate::fencing::Fence;
use baton_cluster::ids::{Epoch, GroupId, Nanos, VoterId};
use baton_netlink::watch::Event;

/// All that the resources of a group hand over for a planned move ([`Resource::export`]) has at most so many bytes.
pub const EXPORT_BYTES_MAX: usize = (2 << 20) - (64 << 10);

/// What an operation comes to: its result already, or a future of it.
pub enum Work<'a, T> {
    /// It is done.
    Done(Result<T, ResourceError>),
    /// It goes on; whoever awaits it sets the time limit ([`Work::within`]).
    Pending(Pin<Box<dyn Future<Output = Result<T, ResourceError>> + Send + 'a>>),
}

impl<'a, T> Work<'a, T> {
    /// Work that went well at once.
    pub fn ok(value: T) -> Self {
        Self::Done(Ok(value))
    }

    /// Work that goes on as a future.
    pub fn pending(future: impl Future<Output = Result<T, ResourceError>> + Send + 'a) -> Self {
        Self::Pending(Box::pin(future))
    }

    /// The result, without a limit: for a resource that wraps another one, within its own.
    async fn done(self) -> Result<T, ResourceError> {
        match self {
            Self::Done(result) => result,
            Self::Pending(future) => future.await,
        }
    }

    /// The result, at the latest after `limit`; nothing is awaited when the work is done already.
    ///
    /// # Errors
    /// The work's own error, or [`ResourceError::TimedOut`]. The future is dropped then: a kind that leaves something behind
    /// in that case (a process, a half-done mount) must clean up in its next `probe` or `stop`.
    pub async fn within(self, limit: Duration, resource: &str, operation: Operation) -> Result<T, ResourceError> {
        match self {
            Self::Done(result) => result,
            Self::Pending(future) => tokio::time::timeout(limit, future)
                .await
                .unwrap_or_else(|_| Err(ResourceError::TimedOut { resource: resource.to_owned(), operation, limit })),
        }
    }
}

/// For what an operation is done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Context {
    /// The group.
    pub group: GroupId,
    /// The group's epoch: fences and logs carry it.
    pub epoch: Epoch,
    /// Whether the group came by a planned move that has brought along what runs ([`Resource::migrate`]).
    pub migrated: bool,
}

impl Context {
    /// That of a group in an epoch, whichever way it came.
    pub const fn new(group: GroupId, epoch: Epoch) -> Self {
        Self { group, epoch, migrated: false }
    }
}

/// What a probe or a monitor found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    /// Running as it should, in the started (or promoted) state.
    Running,
    /// Not running at all.
    Stopped,
    /// Partly there, or there and ill; the text says what is wrong.
    Failed(String),
}

/// Whether this node may take a group over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It may.
    Ready,
    /// It may not, and why not, in words for an operator.
    NotReady(String),
}

/// The two steps of a reload. Every node validates before any node applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReloadStep {
    /// Change nothing, and fail if the reload cannot work.
    Validate,
    /// Reload.
    Apply,
}

/// What is known of another node's replica of a storage.
///
/// In this order: of several resources the one counts that says the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replica {
    /// This resource replicates nothing there.
    None,
    /// It has all writes, and gets the next ones.
    UpToDate,
    /// Nobody can tell now.
    Unknown,
    /// It lacks writes, or does not get the next ones.
    Behind,
}

/// When a phase of the last start was over, for the flight recorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Milestone {
    /// The phase.
    pub phase: &'static str,
    /// CLOCK_BOOTTIME; 0 if it has not happened.
    pub at: Nanos,
}

/// The time limits of a resource's operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// For [`Resource::probe`] and [`Resource::readiness`].
    pub probe: Duration,
    /// For [`Resource::start`] and [`Resource::stay`], and for what prepares a start: [`Resource::attend`], [`Resource::receive`],
    /// [`Resource::export`] and [`Resource::import`].
    pub start: Duration,
    /// For [`Resource::promote`].
    pub promote: Duration,
    /// For [`Resource::demote`].
    pub demote: Duration,
    /// For [`Resource::stop`], [`Resource::migrate`], [`Resource::drain`] and [`Resource::drained`].
    pub stop: Duration,
    /// For [`Resource::monitor`].
    pub monitor: Duration,
}

impl Timeouts {
    /// Limits of which those for roles are those of a start and a stop.
    pub const fn new(probe: Duration, start: Duration, stop: Duration, monitor: Duration) -> Self {
        Self { probe, start, promote: start, demote: stop, stop, monitor }
    }

    /// One limit for everything.
    pub const fn all(limit: Duration) -> Self {
        Self::new(limit, limit, limit, limit)
    }

    /// The limit of an operation.
    pub fn of(&self, operation: Operation) -> Duration {
        match operation {
            Operation::Probe | Operation::Readiness => self.probe,
            Operation::Restart => self.stop + self.start,
            Operation::Promote => self.promote,
            Operation::Demote => self.demote,
            Operation::Start
            | Operation::AbortMigration
            | Operation::Reload
            | Operation::StartStandby
            | Operation::Receive
            | Operation::Export
            | Operation::Import => self.start,
            Operation::Stop | Operation::Migrate | Operation::Drain | Operation::Drained => self.stop,
            Operation::Monitor | Operation::Announce => self.monitor,
        }
    }
}

/// A thing that a group starts on its owner and stops when it leaves. Every operation is idempotent: starting what runs and
/// stopping what is stopped succeed and change nothing.
pub trait Resource: Send {
    /// The resource's name in the configuration, for texts and labels.
    fn name(&self) -> &str;

    /// The time limits of its operations.
    fn timeouts(&self) -> Timeouts;

    /// What state is it in? Changes nothing. Asked at the agent's start, when nothing is known.
    fn probe(&mut self) -> Work<'_, Health>;

    /// Another node has its group: nothing that is written here counts any more. What may still run is stopped next.
    fn release_storage(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Its group is about to stop: what would keep others of the group from ending is taken out of the way. Called on all of them
    /// before the first is stopped; within the limit of a stop.
    fn unblock(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Start it.
    fn start(&mut self, context: &Context) -> Work<'_, ()>;

    /// Stop it. When this succeeds nothing of it runs here, but for the replica of a kind that has them ([`Self::replicates`]).
    fn stop(&mut self, context: &Context) -> Work<'_, ()>;

    /// An operator wants it restarted. Only what [`Self::stop`] leaves running has to know.
    fn restart_at_next_start(&mut self) {}

    /// Restarts a resource that supervises itself, without stopping what requires it. `None` asks for a stop and a start instead.
    fn restart_in_place(&mut self) -> Option<Work<'_, ()>> {
        None
    }

    /// Makes the running service read its configuration again, or only validates that this is possible.
    fn reload(&mut self, _step: ReloadStep) -> Work<'_, ()> {
        Work::Done(Err(ResourceError::no_reload(self.name(), "this resource kind does not support reload")))
    }

    /// Is it well? May repair what can be repaired in place at once, and then reports what is the case afterwards.
    fn monitor(&mut self) -> Work<'_, Health>;

    /// Whether it has an active role. Then a start on the owner is followed by [`Self::promote`], and what requires it waits for
    /// that; a stop is preceded by [`Self::demote`], and not begun when that fails.
    fn has_roles(&self) -> bool {
        false
    }

    /// Whether it runs on every node of its group in the same way, so that a planned move may prepare it before the owner has stopped
    /// what must not run twice.
    fn runs_everywhere(&self) -> bool {
        false
    }

    /// Whether it runs on every node of its group; if it has roles, in the active one on the owner alone. Then [`Self::attend`] starts it,
    /// and [`Self::stop`] leaves it running.
    fn replicates(&self) -> bool {
        false
    }

    /// How often [`Self::attend`] is called again where its group does not run; none for kinds that see to that themselves.
    fn standby_interval(&self) -> Option<Duration> {
        None
    }

    /// Take the active role. What has it already keeps it.
    fn promote(&mut self, context: &Context) -> Work<'_, ()> {
        Work::Done(Err(ResourceError::no_roles(self.name(), Operation::Promote, context)))
    }

    /// Leave the active role. What does not have it, or does not run, is left as it is.
    fn demote(&mut self, context: &Context) -> Work<'_, ()> {
        Work::Done(Err(ResourceError::no_roles(self.name(), Operation::Demote, context)))
    }

    /// Tell the neighbourhood again where it is. Only addresses have something to tell.
    fn announce(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Bring up what must run on a standby too, or adopt what runs already. Called at the agent's start on every node of the
    /// group, before anything is started; calling it again is the way to try again after a failure.
    fn start_standby(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Operators have it in hand from now on, or have given it back. A kind that looks after itself leaves it as it is meanwhile, also the
    /// next agent's: that hears of it only after [`Self::attend`].
    fn set_unmanaged(&mut self, on: bool) {
        // Most kinds do nothing that they are not asked for.
        let _ = on;
    }

    /// May this node take the group over now? Says what is true of this node alone: it is asked when the owner is dead, too.
    fn readiness(&mut self) -> Work<'_, Readiness> {
        Work::ok(Readiness::Ready)
    }

    /// Prepare for a planned move to this node, before anything of it is announced. Stricter than [`Self::readiness`]: what
    /// fails here refuses the move, and the group stays where it is.
    fn receive(&mut self, context: &Context) -> Work<'_, ()> {
        let _ = context;
        Work::ok(())
    }

    /// On the owner, in a planned move: the state that the target's instance must have, for [`Self::import`] there. Empty
    /// when there is none.
    fn export(&mut self) -> Work<'_, Vec<u8>> {
        Work::ok(Vec::new())
    }

    /// On the target of a planned move: take over what [`Self::export`] gave. Only what differs is changed.
    fn import(&mut self, bytes: &[u8]) -> Work<'_, ()> {
        if bytes.is_empty() {
            return Work::ok(());
        }
        Work::Done(Err(ResourceError::UnusableState {
            resource: self.name().to_owned(),
            operation: Operation::Import,
            cause: format!("received {} bytes, but this resource kind has no state to import", bytes.len()),
            remedy: "run the same Baton version and configuration on both nodes".to_owned(),
        }))
    }

    /// Whether a planned move takes it along as it runs.
    fn migrates(&self) -> bool {
        false
    }

    /// On the owner, in a planned move: send it to the target as it runs. When this succeeds nothing of it runs here any more, and on the
    /// target it stands still until it is started there with [`Context::arrived`]; a start without that begins anew. When it fails, it
    /// runs on here. After a future that was dropped, [`Self::stay`] or [`Self::stop`] follows.
    fn migrate(&mut self, to: VoterId) -> Work<'_, ()> {
        let _ = to;
        Work::ok(())
    }

    /// The planned move for which it was sent, or was being sent, is over, and its group is still here: it runs on here if it can. Says
    /// whether it does.
    fn abort_migration(&mut self) -> Work<'_, Health> {
        self.monitor()
    }

    /// On the old owner, after a planned move: let what is under way end, and take nothing new on.
    fn drain(&mut self, context: &Context) -> Work<'_, ()> {
        let _ = context;
        Work::ok(())
    }

    /// The drain is over: what is still under way has no way to its clients any more.
    fn drained(&mut self, context: &Context) -> Work<'_, ()> {
        let _ = context;
        Work::ok(())
    }

    /// What keeps another node from writing to its storage, for kinds that can do that themselves. Asked once.
    fn fence(&self) -> Option<Box<dyn Fence>> {
        None
    }

    /// What takes it off the network, for kinds that clients reach by addresses of its own: no gate holds those. Asked once.
    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        None
    }

    /// On the owner: has `node`'s replica of this storage all writes now? Asked for the log, which keeps the group from a node that lacks writes, and looked at anew
    /// each time: an answer from memory could be of before the connection broke.
    fn replica(&mut self, node: VoterId) -> Work<'_, Replica> {
        let _ = node;
        Work::ok(Replica::None)
    }

    /// The network configuration changed. A kind that it touches repairs itself at once.
    fn on_network(&mut self, event: &Event) -> Work<'_, ()> {
        // Most kinds do not depend on it.
        match event {
            Event::Link { .. }
            | Event::LinkRemoved(_)
            | Event::Address(_)
            | Event::AddressRemoved(_)
            | Event::RouteOrRuleRemoved
            | Event::Resynced => Work::ok(()),
        }
    }

    /// How often [`Self::monitor`] is called while it is started; none for kinds that report by events alone.
    fn monitor_interval(&self) -> Option<Duration> {
        Some(Duration::from_secs(10))
    }

    /// The phases of the last start that a kind stamps itself.
    fn milestones(&self) -> &[Milestone] {
        &[]
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
