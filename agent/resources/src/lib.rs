//! The resources that a group runs, and the fences that protect their storage.
//!
//! Every resource implements [`Resource`], and one further trait for each of its [`Capabilities`].
//! The kinds and their registry are in `kinds/`, and are re-exported here.

pub mod bgp;
mod block_device;
mod blocking_calls;
mod capabilities;
pub mod command_runner;
pub mod common;
pub mod databases;
pub mod error;
pub mod event;
mod everywhere;
pub mod fencing;
mod file_hooks;
mod finding;
pub mod isolation;
mod kinds;
mod node_service;
pub mod output;
pub mod replica_set;
pub mod requirements;
mod resource;

pub use capabilities::{
    Announced, Capabilities, Departure, Drainable, EXPORT_BYTES_MAX, Export, Forecast, Migratable, Milestones,
    NetworkAware, Promotable, ReloadStep, Reloadable, Replica, ReplicaOperation, Replicated, Restartable, Standby,
    StandbyMode, Stateful, Switchover,
};
pub use common::{PeerNode, PeerNodes, ResourceInfo};
pub use error::{Operation, ResourceError};
pub use event::{HealthEvent, Notifier, ResourceEvent};
pub use file_hooks::{FileEffect, FileHooks, FileUser};
pub use finding::{Finding, Verdict};
pub use isolation::Isolate;
pub use kinds::*;
pub use node_service::{Faults, NodeService, ServiceHealth};
pub use resource::{Context, Health, Readiness, Resource, Timeouts, Work};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
