//! The datapath as the agent sees it: loading, pinning and attaching the programs, and the
//! tables that are shared with them. Without BPF, the same tables live in anonymous memory.
//!
//! ```text
//! attach, adopt or in_memory ─► Kernel ─┬─ tables       lease, floors, gates: atomics, any thread
//!                                       ├─ maps         VIPs and flows: system calls
//!                                       ├─ attachments  programs on interfaces
//!                                       ├─ nftables     the gate where the programs cannot be
//!                                       └─ exits        early detection of process exits
//! ```

mod adopt;
mod attachments;
mod bpf;
pub mod capabilities;
mod config;
mod error;
mod exits;
mod gate_test;
mod host;
pub mod interfaces;
mod kernel;
mod maps;
mod nftables;
mod start;
mod tables;
mod unload;

pub use adopt::{adopt, adopt_memory, open_for_helper};
pub use attachments::{Chain, DisplacedProgram, Hook, Mechanism};
pub use bpf::{features::Features, test_run};
pub use config::{Interface, KernelConfig, LinkConfig, LinkHook};
pub use error::KernelError;
pub use exits::{ExitMonitor, ExitWatch};
pub use gate_test::{GateFault, GateTest};
pub use kernel::{Enforcement, Kernel};
pub use maps::{GroupMac, LateSyns, VipRow, flows::Flow};
pub use start::{attach, in_memory, validate, with_nftables};
pub use tables::{
    Buckets, CountersView, Deliveries, GateCounters, Gates, HeartbeatFields, LinkView, PeerPath, PeerView, Steering,
    Tables, Tenures, inspect,
};
pub use unload::unload;

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
