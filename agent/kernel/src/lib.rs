//! The BPF datapath as the agent sees it: loading, pinning and attaching the programs, and the
//! tables that are shared with them. Without BPF, the same tables live in anonymous memory.
//!
//! ```text
//! attach, adopt or in_memory ─► Kernel ─┬─ tables       lease, floors, gates: atomics, any thread
//!                                       ├─ maps         VIPs and flows: system calls
//!                                       ├─ attachments  programs on interfaces
//!                                       └─ exits        early detection of process exits
//! ```

mod adopt;
mod attachments;
mod bpf;
mod config;
mod error;
mod exits;
mod host;
pub mod interfaces;
mod kernel;
mod maps;
mod start;
mod tables;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use adopt::{adopt, open_pinned_tables};
pub use attachments::{Chain, DisplacedProgram, Hook, Mechanism};
pub use bpf::{features::Features, probe, test_run};
pub use config::{Interface, KernelConfig, LinkConfig, LinkHook};
pub use error::KernelError;
pub use exits::{ExitMonitor, ExitWatch};
pub use kernel::Kernel;
pub use maps::{GroupMac, VipRow, flows::Flow};
pub use start::{attach, in_memory, validate};
pub use tables::{
    Buckets, CountersView, Deliveries, GateCounters, Gates, HeartbeatFields, LinkView, PeerPath, PeerView, Steering,
    Tables, Tenures, inspect,
};

/// Locks a mutex and ignores poisoning. No state in this crate is left inconsistent by a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
