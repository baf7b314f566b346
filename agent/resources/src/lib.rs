//! The resources that a group runs, and the fences that protect their storage.
//!
//! Every resource implements [`Resource`], and one further trait for each of its [`Capabilities`].

mod block_device;
mod blocking_calls;
mod capabilities;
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
mod resource;
pub mod script;
pub mod systemd;
pub mod vip;

pub use capabilities::{
    Announced, Capabilities, Drainable, EXPORT_BYTES_MAX, Migratable, Milestones, NetworkAware, Promotable, ReloadStep,
    Reloadable, Replica, Replicated, Restartable, Standby, StandbyMode, Stateful,
};
pub use common::{PeerNode, PeerNodes, ResourceInfo};
pub use error::{Operation, ResourceError};
pub use event::{HealthEvent, Notifier, ResourceEvent};
pub use factory::Build;
pub use isolation::Isolate;
pub use resource::{Context, Health, Readiness, Resource, Timeouts, Work};

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
