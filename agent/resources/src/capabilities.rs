//! The optional capabilities of a resource, with one trait each.

use std::sync::Arc;

use crate::{Context, Health, Isolate, NodeService, Work, fencing::Fence};
use baton_netlink::watch::Event;
use baton_types::ids::{Epoch, Nanos, VoterId};

/// The maximum total size of the state that a group's resources [export](Stateful::export).
pub const EXPORT_BYTES_MAX: usize = (2 << 20) - (64 << 10);

/// Exposes the capabilities that a resource implements. A plain resource needs only an empty
/// `impl`. To add a capability, implement its trait and return `Some(self)` from its accessor.
///
/// An accessor must return `Some` either always or never for a given resource.
pub trait Capabilities {
    fn standby(&mut self) -> Option<&mut dyn Standby> {
        None
    }

    fn node_service(&mut self) -> Option<&mut dyn NodeService> {
        None
    }

    fn promotable(&mut self) -> Option<&mut dyn Promotable> {
        None
    }

    fn replicated(&mut self) -> Option<&mut dyn Replicated> {
        None
    }

    fn reloadable(&mut self) -> Option<&mut dyn Reloadable> {
        None
    }

    fn restartable(&mut self) -> Option<&mut dyn Restartable> {
        None
    }

    fn drainable(&mut self) -> Option<&mut dyn Drainable> {
        None
    }

    fn stateful(&mut self) -> Option<&mut dyn Stateful> {
        None
    }

    fn migratable(&mut self) -> Option<&mut dyn Migratable> {
        None
    }

    fn switchover(&mut self) -> Option<&mut dyn Switchover> {
        None
    }

    fn network_aware(&mut self) -> Option<&mut dyn NetworkAware> {
        None
    }

    fn announced(&mut self) -> Option<&mut dyn Announced> {
        None
    }

    /// Returns a handle that disconnects the resource from the network, if clients reach it at its
    /// own addresses, which the gate does not cover.
    fn isolation(&self) -> Option<Arc<dyn Isolate>> {
        None
    }
}

/// What a resource runs on the nodes that do not own its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StandbyMode {
    /// No instance runs on a standby. The resource only prepares the node, for example by loading a
    /// kernel module.
    #[default]
    Idle,
    /// An identical instance runs on every node, and the resource keeps it running itself.
    Active,
    /// A passive replica runs on every node, and the resource keeps it running itself.
    Replica,
    /// Like `Replica`, but [`Standby::start_standby`] is repeated at the monitor interval.
    PolledReplica,
    /// An identical instance runs on every node, and [`Standby::start_standby`] is repeated at the
    /// monitor interval.
    Clone,
}

impl StandbyMode {
    /// Returns whether all instances are alike, so that a planned move may prepare the target's
    /// instance before the owner has stopped its exclusive resources.
    pub const fn is_symmetric(self) -> bool {
        matches!(self, Self::Active | Self::Clone)
    }

    /// Returns whether the stopped resource is reported as a replica.
    pub const fn is_replica(self) -> bool {
        matches!(self, Self::Replica | Self::PolledReplica | Self::Clone)
    }

    pub const fn is_polled(self) -> bool {
        matches!(self, Self::PolledReplica | Self::Clone)
    }
}

/// A resource that has work to do on every node of its group.
pub trait Standby: Send {
    fn standby_mode(&self) -> StandbyMode {
        StandbyMode::Idle
    }

    /// Starts or adopts what must run on a standby. This is called on every node before the first
    /// start, and may be called again to retry.
    fn start_standby(&mut self) -> Work<'_, ()>;

    /// Stops what [`Self::start_standby`] started, because the resource was removed from the
    /// configuration. The resource is already stopped, and is dropped afterward.
    fn stop_standby(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Suspends or resumes background repairs while an operator has control. A restarted agent
    /// calls this only after [`Self::start_standby`], so the resource must persist the setting.
    fn set_unmanaged(&mut self, _unmanaged: bool) {}
}

/// A resource with an active role. The owner promotes it after the start, and its dependents wait
/// for that. It is demoted before a stop, and not stopped if the demotion fails.
pub trait Promotable: Send {
    /// Takes the active role. This succeeds if the resource already has it.
    fn promote(&mut self, context: &Context) -> Work<'_, ()>;

    /// Leaves the active role. This succeeds if the resource is passive or stopped.
    fn demote(&mut self, context: &Context) -> Work<'_, ()>;

    /// Returns whether a failure should move the group, because a restart in place could lose writes
    /// that a replica has, or would take longer.
    fn prefers_failover(&self) -> bool {
        false
    }
}

/// How a resource leaves its owner in a planned move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Departure {
    /// It stops after the gate has closed.
    #[default]
    Normal,
    /// It stops while the move can still be undone, because the stop may fail.
    StopFirst,
    /// [`Switchover::hand_over`] runs while the VIPs are still served.
    HandOver,
}

/// A resource that can refuse a planned move, or have it undone.
pub trait Switchover: Send {
    /// Checks on the owner, without disturbing clients, that the move can succeed. An error refuses it.
    fn check_move(&mut self, to: VoterId) -> Work<'_, Departure>;

    /// Stops accepting writes, and returns once `to` has all of them. A stop follows, or a start if the
    /// move is undone.
    fn hand_over(&mut self, _to: VoterId) -> Work<'_, ()> {
        Work::ok(())
    }
}

/// The state of another node's replica. The variants are ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replica {
    /// The resource does not replicate to that node.
    None,
    /// The replica has all writes, and receives new ones.
    UpToDate,
    Unknown,
    /// The replica is missing writes, or does not receive new ones.
    Behind,
}

/// Storage that is replicated from the owner to the other nodes.
pub trait Replicated: Send {
    /// Returns the state of `node`'s replica. The Raft log uses it to keep the group from a node
    /// that is missing writes, so it must not be cached: the connection may have broken since.
    fn replica(&mut self, node: VoterId) -> Work<'_, Replica>;

    /// Returns the fence with which the storage itself stops another node's writes, if it has one.
    fn fence(&self) -> Option<Box<dyn Fence>> {
        None
    }

    /// Gives up the storage, because another node owns the group and local writes no longer count.
    /// A stop follows.
    fn release_storage(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Removes anything that would keep dependent resources from stopping, such as suspended I/O.
    /// This is called before the first resource of the group is stopped.
    fn unblock(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }
}

/// The two steps of a reload. Every node validates before any node applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReloadStep {
    /// Change nothing, and fail if the reload cannot work.
    Validate,
    Apply,
}

/// A service that can read its configuration again while it runs.
pub trait Reloadable: Send {
    fn reload(&mut self, step: ReloadStep) -> Work<'_, ()>;
}

/// A resource that a stop and a start would not restart, because its stop leaves it running.
pub trait Restartable: Send {
    /// Refuses a restart on the owner before anything has stopped.
    fn check_restart(&mut self) -> Work<'_, ()> {
        Work::ok(())
    }

    /// Restarts the resource without stopping its dependents. If this returns `None`, the caller
    /// uses [`Self::restart_at_next_start`], a stop and a start instead.
    fn restart_in_place(&mut self) -> Option<Work<'_, ()>> {
        None
    }

    fn restart_at_next_start(&mut self) {}

    /// Works on the replica of a node that does not own the group. Returns `None` if there is none.
    fn operate_replica(&mut self, _operation: ReplicaOperation) -> Option<Work<'_, ()>> {
        None
    }
}

/// What an operator can ask of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaOperation {
    Restart,
    /// Begin to copy the primary. The previous data is set aside afterward.
    Rebuild,
    /// The same, but delete the previous data first.
    DiscardAndRebuild,
}

/// A resource that serves clients on both nodes of a planned move.
pub trait Drainable: Send {
    /// Prepares the target, before anything is announced. A failure refuses the move.
    fn receive(&mut self, context: &Context) -> Work<'_, ()>;

    /// Notes that another node owns the group now. [`Self::drain`] may follow.
    fn resign(&mut self) {}

    /// Lets the open connections on the old owner finish, and accepts no new ones.
    fn drain(&mut self, _context: &Context) -> Work<'_, ()> {
        Work::ok(())
    }
}

/// What the owner sends to the target of a planned move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Export {
    /// UTF-8 text, which is empty if there is no state.
    pub state: Vec<u8>,
    /// What had to be left out, and why.
    pub skipped: Vec<String>,
}

/// What a dry run says about one node's part in a planned move.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// What an import would leave out.
    pub skipped: Vec<String>,
    /// What a drain would do.
    pub notes: Vec<String>,
}

/// A resource with runtime state that a planned move transfers.
pub trait Stateful: Send {
    /// Returns the owner's state. This changes nothing, because a dry run calls it too.
    fn export(&mut self) -> Work<'_, Export>;

    /// Applies the owner's state on the target, changing only what differs. Returns what it has left out.
    fn import(&mut self, bytes: &[u8]) -> Work<'_, Vec<String>>;

    /// Predicts the drain on the owner, and the import on any other node.
    fn forecast(&mut self) -> Work<'_, Forecast>;
}

/// A resource that a planned move takes along while it runs.
pub trait Migratable: Send {
    /// Sends the running resource to the target.
    ///
    /// After a success, nothing of it runs here, and it stays paused on the target until it is
    /// started with [`Context::migrated`]. A start without that flag boots it again. After a
    /// failure, it keeps running here. If the future is dropped, [`Self::abort_migration`] or a
    /// stop follows.
    fn migrate(&mut self, to: VoterId) -> Work<'_, ()>;

    /// Resumes the resource here if possible, because the move has ended and the group has stayed.
    /// Returns the resulting state.
    fn abort_migration(&mut self) -> Work<'_, Health>;
}

/// A resource that repairs itself when links, addresses or routes change.
pub trait NetworkAware: Send {
    fn on_network(&mut self, event: &Event) -> Work<'_, ()>;
}

/// When the phases of the last start ended, in nanoseconds of `CLOCK_BOOTTIME`. A phase that has
/// not happened has the time 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Milestones {
    /// The number of addresses.
    pub addresses: usize,
    pub added: Nanos,
    pub announced: Nanos,
}

/// A resource whose addresses are announced to the network by [announcers](crate::vip::Announcer).
/// Its start makes the first announcement, and its stop and drain withdraw it.
pub trait Announced: Send {
    /// Announces all VIPs at once, and resumes a suspended announcement.
    fn announce(&mut self);

    /// Repeats the announcement of the VIPs that are due, and of those that the ARP budget has held back.
    fn repeat(&mut self, is_due: &dyn Fn(std::net::IpAddr) -> bool);

    /// Asks the cloud providers to deliver the VIPs to this node, which is about to own them in `epoch`.
    fn attract(&mut self, epoch: Epoch) -> Work<'static, ()>;

    /// Records that no earlier owner's route can compete with that of `epoch`.
    fn set_uncontested(&mut self, epoch: Epoch);

    /// Cancels pending announcements and their verification, because the node has lost its lease.
    /// Returns whether there was anything to cancel.
    fn suspend_announcements(&mut self) -> bool;

    fn announcement_problem(&self) -> Option<baton_types::announcement::AnnouncementProblem>;

    fn milestones(&self) -> Milestones;
}
