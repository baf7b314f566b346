//! A machine: clock, kernel side, disk, and the agent on it while one runs.

use std::collections::BTreeMap;

use baton_cluster::{
    command::GateRole,
    ids::{Epoch, Index, Nanos, Role, VoterId},
};

use super::{
    agent::Agent,
    clock::{Clock, Instant},
    disk::Disk,
    kernel::Kernel,
    restarts::RestartHelper,
    world::Event,
};

/// Most events that a stalled machine keeps for later (its rings and socket buffers); the rest is dropped.
const BACKLOG_MAX: usize = 256;

/// One machine of the cluster.
pub struct Machine {
    /// Its voter number.
    pub id: VoterId,
    /// Node or arbiter.
    pub role: Role,
    /// How fast its clock runs, in millionths.
    pub rate_ppm: u64,
    /// The clock of this boot.
    pub clock: Clock,
    /// Grows with every boot; events of an earlier boot are void.
    pub boot: u64,
    /// Whether the machine runs at all.
    pub powered: bool,
    /// Everything stands still (but time).
    pub stalled: bool,
    /// User space stands still, the kernel side goes on.
    pub paused: bool,
    /// The async part of the agent stands still, its pulse goes on.
    pub hung: bool,
    /// The peers to which its kernel can steer.
    pub steers: u16,
    /// The front link.
    pub client_link_up: bool,
    /// Whether starts of resources fail here now.
    pub starts_fail: bool,
    /// Chances in a thousand that the driver is preempted at a point where it can be.
    pub preempted: u64,
    /// Promises sent before the first instant arrive after the second.
    pub promises_late: (Instant, Instant),
    /// The maps and programs, while the machine runs.
    pub kernel: Option<Kernel>,
    /// The disk.
    pub disk: Disk,
    /// The agent, while it runs.
    pub agent: Option<Box<Agent>>,
    /// What beats for an agent that restarts.
    pub restart_helper: Option<RestartHelper>,
    /// What runs of the groups of an agent that restarts.
    pub adoptable: BTreeMap<usize, Running>,
    /// Whether its power is off until somebody switches it on.
    pub off: bool,
    /// Whether it may fence the other one of two.
    pub permitted: bool,
    /// The slot of the group that is missing from this machine's configuration.
    pub omitted_group: Option<usize>,
    /// Grows with every start and end of the agent; events of an earlier one are void.
    pub generation: u64,
    /// What raft is, for the trace.
    pub raft_role: char,
    /// Whether no agent runs, for the trace.
    pub agent_gone: bool,
    /// What waits for the machine to go on.
    pub backlog: Vec<Event>,
}

impl Machine {
    /// What its clock shows.
    pub fn local(&self, now: Instant) -> Nanos {
        self.clock.local(now)
    }

    /// What its gate does with a group's packets at an instant: nothing without a lease.
    pub fn role(&self, group: usize, now: Instant) -> GateRole {
        let held = self.kernel.as_ref().filter(|kernel| self.local(now) < kernel.control.lease_end);
        held.and_then(|kernel| kernel.gates.get(group)).map_or(GateRole::Closed, |gate| gate.1)
    }

    /// Keeps an event for later.
    pub fn defer(&mut self, event: Event) {
        if self.backlog.len() < BACKLOG_MAX || !event.is_packet() {
            self.backlog.push(event);
        }
    }
}

/// What the executor has running of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Running {
    /// It is being started.
    Starting(Epoch),
    /// It runs.
    Started(Epoch),
    /// It can receive, or is about to, for this movement.
    Receiving(Index),
    /// Its flows of this epoch go on.
    Draining(Epoch),
    /// It is being stopped.
    Stopping(Epoch),
}
