//! What a scenario can observe about a member.

use baton_cluster::{
    command::GateRole,
    ids::{Index, MILLISECOND, VoterId},
    pair::ThirdVote,
};

use super::Script;
use crate::{machine::Running, world::World};

/// The state of a machine at one instant. Without an agent, the agent's fields have their defaults.
#[derive(Clone, Copy, Debug, Default)]
pub struct Member {
    pub is_powered: bool,
    /// Whether its gate is open under a valid lease, and its resources have started.
    pub serves: bool,
    /// Whether it writes to the group's storage.
    pub writes: bool,
    /// Whether the agent has applied its own barrier.
    pub has_started: bool,
    /// Whether the agent's configuration lists every machine.
    pub knows_all_machines: bool,
    /// Whether it is the Raft leader and has not stepped aside.
    pub leads: bool,
    pub term: u64,
    /// The last entry in its log, which may not be on its disk yet.
    pub log_index: Index,
    /// The last entry on its disk.
    pub durable_index: Index,
    pub applied_index: Index,
    /// The lease duration, according to the applied entries.
    pub lease_ms: u64,
    /// The owner of the group, according to the applied entries.
    pub owner: Option<VoterId>,
    /// The node that is alone, according to the applied entries.
    pub alone: Option<VoterId>,
    /// The node that is alone, according to the whole log.
    pub alone_in_log: Option<VoterId>,
    /// Who holds a pair's third vote, according to the whole log.
    pub third_vote: ThirdVote,
    pub has_tie_breaker: bool,
    /// Whether its lease needs a majority of the members, according to the applied entries.
    pub needs_majority: bool,
}

impl Script {
    /// Returns the current state of a member.
    pub fn member(&self, id: VoterId) -> Member {
        let (world, position) = (&self.world, World::position(id));
        let machine = &world.machines[position];
        let without_agent = Member {
            is_powered: machine.powered,
            writes: world.storage.as_ref().is_some_and(|storage| storage.writes(position)),
            durable_index: machine.disk.durable.log.last().0,
            ..Member::default()
        };
        let Some(agent) = &machine.agent else { return without_agent };
        let (core, raft) = (agent.node.core(), &agent.process.raft);
        let state = core.state();
        let is_open = matches!(machine.role(0, world.now), GateRole::Owner { .. });
        Member {
            serves: is_open && matches!(world.running(position, 0), Some(Running::Started(_))),
            has_started: state.incarnation(id) == Some(core.settings().incarnation),
            knows_all_machines: core.settings().voters.len() == world.machines.len(),
            leads: raft.leading() == Some(false),
            term: raft.status().1,
            log_index: raft.status().2,
            applied_index: state.applied,
            lease_ms: state.lease_ns / MILLISECOND,
            owner: state.groups.values().next().and_then(|group| group.owner),
            alone: state.alone.map(|alone| alone.node),
            alone_in_log: raft.record().and_then(|record| record.alone()),
            third_vote: raft.third(),
            needs_majority: !state.keeps_own_lease(),
            has_tie_breaker: raft.has_tie_breaker(),
            ..without_agent
        }
    }
}
