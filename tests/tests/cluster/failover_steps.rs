//! Kills the agent of the next owner, or of the arbiter, at each step of a failover.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_kernel::inspect::Inspector;
use baton_lab::{
    baton::{Baton, CLUSTER},
    gates,
    lock::Exclusive,
    scene::Scene,
    topology::{Machine, VIP4},
};
use baton_types::ids::{Index, Nanos, VoterId};

use super::{MILLISECOND, TIMEOUT, scene, short_lease_agents};

/// A node whose agent was killed serves until its lease expires. A node that serves for this long
/// has a running agent.
const OUTLASTS_LEASE: Nanos = 500 * MILLISECOND;

/// A step of a failover that can be observed from outside as soon as it happens.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The next owner has stopped acknowledging the dead node and is about to promise.
    StoppedAcknowledging,
    /// The Raft log names the new owner, and its gate is open.
    GateOpened,
    /// The new owner has added the VIP.
    VipAdded,
    /// The new owner has sent a gratuitous ARP.
    Announced,
    /// The new owner has responded to a client.
    ClientServed,
}

const STEPS: [Step; 5] =
    [Step::StoppedAcknowledging, Step::GateOpened, Step::VipAdded, Step::Announced, Step::ClientServed];

impl Step {
    /// Returns whether the failover from `dead` has reached this step. `floor` is the other node's
    /// floor for `dead` at the time `since`.
    fn is_reached(self, scene: &Scene, dead: usize, maps: &Inspector, since: Nanos, floor: Index) -> bool {
        let next = 1 - dead;
        match self {
            // The floor is infinite for less than a millisecond, and then becomes the conclusion's
            // index.
            Self::StoppedAcknowledging => maps.peer(VoterId(scene.lab.nodes[dead].id)).floor != floor,
            Self::GateOpened => maps.gate(gates::SLOT).is_some_and(|gate| gate.is_owner()),
            Self::VipAdded => scene.addresses.events().iter().any(|e| e.at >= since && e.node == next && e.added),
            Self::Announced => {
                let mac = scene.lab.nodes[next].client_mac;
                let claims = scene.wire.claims(since, Nanos::MAX);
                claims.iter().any(|(_, claim)| claim.mac == mac && claim.address == VIP4 && !claim.solicited)
            }
            Self::ClientServed => scene.probe.first_response_from_other(since, dead).is_some(),
        }
    }
}

/// Cuts off the owner, kills an agent when the failover reaches `step`, and restarts it as a
/// supervisor would.
fn kill_at_step(scene: &mut Scene, step: Step, victim: usize) -> Result<()> {
    let dead = scene.wait_until_steady(TIMEOUT)?;
    let next: Machine = scene.lab.nodes[1 - dead].clone();
    let maps = Inspector::for_node(&Baton::bpffs(&scene.lab, &next), CLUSTER, &next.name)?;
    let (since, floor) = (clock::now(), maps.peer(VoterId(scene.lab.nodes[dead].id)).floor);
    scene.lab.network_faults().cut_off(&scene.lab.nodes[dead].name, &scene.lab.networks())?;
    // Poll without sleeping, because the steps are less than a millisecond apart.
    let began = Instant::now();
    while !step.is_reached(scene, dead, &maps, since, floor) {
        ensure!(began.elapsed() < TIMEOUT, "the failover did not reach this step");
    }
    scene.system.kill(if victim == 0 { 1 - dead } else { 2 })?;
    scene.system.start(&scene.lab)?;
    scene.wait_for_other_owner(dead, OUTLASTS_LEASE, TIMEOUT)?;
    scene.lab.network_faults().heal()?;
    ensure!(scene.wait_until_steady(TIMEOUT)? != dead, "the group went back");
    Ok(())
}

#[test]
fn failover_completes_if_an_agent_is_killed_at_any_step() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut scene = scene("steps", short_lease_agents())?;
    for (victim, who) in ["the next owner", "the arbiter"].into_iter().enumerate() {
        for step in STEPS {
            let done = kill_at_step(&mut scene, step, victim);
            done.with_context(|| format!("{who} was killed at `{step:?}`\n{}", scene.system.logs()))?;
        }
    }
    Ok(())
}
