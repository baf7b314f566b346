//! What one group consists of, and in which order its parts start: each once what it requires runs. They stop the other way round.

use std::{collections::BTreeSet, net::IpAddr, path::PathBuf};

use baton_cluster::ids::{Nanos, VoterId};
use baton_resources::Resource;
use baton_resources::fencing::Fence;

/// What one group consists of.
#[derive(Default)]
pub struct Stack {
    /// Its resources, in an order in which they may start one after the other.
    pub slots: Vec<Slot>,
    /// How many addresses they carry, for the flight recorder.
    pub addresses: usize,
    /// The VIPs whose connections are reset when the group stops. Empty without a gate, where the addresses must go first.
    pub vips: BTreeSet<IpAddr>,
    /// The interval at which the owner announces the addresses again; 0 for never.
    pub announce_interval: Nanos,
    /// Whether a resource needs to know what the owner's knows before a planned move.
    pub transfers_state: bool,
    /// The other nodes that have a replica of its storage.
    pub replicas: Vec<VoterId>,
    /// What keeps a node that lost it from writing to its storage.
    pub fences: Vec<Box<dyn Fence>>,
    /// Whether it must not run twice: it is stopped before its group is given up.
    pub stops_first: bool,
    /// Whether it is taken off the network while this node has no lease: the next owner starts it without waiting for this node's word.
    pub isolates: bool,
    /// So many failures of one resource are too many.
    pub threshold: u32,
    /// After how long a failure is forgotten.
    pub failure_timeout: Nanos,
    /// Where the next agent finds which of its resources are unmanaged.
    pub unmanaged: Option<PathBuf>,
}

/// One resource and its place.
pub struct Slot {
    /// The resource.
    pub resource: Box<dyn Resource>,
    /// Its name within its group, for `requires` and orders.
    pub name: String,
    /// The word of its kind, for people.
    pub kind: &'static str,
    /// What it holds on the machine while it runs ([`Kind::holds`](baton_config::Kind::holds)).
    pub holds: Option<String>,
    /// The slots that must run before it.
    pub requires: Vec<usize>,
    /// What its failure means.
    pub policy: Policy,
    /// What it does.
    pub condition: Condition,
    /// What failed last.
    pub last_error: Option<String>,
}

/// What a resource's failure means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// It sees to itself, and reports a failure that shall cost its owner the group; a start that fails does so at once.
    SelfManaged,
    /// It is restarted in place, until it has failed too often.
    Restart,
    /// The group is given up at once.
    Move,
    /// It is only told of.
    Ignore,
}

/// What a resource does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Nothing of it runs, as far as is known.
    #[default]
    Stopped,
    /// It is being started.
    Starting,
    /// It runs.
    Running,
    /// It runs for the owner, which is another node.
    Replica,
    /// It was started, and failed.
    Failed(String),
    /// It is being stopped.
    Stopping,
    /// It could not be stopped: something of it may still run.
    Stuck(String),
}

impl Condition {
    /// That of a resource which does not run for its group any more.
    pub fn stopped(resource: &dyn Resource) -> Self {
        if resource.replicates() { Self::Replica } else { Self::Stopped }
    }
}

impl Slot {
    /// A resource that sees to itself and requires nothing.
    pub fn plain(name: &str, kind: &'static str, resource: Box<dyn Resource>) -> Self {
        let (requires, policy, condition) = (Vec::new(), Policy::SelfManaged, Condition::Stopped);
        Self { resource, name: name.to_owned(), kind, holds: None, requires, policy, condition, last_error: None }
    }

    /// Whether it runs on every node alike (`everywhere = true`), whoever has its group.
    pub fn is_clone(&self) -> bool {
        self.resource.runs_everywhere() && self.resource.replicates()
    }

    /// How often it is looked at while it runs, in nanoseconds; 0: it is not.
    pub fn interval_ns(&self) -> Nanos {
        self.resource.monitor_interval().map_or(0, |i| u64::try_from(i.as_nanos()).unwrap_or(Nanos::MAX / 2))
    }
}

impl Stack {
    /// The slot that a planned move takes along as it runs; the configuration allows one.
    pub fn migrating(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.resource.migrates())
    }

    /// These slots and what they require, directly or by others.
    pub fn with_requirements(&self, of: &BTreeSet<usize>) -> BTreeSet<usize> {
        let (mut found, mut next) = (BTreeSet::new(), of.clone());
        while let Some(at) = next.pop_first() {
            if found.insert(at) {
                next.extend(&self.slots[at].requires);
            }
        }
        found
    }

    /// The slots that require one of these, directly or by others, these included.
    pub fn dependents(&self, of: &BTreeSet<usize>) -> BTreeSet<usize> {
        let mut found = of.clone();
        loop {
            let more = self.slots.iter().enumerate().filter(|(_, s)| s.requires.iter().any(|r| found.contains(r)));
            let more: BTreeSet<usize> = more.map(|(at, _)| at).filter(|at| !found.contains(at)).collect();
            if more.is_empty() {
                return found;
            }
            found.extend(more);
        }
    }
}
