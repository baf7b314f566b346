//! The trait for a system under test, which lets Baton, keepalived and Pacemaker run with the same
//! faults and observers.

use std::time::Duration;

use anyhow::{Context, Result};
use baton_types::ids::Nanos;

use crate::{overlap::Tenure, process::Proc, topology::Lab, vm::cluster::Cluster};

/// A system that keeps a lab's VIPs available. Nodes are identified by their index in
/// [`Lab::nodes`].
pub trait System {
    /// Returns the system's name, such as `baton` or `keepalived`.
    fn name(&self) -> &str;

    /// Returns the name of the timing profile, such as `quick` or `0.01s-rt`.
    fn profile(&self) -> &str;

    /// Returns the period of the system's timers. Faults are injected at a random phase of it.
    fn period(&self) -> Duration;

    /// Returns the lease duration, if the system has one. Stalls of the test machine are compared
    /// with it.
    fn lease(&self) -> Option<Duration>;

    /// Returns how long a trial waits for a failover.
    fn failover_timeout(&self) -> Duration;

    /// Starts every member that is not running.
    fn start(&mut self, lab: &Lab) -> Result<()>;

    /// Returns whether the system reports that all members are running and a standby is ready.
    fn ready(&mut self, lab: &Lab) -> Result<bool>;

    /// Returns whether the system is ready and no earlier switchover is still draining.
    fn settled(&mut self, lab: &Lab) -> Result<bool> {
        self.ready(lab)
    }

    /// Returns the node that the system reports as the owner of the VIP.
    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>>;

    /// Returns the process on a node.
    fn process(&mut self, node: usize) -> Option<&mut Proc>;

    /// Returns the process on the arbiter. Only Baton has one.
    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        None
    }

    /// Returns the guests, if the nodes are virtual machines.
    fn guests(&mut self) -> Option<&mut Cluster> {
        None
    }

    /// Requests a switchover of the VIP, as an operator would.
    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()>;

    /// Freezes the member on `node`, except for its heartbeat thread. Only Baton supports this.
    fn hang(&mut self, lab: &Lab, node: usize) -> Result<()>;

    /// Returns the number of times that an owner has been assigned since the first start. An
    /// increase without a fault is a false failover.
    fn failover_count(&mut self, lab: &Lab) -> Result<u64>;

    /// Returns the intervals in which each node's gate passed ARP or NDP replies or new flows for
    /// the VIP, if the system records them.
    fn tenures(&mut self, lab: &Lab) -> Result<Option<Vec<Tenure>>>;

    /// Returns the members' logs, for the message of a failed test.
    fn logs(&mut self) -> String;

    /// Stops all members, gracefully if possible.
    fn stop(&mut self) -> Result<()>;

    /// Sends SIGKILL to the member on `node`.
    fn kill(&mut self, node: usize) -> Result<()> {
        self.process(node).context("the node has no process to kill")?.kill()
    }

    /// Sends SIGSTOP to the member on `node`.
    fn pause(&mut self, node: usize) -> Result<()> {
        self.process(node).context("the node has no process to pause")?.pause()
    }

    /// Sends SIGCONT to the member on `node`.
    fn resume(&mut self, node: usize) -> Result<()> {
        self.process(node).context("the node has no process to resume")?.resume()
    }
}

/// Returns the longest stall of the test machine that leaves a trial valid: a quarter of the lease,
/// or one timer period for a system without a lease.
pub fn stall_limit_ns(system: &dyn System) -> Nanos {
    let span = system.lease().unwrap_or_else(|| 4 * system.period());
    u64::try_from(span.as_nanos()).unwrap_or(Nanos::MAX) / 4
}
