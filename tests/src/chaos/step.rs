//! One chaos step: injects a fault into a healthy cluster, checks what the client and the wire
//! observer see, repairs the fault, and waits for recovery.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_kernel::GateCounters;
use baton_types::ids::Nanos;

use super::{
    cases::{Expected, FaultKind},
    gaps::{self, GapCause},
    inject::ActiveFaults,
    schedule::Step,
};
use crate::{
    baton::Baton,
    gates,
    oracle::{Oracles, operator::Operator},
    probe::Report,
    routed::ranks,
    scene::Scene,
    wait,
};

/// The time within which the group must be served again after a fault that leaves a majority and an
/// eligible node.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time within which the group must be served again after the repair of any other fault.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after any repair within which all agents must agree and a standby must be ready.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node must be the only one to respond before it counts as serving.
pub const SERVED_NS: Nanos = 20_000_000;
/// How long the client must get no response before the service counts as stopped.
const OUTAGE_NS: Nanos = 100_000_000;
/// Probes that are younger than this may still be answered.
const IN_FLIGHT_NS: Nanos = 30_000_000;
/// A stall of the test machine explains a failover only if it ended within this time before another
/// node began serving.
const STALL_WINDOW_NS: Nanos = 1_000_000_000;
/// How long the routers may take to pass a new owner's route on.
const PROPAGATION_TIME: Duration = Duration::from_secs(1);
/// How long before the fault the measurement window begins.
const LEAD_NS: Nanos = 10_000_000;

/// The measurements of a step.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub step: Step,
    /// The owners before the fault and after the repair.
    pub owners: (usize, usize),
    /// The client's longest gap before the repair, or `None` if it was not expected to be served.
    pub fault_ns: Option<Nanos>,
    /// What caused that gap, if it was noticeable although the owner was expected to keep serving.
    pub gap_cause: Option<GapCause>,
    /// The client's longest gap after the repair began.
    pub repair_ns: Nanos,
    /// The time since the previous step during which two nodes served the VIP.
    pub overlap_ns: Nanos,
    /// The longest stall of the test machine.
    pub stall_ns: Nanos,
    /// Whether an unnecessary failover happened, which a long stall of the test machine explains.
    pub excused: bool,
    pub ranks: Ranks,
}

/// How the limited number of route ranks affected a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ranks {
    /// The network is not routed, or a rank was left before the fault.
    Spare,
    /// All members warned before the fault that no rank is left, but the client was served.
    Exhausted,
    /// All members warned, and some of the client's flows did not reach the owner until the repair.
    Misrouted,
}

/// Runs a step. `checked` is the time up to which earlier steps have checked for two owners.
pub fn run(
    scene: &mut Scene,
    oracles: &Oracles,
    operator: &mut Operator,
    step: &Step,
    checked: &mut Nanos,
) -> Result<Outcome> {
    let expected = step.case.expected;
    let step_start = clock::now();
    thread::sleep(step.delay);
    // The group may have moved if the test machine stalled for longer than the lease.
    let before =
        scene.wait_for_single_owner(RECOVERY_TIMEOUT).context("the cluster was not healthy before the fault")?;
    let failovers = scene.system.failover_count(&scene.lab)?;

    let gate = GateSnapshot::capture(scene, before);
    let mut ranks = check_ranks(scene, before)?;
    let start = clock::now();
    let mut active_faults = ActiveFaults::new(step, before, operator);
    for (n, (fault, victim)) in step.case.faults.iter().enumerate() {
        thread::sleep(if n == 0 { Duration::ZERO } else { step.spacing });
        active_faults.inject(scene, *fault, *victim)?;
        if *fault == FaultKind::Rehearsal {
            wait::until(RECOVERY_TIMEOUT, "the ranks of the planned moves to be returned", || {
                Ok(check_ranks(scene, before)? == Ranks::Spare)
            })?;
            ranks = Ranks::Spare;
        }
    }
    let outage_start = if ranks == Ranks::Exhausted && expected != Expected::Stops {
        ranks = await_effect_without_rank(scene, expected, before)?;
        None
    } else {
        await_effect(scene, expected, before)?
    };
    thread::sleep(step.hold);
    let fault_ns = match outage_start {
        Some(from) => {
            let seen = longest_gap(scene, from, clock::now());
            ensure!(!seen.answered, "a node served again before the repair");
            None
        }
        None if ranks == Ranks::Misrouted => None,
        None => Some(longest_gap(scene, start - LEAD_NS, clock::now()).gap_ns),
    };
    let mut gap_cause = None;
    if expected == Expected::Stays && ranks != Ranks::Misrouted {
        let now = clock::now();
        for gap in gaps::observe(scene, start - LEAD_NS, now) {
            gap_cause = gap.cause(step.case);
            ensure!(
                gap_cause.is_some(),
                "unexplained {gap:?}: {}",
                gate.describe_gap(scene, before, start - LEAD_NS, now)
            );
        }
        if gap_cause.is_none() && fault_ns.is_some_and(|gap| Duration::from_nanos(gap) > gaps::NOTICEABLE) {
            gap_cause = Some(GapCause::IdleClient);
        }
    }

    let repair = clock::now();
    active_faults.heal(scene).context("the repair failed")?;
    let served = wait::until_some(REPAIR_TIMEOUT, "a node to serve after the repair", || Ok(serving(scene)));
    served.context("the group is not served after the repair")?;
    let after = scene.wait_for_single_owner(RECOVERY_TIMEOUT).context("the cluster did not recover")?;
    let now = clock::now();
    let repair_ns = longest_gap(scene, repair, now).gap_ns;
    let stall_ns = scene.stall.worst(step_start, now);

    let overlap = scene.overlap(*checked, now)?;
    scene.check_safety()?;
    // An owner cannot know which flows the routers send elsewhere.
    oracles.check_honesty(if ranks == Ranks::Misrouted { repair } else { step_start })?;
    let (served_from, bound) = if expected == Expected::Stops || ranks == Ranks::Misrouted {
        (repair, REPAIR_TIMEOUT)
    } else {
        (start, FAILOVER_TIMEOUT)
    };
    oracles.check_liveness(served_from, bound)?;
    oracles.forget(start);
    // Discard older observations, which would fill the memory in a long run.
    scene.wire.forget(start);
    scene.stall.forget(step_start - STALL_WINDOW_NS);
    *checked = start;

    let excused = expected == Expected::Stays && scene.system.failover_count(&scene.lab)? != failovers;
    if excused {
        let at = scene.probe.first_response_from_other(start, before).unwrap_or(now);
        let stall_ns = scene.stall.worst(at - STALL_WINDOW_NS, at);
        ensure!(
            stall_ns > scene.harmless_stall_ns(),
            "unnecessary failover; the test machine's longest stall in the preceding second was {:.1} ms",
            stall_ns as f64 / 1e6
        );
    }
    Ok(Outcome {
        step: step.clone(),
        owners: (before, after),
        fault_ns,
        gap_cause,
        repair_ns,
        overlap_ns: overlap.ns(),
        stall_ns,
        excused,
        ranks,
    })
}

/// Checks that all members warn if the owner's route has the last rank.
fn check_ranks(scene: &Scene, owner: usize) -> Result<Ranks> {
    let lab = &scene.lab;
    // The spare machine has no vote, so it does not follow the cluster state.
    let members: Vec<_> = lab.nodes.iter().chain(&lab.arbiter).cloned().collect();
    let is_exhausted = lab.fabric.is_some() && ranks::check_warning(lab, &lab.nodes[owner], &members)?;
    Ok(if is_exhausted { Ranks::Exhausted } else { Ranks::Spare })
}

/// Waits until the expected node serves, although the routers may send some flows to the other one.
/// Only the routing is excused: the cluster itself must still fail over in time.
fn await_effect_without_rank(scene: &Scene, expected: Expected, before: usize) -> Result<Ranks> {
    let candidates = match expected {
        Expected::Moves => vec![1 - before],
        Expected::Stays => vec![before],
        Expected::Serves | Expected::Stops => vec![before, 1 - before],
    };
    let mut serving_since = None;
    wait::until_some(FAILOVER_TIMEOUT, "the expected node to serve", || {
        if serving(scene).is_some_and(|node| candidates.contains(&node)) {
            return Ok(Some(Ranks::Exhausted));
        }
        for node in &candidates {
            let status = Baton::status(&scene.lab, &scene.lab.nodes[*node])?.unwrap_or_default();
            if status["groups"][0]["serving_here"] == true {
                let since = serving_since.get_or_insert_with(Instant::now);
                return Ok((since.elapsed() >= PROPAGATION_TIME).then_some(Ranks::Misrouted));
            }
        }
        Ok(None)
    })
}

/// The owner's gate counters and its number of expired leases at the start of a fault.
struct GateSnapshot {
    counters: Option<GateCounters>,
    lapses: Option<u64>,
}

impl GateSnapshot {
    fn capture(scene: &Scene, node: usize) -> Self {
        let status = Baton::status(&scene.lab, &scene.lab.nodes[node]).ok().flatten();
        Self {
            counters: gates::counters(&scene.lab, node).ok(),
            lapses: status.and_then(|status| status["lease"]["lapsed"].as_u64()),
        }
    }

    /// Returns diagnostics for a gap that the fault does not explain.
    fn describe_gap(&self, scene: &Scene, node: usize, from: Nanos, to: Nanos) -> String {
        let now = Self::capture(scene, node);
        let probes = [Some(&scene.probe), scene.probe6.as_ref()].into_iter().flatten();
        let seen: Vec<String> = probes
            .map(|probe| probe.report(from, to))
            .map(|seen| format!("{:.1} ms, {} of {} lost", seen.gap_ns as f64 / 1e6, seen.lost, seen.sent))
            .collect();
        format!(
            "IPv4 and IPv6 {seen:?}; expired leases: {:?} before, {:?} now; gate counters: {:?} before, {:?} now",
            self.lapses, now.lapses, self.counters, now.counters
        )
    }
}

/// Waits until the fault has taken effect. If the service is expected to stop, returns the time
/// since which no node has served.
fn await_effect(scene: &Scene, expected: Expected, before: usize) -> Result<Option<Nanos>> {
    let served = |what, accept: &dyn Fn(usize) -> bool| {
        wait::until_some(FAILOVER_TIMEOUT, what, || Ok(serving(scene).filter(|owner| accept(*owner)))).map(|_| None)
    };
    match expected {
        Expected::Moves => served("another node to serve", &|owner| owner != before),
        Expected::Stays | Expected::Serves => served("a node to serve", &|_| true),
        Expected::Stops => wait::until_some(FAILOVER_TIMEOUT, "the service to stop", || {
            let now = clock::now() - IN_FLIGHT_NS;
            let seen = longest_gap(scene, now - OUTAGE_NS, now);
            Ok((seen.probed && !seen.answered).then_some(Some(now)))
        }),
    }
}

/// Returns the node that serves the client over both IPv4 and IPv6.
fn serving(scene: &Scene) -> Option<usize> {
    let owner = scene.probe.steady_owner(SERVED_NS)?;
    let ipv6_agrees = scene.probe6.as_ref().is_none_or(|probe| probe.steady_owner(SERVED_NS) == Some(owner));
    ipv6_agrees.then_some(usize::from(owner))
}

struct ProbeSummary {
    gap_ns: Nanos,
    answered: bool,
    /// Whether both probes sent anything. Their threads may have stalled.
    probed: bool,
}

/// Returns the client's longest time without a response. If no probe was lost, a gap means that the
/// client itself stalled, so the slowest response counts instead.
fn interruption(report: &Report) -> Nanos {
    if report.lost == 0 && report.sent > 0 { report.late_ns } else { report.gap_ns }
}

/// Combines the IPv4 and IPv6 reports for a window, taking the longer gap.
fn longest_gap(scene: &Scene, from: Nanos, to: Nanos) -> ProbeSummary {
    let probes = [Some(&scene.probe), scene.probe6.as_ref()].into_iter().flatten();
    let reports: Vec<_> = probes.map(|probe| probe.report(from, to)).collect();
    ProbeSummary {
        gap_ns: reports.iter().map(interruption).max().unwrap_or(0),
        answered: reports.iter().any(|report| !report.owners.is_empty()),
        probed: reports.iter().all(|report| report.sent > 0),
    }
}
