//! Derives the core's settings from the configuration.

use std::collections::BTreeMap;

use baton_cluster::{
    command::GateRole,
    core::{GroupSettings, Mutations, Settings},
    ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, Role, VoterId},
    pair::PairSettings,
};
use baton_config::{Config, Fence, Group};
use baton_node::RELEASE_TIMEOUT;

/// A stop that times out kills its processes. This is the time allowed for that before the node is
/// fenced.
const STOP_GRACE: Nanos = 5_000 * MILLISECOND;
/// What is added to the time in which a check notices that its node is no longer the primary.
const CLAIM_MARGIN: Nanos = 2_000 * MILLISECOND;

/// The core's settings. `adopted` is the current state of the gates, `pair` the other node of a
/// two-node cluster, and `has_gate` whether the kernel enforces the lease on this node.
pub(super) fn of(
    config: &Config,
    incarnation: Incarnation,
    adopted: BTreeMap<GroupId, (Epoch, GateRole)>,
    pair: Option<PairSettings>,
    has_gate: bool,
) -> Settings {
    let capacities = config.shared.voters.values().filter_map(|v| Some((v.id, v.capacity?.allocatable())));
    Settings {
        me: config.this.id,
        role: config.me().map_or(Role::Arbiter, |me| me.role),
        voters: config.shared.roles(),
        groups: groups(config, has_gate),
        capacities: capacities.collect(),
        timing: config.shared.timing,
        incarnation,
        adopted,
        pair,
        pairs_with: pairs_with(config),
        keys: config.key.fingerprints(&config.shared.name),
        mutations: Mutations::default(),
    }
}

/// Returns the core's settings for each group.
pub fn groups(config: &Config, has_gate: bool) -> Vec<GroupSettings> {
    let groups = config.shared.groups.values().map(|g| GroupSettings {
        id: g.id.clone(),
        nodes: g.nodes.clone(),
        prefers: g.prefer.iter().map(|(v, score)| (*v, *score)).collect(),
        stickiness: g.stickiness,
        failback: g.failback,
        failback_after: g.failback_delay_ns,
        exclusive_stop_timeout: exclusive_stop_timeout(g, has_gate),
        migrates_live: g.resources.iter().any(|r| r.kind.properties().migrates),
        storage: g.fence.iter().any(|fence| fence.is_awaited()),
        disown_after: disown_after(g),
        replicated: g.resources.iter().filter(|r| r.kind.properties().replicates).map(|r| r.name.clone()).collect(),
        claim_overlap: g
            .resources
            .iter()
            .filter(|r| r.follows_primary())
            .filter_map(|r| {
                let check = r.kind.properties().check.as_ref()?;
                let interval =
                    check.interval_ns.max(if check.has_monitor_interval { r.monitor_interval_ns } else { 0 });
                Some((interval + check.timeout_ns) * u64::from(check.fall) + CLAIM_MARGIN)
            })
            .max(),
        constraints: g.constraints.clone(),
        assignment_timeout: g.providers.iter().map(|provider| provider.timeout_ns).max().unwrap_or(0),
        connection_grace: g.connection_grace(&config.shared.timing),
        is_grace_explicit: g.connection_grace_ns.is_some(),
        failover_delay: g.failover_delay_ns.unwrap_or(0),
        refused_for: g.failure_penalty_ns(),
        reload_timeout: baton_cluster::time::nanos(g.reload_timeout()),
    });
    groups.collect()
}

/// Returns the time for the stop, if the group must stop before it is released.
fn exclusive_stop_timeout(group: &Group, has_gate: bool) -> Option<Nanos> {
    match group.stop_limit() {
        Some(limit) => Some(limit),
        None if has_gate => None,
        // Without a gate, a node serves its VIPs until they are removed.
        None => Some(0),
    }
}

/// Returns after how long a stop that hangs is left to a fence, if one works without an operator.
fn disown_after(group: &Group) -> Option<Nanos> {
    if !group.fence.iter().any(|fence| fence.is_automatic()) {
        return None;
    }
    Some(group.stop_limit()?.saturating_add(STOP_GRACE))
}

/// How long the agent may take to stop its groups, which stop concurrently. An agent that exits
/// earlier would leave resources running that the next owner starts again.
pub fn stop_timeout(config: &Config) -> Nanos {
    let local = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    local.filter_map(Group::stop_limit).max().unwrap_or(0).saturating_add(RELEASE_TIMEOUT)
}

/// Returns the nodes with which `baton check` would allow this node to form a pair, as
/// [`VoterId::bit`]s.
fn pairs_with(config: &Config) -> u16 {
    let shared = &config.shared;
    if shared.groups.values().any(|group| group.fence.contains(&Fence::Watchdog)) {
        return 0;
    }
    let has_fence_device = |node: &VoterId| shared.fence_devices.iter().any(|device| device.nodes.contains_key(node));
    shared
        .voters
        .keys()
        .copied()
        .filter(|node| *node != config.this.id && (shared.pair_fencing.uses_network || has_fence_device(node)))
        .fold(0, |mask, node| mask | node.bit())
}
