//! One trial: injects a fault into a steady cluster at a random phase, measures what the client and
//! the wire observer see, and repairs the fault.

use std::{str::FromStr, thread, time::Duration};

use anyhow::{Context, Result, anyhow};
use baton_host::clock;
use baton_types::ids::Nanos;
use rand::{RngExt, rngs::SmallRng};

use crate::{
    scene::{Overlap, Scene},
    topology::{CLIENT_NETWORK, Lab},
};

/// A fault of the owner or of the cluster around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The owner is cut off from all networks, but its links stay up.
    CutOff,
    /// The owner's agent is killed.
    Kill,
    /// The owner's agent is paused with SIGSTOP until the repair.
    Stop,
    /// The owner's client-facing link goes down.
    ClientLinkDown,
    /// The owner's client-facing link passes nothing, but keeps its carrier.
    ClientLinkSilent,
    /// The owner is cut off from the backplane, but not from the client network.
    Backplane,
    /// The two nodes cannot reach each other on the backplane, but both reach the arbiter.
    Partition,
    /// One of the owner's backplane links is cut off.
    OneLink,
    /// All backplane packets to the owner are dropped.
    DropInbound,
    /// All backplane packets from the owner are dropped.
    DropOutbound,
    /// The owner's agent hangs, except for its heartbeat thread.
    Hang,
    /// The arbiter's agent is killed.
    ArbiterDead,
    /// An operator requests a switchover.
    Move,
}

/// The expected outcome of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// Another node serves.
    Moves,
    /// The owner keeps serving.
    Stays,
    /// Either node may serve, as long as one does.
    Serves,
}

const NAMES: [(Fault, &str); 13] = [
    (Fault::CutOff, "cut-off"),
    (Fault::Kill, "sigkill"),
    (Fault::Stop, "sigstop"),
    (Fault::ClientLinkDown, "front-down"),
    (Fault::ClientLinkSilent, "silent-link"),
    (Fault::Backplane, "backplane"),
    (Fault::Partition, "partition"),
    (Fault::OneLink, "one-link"),
    (Fault::DropInbound, "deaf"),
    (Fault::DropOutbound, "mute"),
    (Fault::Hang, "wedge"),
    (Fault::ArbiterDead, "arbiter"),
    (Fault::Move, "move"),
];

impl Fault {
    /// Returns the name used on command lines and in tables.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(f, _)| *f == self).map_or("?", |(_, name)| name)
    }

    /// Returns the expected outcome in a cluster with an arbiter.
    pub fn expectation(self) -> Expectation {
        match self {
            Self::OneLink | Self::ArbiterDead => Expectation::Stays,
            // Both nodes still reach a majority. The lease needs no leader, so the owner may keep
            // serving.
            Self::Partition => Expectation::Serves,
            _ => Expectation::Moves,
        }
    }

    /// The same in a given lab. Heartbeats on the client network outlive the backplane.
    pub fn expectation_in(self, lab: &Lab) -> Expectation {
        let has_client_link = lab.nodes.iter().all(|node| node.backplane.len() > lab.backplanes().len());
        let is_masked = has_client_link && matches!(self, Self::Backplane | Self::DropInbound | Self::DropOutbound);
        if is_masked { Expectation::Stays } else { self.expectation() }
    }

    /// Injects the fault.
    pub fn apply(self, scene: &mut Scene, owner: usize) -> Result<()> {
        let (lab, system) = (&scene.lab, &mut scene.system);
        let other = (owner + 1) % lab.nodes.len();
        let (name, wires, backplanes) = (lab.nodes[owner].name.as_str(), lab.network_faults(), lab.backplanes());
        match self {
            Self::CutOff => wires.cut_off(name, &lab.networks()),
            Self::Kill => system.kill(owner),
            Self::Stop => scene.pause(owner),
            Self::ClientLinkDown => wires.link_down(name, CLIENT_NETWORK),
            Self::ClientLinkSilent => wires.cut_off(name, &[CLIENT_NETWORK]),
            Self::Backplane => wires.cut_off(name, &backplanes),
            Self::Partition => wires.cut_between(name, &lab.nodes[other].name, &backplanes),
            Self::OneLink => wires.cut_off(name, &backplanes[..1]),
            Self::DropInbound => wires.drop_inbound(name, &backplanes),
            Self::DropOutbound => wires.drop_outbound(name, &backplanes),
            Self::Hang => system.hang(lab, owner),
            Self::ArbiterDead => system.arbiter_process().context("no arbiter is running")?.kill(),
            Self::Move => system.planned_move(lab, owner, other),
        }
    }

    /// Repairs the networks and starts the members that are not running.
    pub fn repair(self, scene: &mut Scene, owner: usize) -> Result<()> {
        scene.lab.network_faults().heal()?;
        match self {
            Self::Stop => scene.system.resume(owner)?,
            // A hung agent does not recover, so restart it as its supervisor would.
            Self::Hang => scene.system.kill(owner)?,
            _ => {}
        }
        scene.system.start(&scene.lab)
    }
}

impl FromStr for Fault {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let names = || NAMES.map(|(_, name)| name).join(", ");
        let found = NAMES.iter().find(|(_, name)| *name == text);
        found.map(|(fault, _)| *fault).ok_or_else(|| anyhow!("unknown fault `{text}`; expected one of: {}", names()))
    }
}

/// The measurements of a trial.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The node that served before the fault.
    pub before: usize,
    /// The node that served after the fault, or `None` if the failover timeout expired.
    pub after: Option<usize>,
    /// The client's longest time without a response.
    pub gap_ns: Nanos,
    /// The number of unanswered probes.
    pub lost: u64,
    /// The time with two owners, from the fault to the end of the repair.
    pub overlap: Overlap,
    /// The longest stall of the test machine between the fault and the failover.
    pub stall_ns: Nanos,
    /// The `CLOCK_BOOTTIME` time at which injection began. A network fault takes up to 20 ms to
    /// take effect.
    pub injected_at: Nanos,
}

/// The timing of a trial.
#[derive(Clone, Copy, Debug)]
pub struct TrialOptions {
    /// How long the cluster may take to become steady, before the fault and after the repair.
    pub steady_timeout: Duration,
    /// How long the fault lasts after the failover, so that a second owner would be observed.
    pub linger: Duration,
}

impl Default for TrialOptions {
    fn default() -> Self {
        Self { steady_timeout: Duration::from_secs(60), linger: Duration::from_millis(300) }
    }
}

/// How long a node must be the only one to respond before it counts as the new owner.
const SERVED_NS: Nanos = 20_000_000;
/// How long before the fault the measurement window begins.
const LEAD_NS: Nanos = 10_000_000;

/// Waits for a steady cluster, injects the fault, measures its effect, repairs it, and waits for a
/// steady cluster again.
pub fn run(scene: &mut Scene, fault: Fault, options: TrialOptions) -> Result<Outcome> {
    let before = scene.wait_until_steady(options.steady_timeout)?;
    let period = scene.system.period();
    thread::sleep(period.mul_f64(rand::make_rng::<SmallRng>().random_range(0.0..2.0)));

    let start = clock::now();
    fault.apply(scene, before).with_context(|| format!("cannot inject `{}`", fault.name()))?;
    let timeout = scene.system.failover_timeout();
    let after = match fault.expectation_in(&scene.lab) {
        Expectation::Moves => scene.wait_for_other_owner(before, SERVED_NS, timeout).ok(),
        Expectation::Stays | Expectation::Serves => {
            thread::sleep(options.linger);
            crate::wait::until_some(timeout, "a node to serve", || Ok(scene.probe.steady_owner(SERVED_NS)))
                .ok()
                .map(usize::from)
        }
    };
    let served_at = clock::now();
    thread::sleep(options.linger);

    // End the window at the failover, so that it excludes any gap that the repair causes.
    let report = scene.probe.report(start - LEAD_NS, served_at);
    let stall_ns = scene.stall.worst(start, served_at);
    fault.repair(scene, before)?;
    scene
        .wait_until_steady(options.steady_timeout)
        .with_context(|| format!("after the repair of `{}`", fault.name()))?;
    let overlap = scene.overlap(start, clock::now())?;
    Ok(Outcome { before, after, gap_ns: report.gap_ns, lost: report.lost, overlap, stall_ns, injected_at: start })
}
