//! `baton` is killed at each step of a failover in turn: on the node that takes over, and on the arbiter.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use baton_cluster::ids::{Index, Nanos, VoterId};
use baton_host::clock;
use baton_kernel::inspect::Inspector;
use baton_lab::{
    baton::{Baton, CLUSTER},
    gates,
    lock::Exclusive,
    scene::Scene,
    topology::{Machine, VIP4},
};

use super::{LIMIT, MILLISECOND, hasty, scene};

/// A killed agent's node serves on until its lease ends; whoever serves for so long has one that runs.
const OUTLASTS_LEASE: Nanos = 500 * MILLISECOND;

/// Something that a failover comes to, and that can be seen from outside at the instant at which it does.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The next owner acknowledges the dead one no more: it is about to promise.
    Promises,
    /// The log has named it, and its gate is open.
    Owns,
    /// It has the VIP.
    Addressed,
    /// It has told the front.
    Announced,
    /// It has answered a client.
    Answers,
}

const STEPS: [Step; 5] = [Step::Promises, Step::Owns, Step::Addressed, Step::Announced, Step::Answers];

impl Step {
    /// Whether the failover from `dead` to the other node has come so far, since an instant at which the other's floor for it was `floor`.
    fn is_reached(self, scene: &Scene, dead: usize, maps: &Inspector, since: Nanos, floor: Index) -> bool {
        let next = 1 - dead;
        match self {
            // Infinite for less than a millisecond, then the conclusion's index.
            Self::Promises => maps.peer(VoterId(scene.lab.nodes[dead].id)).floor != floor,
            Self::Owns => maps.gate(gates::SLOT).is_some_and(|gate| gate.open()),
            Self::Addressed => scene.addresses.events().iter().any(|e| e.at >= since && e.node == next && e.added),
            Self::Announced => {
                let mac = scene.lab.nodes[next].front_mac;
                let claims = scene.wire.claims(since, Nanos::MAX);
                claims.iter().any(|(_, claim)| claim.mac == mac && claim.address == VIP4 && !claim.answer)
            }
            Self::Answers => scene.probe.first_answer_by_another(since, dead).is_some(),
        }
    }
}

/// The owner is cut off; at that step of the failover a voter's agent is killed, and started again as its supervisor would.
fn killed_at(scene: &mut Scene, step: Step, victim: usize) -> Result<()> {
    let dead = scene.steady(LIMIT)?;
    let next: Machine = scene.lab.nodes[1 - dead].clone();
    let maps = Inspector::of_node(&Baton::bpffs(&scene.lab, &next), CLUSTER, &next.name)?;
    let (since, floor) = (clock::now(), maps.peer(VoterId(scene.lab.nodes[dead].id)).floor);
    scene.lab.wires().cut_off(&scene.lab.nodes[dead].name, &scene.lab.networks())?;
    // No pause between two looks: the steps are less than a millisecond apart.
    let began = Instant::now();
    while !step.is_reached(scene, dead, &maps, since, floor) {
        ensure!(began.elapsed() < LIMIT, "the failover did not come so far");
    }
    scene.system.kill(if victim == 0 { 1 - dead } else { 2 })?;
    scene.system.start(&scene.lab)?;
    scene.served_by_another(dead, OUTLASTS_LEASE, LIMIT)?;
    scene.lab.wires().heal()?;
    ensure!(scene.steady(LIMIT)? != dead, "the group went back");
    Ok(())
}

#[test]
fn an_agent_that_is_killed_at_any_step_of_a_failover_holds_nothing_up() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut scene = scene("steps", hasty())?;
    for (victim, who) in ["the next owner", "the arbiter"].into_iter().enumerate() {
        for step in STEPS {
            let done = killed_at(&mut scene, step, victim);
            done.with_context(|| format!("{who} was killed at `{step:?}`\n{}", scene.system.logs()))?;
        }
    }
    Ok(())
}
