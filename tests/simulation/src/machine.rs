//! A simulated machine with its clock, kernel, disk and agent.

use std::collections::BTreeMap;

use baton_cluster::{
    command::GateRole,
    ids::{Epoch, Index, Nanos, Role, VoterId},
    pair::Records,
};

use super::{
    agent::Agent,
    clock::{Clock, Instant},
    disk::Disk,
    kernel::Kernel,
    restarts::RestartHelper,
    world::Event,
};

/// The most packets that a stalled machine buffers, as its rings and sockets would. The rest is
/// dropped.
const BACKLOG_MAX: usize = 256;

pub struct Machine {
    pub id: VoterId,
    pub role: Role,
    /// The rate of the clock. One million is the rate of true time.
    pub rate_ppm: u64,
    pub clock: Clock,
    /// The number of boots. Events from an earlier boot are ignored.
    pub boot: u64,
    pub powered: bool,
    /// The whole machine is stalled, except for its clock.
    pub stalled: bool,
    /// User space is paused, but the BPF programs keep running.
    pub paused: bool,
    /// The core thread hangs, but the heartbeat thread keeps running.
    pub hung: bool,
    /// The heartbeat thread hangs, but the core thread keeps running.
    pub heartbeats_hang: bool,
    /// A bitmask of the peers to which packets can be steered.
    pub steers: u16,
    pub client_link_up: bool,
    /// Whether that link passes nothing although it has a carrier.
    pub is_silent: bool,
    pub starts_fail: bool,
    /// The probability, in permille, that the event loop is preempted after a turn.
    pub preempted: u64,
    /// Promises sent before the first instant arrive after the second.
    pub promises_late: (Instant, Instant),
    /// `None` while the machine is off.
    pub kernel: Option<Kernel>,
    pub disk: Disk,
    pub agent: Option<Box<Agent>>,
    pub restart_helper: Option<RestartHelper>,
    /// The groups that keep running while the agent restarts.
    pub adoptable: BTreeMap<usize, Running>,
    /// Whether the machine stays off until it is explicitly powered on.
    pub off: bool,
    /// Whether this node of a pair may fence the other.
    pub permitted: bool,
    /// What the network tie-breaker has stored.
    pub records: Records,
    /// Whether the last agent exited so that the next one sets the log aside.
    pub is_defeated: bool,
    /// The slot of the group that is missing from this machine's configuration.
    pub omitted_group: Option<usize>,
    /// The fingerprints in the key file, which the next agent loads.
    pub keys: Vec<u32>,
    /// Increases at every start and exit of the agent. Events from an earlier generation are
    /// ignored.
    pub generation: u64,
    /// The Raft role, as shown in the trace.
    pub raft_role: char,
    /// Whether no agent runs, for the trace.
    pub agent_gone: bool,
    /// The events that wait until the machine resumes.
    pub backlog: Vec<Event>,
}

impl Machine {
    pub const fn is_on_client_network(&self) -> bool {
        self.client_link_up && !self.is_silent
    }

    /// Converts true time to this machine's time.
    pub fn local(&self, now: Instant) -> Nanos {
        self.clock.local(now)
    }

    /// Returns the effective role of a group's gate, which is closed without a lease.
    pub fn role(&self, group: usize, now: Instant) -> GateRole {
        let held = self.kernel.as_ref().filter(|kernel| self.local(now) < kernel.control.lease_end);
        held.and_then(|kernel| kernel.gates.get(group)).map_or(GateRole::Closed, |gate| gate.1)
    }

    /// Returns the local time if the machine serves a group now, and 0 otherwise.
    pub fn served_at(&self, now: Instant) -> Nanos {
        let slots = self.kernel.as_ref().map_or(0, |kernel| kernel.gates.len());
        if (0..slots).any(|slot| matches!(self.role(slot, now), GateRole::Owner { .. })) { self.local(now) } else { 0 }
    }

    /// Queues an event until the machine resumes.
    pub fn defer(&mut self, event: Event) {
        if self.backlog.len() < BACKLOG_MAX || !event.is_packet() {
            self.backlog.push(event);
        }
    }
}

/// The state of a group in the executor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Running {
    Starting(Epoch),
    Started(Epoch),
    /// The group is ready, or getting ready, for the planned move with this index.
    Receiving(Index),
    /// The flows of this epoch are draining.
    Draining(Epoch),
    Stopping(Epoch),
}
