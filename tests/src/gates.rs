//! Reads the records of the nodes' gates from their pinned maps, which outlive the agents.

use std::{collections::BTreeMap, fmt::Write as _, fs};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_kernel::{GateCounters, inspect::Inspector};
use baton_types::{gate::GateRole, ids::VoterId};

use crate::{
    baton::{Baton, CLUSTER, configuration_file},
    overlap::Tenure,
    topology::{Lab, Machine, VIP4},
};

/// The slot of the lab's main group in the gate map.
pub const SLOT: u32 = 0;

/// Returns a node's gate counters for the lab's group.
pub fn counters(lab: &Lab, node: usize) -> Result<GateCounters> {
    let inspector = inspector(lab, node)?;
    Ok(inspector.gate(SLOT).context("the gate has no row for the group")?.counters)
}

fn inspector(lab: &Lab, node: usize) -> Result<Inspector> {
    open(lab, &lab.nodes[node])
}

fn open(lab: &Lab, machine: &Machine) -> Result<Inspector> {
    Inspector::for_node(&Baton::bpffs(lab, machine), CLUSTER, &machine.name)
        .with_context(|| format!("the gate of {} cannot be read", machine.name))
}

/// Returns whether a node's gate must block [`VIP4`] at this moment. A gate ignores an address that
/// the test has removed from the configuration.
pub(crate) fn must_block(lab: &Lab, node: usize) -> bool {
    let configuration = fs::read_to_string(configuration_file(lab, &lab.nodes[node])).unwrap_or_default();
    if !configuration.contains(&format!("{VIP4}/")) {
        return false;
    }
    let Ok(inspector) = inspector(lab, node) else { return false };
    inspector.lease_end() < clock::now() || inspector.gates().iter().all(|(_, gate)| gate.role == GateRole::Closed)
}

/// Reads the tenures of the lab's group from all nodes.
pub(crate) fn tenures(lab: &Lab) -> Result<Vec<Tenure>> {
    Ok(by_slot(lab)?.remove(&SLOT).unwrap_or_default())
}

/// Returns one tenure per node and epoch, keyed by the group's slot, which is the same on all
/// nodes. A tenure runs from the first to the last ARP or NDP reply or new flow that the gate
/// passed.
pub fn by_slot(lab: &Lab) -> Result<BTreeMap<u32, Vec<Tenure>>> {
    let mut found: BTreeMap<u32, Vec<Tenure>> = BTreeMap::new();
    for (holder, machine) in lab.nodes.iter().enumerate() {
        // A node whose agent has never started has no maps.
        if !Baton::bpffs(lab, machine).join("baton").exists() {
            continue;
        }
        for (slot, _, t) in inspector(lab, holder)?.tenures() {
            let firsts = [t.first_answer, t.first_flow];
            let Some(first) = firsts.into_iter().filter(|instant| *instant != 0).min() else { continue };
            // The gate may have stored the first time and not yet the last.
            let last = first.max(t.last_answer).max(t.last_flow);
            found.entry(slot).or_default().push(Tenure { holder, first, last });
        }
    }
    Ok(found)
}

/// Lists a member's lease, gates and tenures, one per line.
pub(crate) fn describe(lab: &Lab, machine: &Machine) -> Result<String> {
    let inspector = open(lab, machine)?;
    let mut text = format!("read at {}, lease ends at {}\n", clock::now(), inspector.lease_end());
    writeln!(text, "incarnation {}, gate index {}", inspector.incarnation(), inspector.gate_index())?;
    for peer in lab.voters().filter(|peer| peer.id != machine.id) {
        writeln!(text, "peer {}: {:?}", peer.name, inspector.peer(VoterId(peer.id)))?;
    }
    for (slot, gate) in inspector.gates() {
        writeln!(text, "slot {slot}: {gate:?}")?;
    }
    let mut tenures = inspector.tenures();
    tenures.sort_unstable_by_key(|(slot, epoch, _)| (*slot, *epoch));
    for (slot, epoch, tenure) in tenures {
        writeln!(text, "slot {slot}, epoch {epoch}: {tenure:?}")?;
    }
    Ok(text)
}
