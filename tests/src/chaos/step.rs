//! One step: a whole cluster, a fault, what the client and the wire saw, the repair, and a whole cluster again.

use std::{thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_kernel::GateCounters;

use super::{cases::Expected, harm::Wounds, schedule::Step};
use crate::{baton::Baton, gates, probe::Report, scene::Scene, system, wait};

/// A group must be served again so soon after a fault that leaves a majority and a place for it.
pub const AFTER_FAULT: Duration = Duration::from_secs(10);
/// And so soon after the repair of any other.
pub const AFTER_REPAIR: Duration = Duration::from_secs(30);
/// All agents must agree again, with a standby that is ready, so soon after any repair.
pub const WHOLE: Duration = Duration::from_secs(60);
/// A node must have served alone for so long to count as serving.
pub const SERVED_NS: Nanos = 20_000_000;
/// Nobody must have answered for so long to count as nobody serving.
const SILENT_NS: Nanos = 100_000_000;
/// The youngest answers may be on their way.
const YOUNG_NS: Nanos = 30_000_000;
/// Only a stall of the machine that ended so shortly before another node served may be what moved the group.
const BLAMED_NS: Nanos = 1_000_000_000;
/// An owner that stays is interrupted for so long only if its lease has lapsed, or a packet was lost that should not be.
const LONG_NS: Nanos = 50_000_000;
/// The window of a report begins so long before its reason.
const LEAD_NS: Nanos = 10_000_000;

/// What a step gave.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The step.
    pub step: Step,
    /// The node that served before it, and the one that serves after the repair.
    pub owners: (usize, usize),
    /// The client's longest time without an answer until the repair; `None` where nobody was to serve.
    pub fault_ns: Option<Nanos>,
    /// The client's longest time without an answer from the repair on.
    pub repair_ns: Nanos,
    /// Two owners at once, since the step before.
    pub overlap_ns: Nanos,
    /// The machine's own longest stall.
    pub stall_ns: Nanos,
    /// Another node was named without need, while the whole machine stood still for long beside the lease.
    pub excused: bool,
}

/// Runs a step. `checked` is until when the owners have been looked at.
pub fn run(scene: &mut Scene, oracles: &crate::oracle::Oracles, step: &Step, checked: &mut Nanos) -> Result<Outcome> {
    let expected = step.case.expected;
    let calm = clock::now();
    thread::sleep(step.calm);
    // The group may have moved meanwhile, if the machine stood still for longer than the lease.
    let before = scene.one_serves(WHOLE).context("the cluster was not whole before the fault")?;
    let takeovers = scene.system.takeovers(&scene.lab)?;

    let gate = Gate::look(scene, before);
    let start = clock::now();
    let mut wounds = Wounds::default();
    for (n, (harm, victim)) in step.case.harms.iter().enumerate() {
        thread::sleep(if n == 0 { Duration::ZERO } else { step.apart });
        wounds.add(scene, *harm, *victim, before)?;
    }
    let silent_from = await_effect(scene, expected, before)?;
    thread::sleep(step.hold);
    let fault_ns = match silent_from {
        Some(from) => {
            let seen = longest_gap(scene, from, clock::now());
            ensure!(!seen.answered, "somebody served again before the repair");
            None
        }
        None => {
            let now = clock::now();
            let gap_ns = longest_gap(scene, start - LEAD_NS, now).gap_ns;
            if expected == Expected::Stays && gap_ns > LONG_NS && scene.stall.worst(start, now) < gap_ns / 2 {
                eprintln!("      {}", gate.since(scene, before, start - LEAD_NS, now));
            }
            Some(gap_ns)
        }
    };

    let repair = clock::now();
    wounds.heal(scene).context("the repair failed")?;
    let served = wait::until_some(AFTER_REPAIR, "a node to serve after the repair", || Ok(serving(scene)));
    served.context("the group is not served again")?;
    let after = scene.one_serves(WHOLE).context("the cluster did not become whole again")?;
    let now = clock::now();
    let repair_ns = longest_gap(scene, repair, now).gap_ns;
    let stall_ns = scene.stall.worst(calm, now);

    let overlap = scene.overlap(*checked, now)?;
    scene.check_safety()?;
    oracles.check_honesty(calm)?;
    // Without a majority the client has to wait for the repair.
    let (served_from, bound) = if expected == Expected::Stops { (repair, AFTER_REPAIR) } else { (start, AFTER_FAULT) };
    oracles.check_liveness(served_from, bound)?;
    oracles.forget(start);
    // What was seen before the fault is of no more use, and a long run would fill the memory with it.
    scene.wire.forget(start);
    scene.stall.forget(calm - BLAMED_NS);
    *checked = start;

    let excused = expected == Expected::Stays && scene.system.takeovers(&scene.lab)? != takeovers;
    if excused {
        let at = scene.probe.first_answer_by_another(start, before).unwrap_or(now);
        let stall_ns = scene.stall.worst(at - BLAMED_NS, at);
        ensure!(
            stall_ns > system::stall_limit_ns(scene.system.as_ref()),
            "the group moved without need; the machine's longest stall in the second before was {:.1} ms",
            stall_ns as f64 / 1e6
        );
    }
    Ok(Outcome {
        step: step.clone(),
        owners: (before, after),
        fault_ns,
        repair_ns,
        overlap_ns: overlap.ns(),
        stall_ns,
        excused,
    })
}

/// What the gate of the owner had dropped, and how often its lease had lapsed, when a fault began.
struct Gate {
    counters: Option<GateCounters>,
    lapses: Option<u64>,
}

impl Gate {
    fn look(scene: &Scene, node: usize) -> Self {
        let status = Baton::status(&scene.lab, &scene.lab.nodes[node]).ok().flatten();
        Self {
            counters: gates::counters(&scene.lab, node).ok(),
            lapses: status.and_then(|status| status["lease"]["lapsed"].as_u64()),
        }
    }

    /// Where to look for the cause of an interruption that the fault does not explain.
    fn since(&self, scene: &Scene, node: usize, from: Nanos, to: Nanos) -> String {
        let now = Self::look(scene, node);
        let probes = [Some(&scene.probe), scene.probe6.as_ref()].into_iter().flatten();
        let seen: Vec<String> = probes
            .map(|probe| probe.report(from, to))
            .map(|seen| format!("{:.1} ms, {} of {} lost", seen.gap_ns as f64 / 1e6, seen.lost, seen.sent))
            .collect();
        format!(
            "no need for that gap: IPv4 and IPv6 {seen:?}; the lease lapsed {:?} times before and {:?} now; the gate before {:?} and now {:?}",
            self.lapses, now.lapses, self.counters, now.counters
        )
    }
}

/// Waits until the fault has had its effect. Returns since when nobody has served, if nobody is to.
fn await_effect(scene: &Scene, expected: Expected, before: usize) -> Result<Option<Nanos>> {
    let served = |what, right: &dyn Fn(usize) -> bool| {
        wait::until_some(AFTER_FAULT, what, || Ok(serving(scene).filter(|owner| right(*owner)))).map(|_| None)
    };
    match expected {
        Expected::Moves => served("another node to serve", &|owner| owner != before),
        Expected::Stays | Expected::Serves => served("a node to serve", &|_| true),
        Expected::Stops => wait::until_some(AFTER_FAULT, "the service to stop", || {
            let now = clock::now() - YOUNG_NS;
            let seen = longest_gap(scene, now - SILENT_NS, now);
            Ok((seen.asked && !seen.answered).then_some(Some(now)))
        }),
    }
}

/// The node that serves the client over both families.
fn serving(scene: &Scene) -> Option<usize> {
    let owner = scene.probe.steady_owner(SERVED_NS)?;
    let six = scene.probe6.as_ref().is_none_or(|probe| probe.steady_owner(SERVED_NS) == Some(owner));
    six.then_some(usize::from(owner))
}

struct Seen {
    gap_ns: Nanos,
    answered: bool,
    /// Whether the clients of all families asked something: their own threads may have stood still.
    asked: bool,
}

/// The longest time that a client had no answer. A client that has lost no question, and had no answer for a while, asked nothing: its own
/// threads stood still.
fn interruption(report: &Report) -> Nanos {
    if report.lost == 0 && report.sent > 0 { report.late_ns } else { report.gap_ns }
}

/// What the worse off of the two families saw in a window.
fn longest_gap(scene: &Scene, from: Nanos, to: Nanos) -> Seen {
    let probes = [Some(&scene.probe), scene.probe6.as_ref()].into_iter().flatten();
    let reports: Vec<_> = probes.map(|probe| probe.report(from, to)).collect();
    Seen {
        gap_ns: reports.iter().map(interruption).max().unwrap_or(0),
        answered: reports.iter().any(|report| !report.owners.is_empty()),
        asked: reports.iter().all(|report| report.sent > 0),
    }
}
