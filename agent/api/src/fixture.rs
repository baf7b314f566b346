//! Test fixtures: the configuration and status of a healthy cluster with two nodes and an arbiter.

use std::collections::BTreeMap;

use super::status::*;
use baton_config::{ClusterConfig, Group, OnConflict, Voter};
use baton_placement::Constraints;
use baton_telemetry::run::{GroupRun, ResourceState, RunState};
use baton_types::{
    ids::{GroupId, Role, VoterId},
    placement::FAILBACK_AFTER,
    timing::Timing,
};

/// Returns a group that may run on both nodes.
pub fn group(name: &str) -> Group {
    Group {
        notifies: Vec::new(),
        id: GroupId::new(name),
        nodes: vec![VoterId(1), VoterId(2)],
        prefer: BTreeMap::new(),
        stickiness: 100,
        failback: false,
        failback_delay_ns: FAILBACK_AFTER,
        tracks: Vec::new(),
        vips: Vec::new(),
        routes: Vec::new(),
        rules: Vec::new(),
        drain_timeout_ns: 1,
        reset_connections: true,
        connection_grace_ns: None,
        failover_delay_ns: None,
        announce_interval_ns: 0,
        announce: baton_config::Announce::default(),
        providers: Vec::new(),
        haproxies: Vec::new(),
        fence: Vec::new(),
        resources: Vec::new(),
        migration_threshold: 3,
        failure_timeout_ns: 1,
        on_conflict: OnConflict::default(),
        virtual_mac: None,
        required_interfaces: baton_config::RequiredInterfaces::All,
        constraints: Constraints::default(),
    }
}

/// Returns a configuration with these groups.
pub fn cluster_config(groups: Vec<Group>) -> ClusterConfig {
    let voters = [(1, Role::Node), (2, Role::Node), (3, Role::Arbiter)].map(|(id, role)| {
        let (id, name) = (VoterId(id), format!("v{id}").into());
        (id, Voter { id, name, role, links: Vec::new(), interfaces: Vec::new(), probe_interface: None, capacity: None })
    });
    ClusterConfig {
        migrate_from: None,
        alerts: Vec::new(),
        admin_key_file: None,
        accepted_risks: Default::default(),
        two_nodes: false,
        pair_fencing: Default::default(),
        fence_devices: Vec::new(),
        name: "lb".into(),
        timing: Timing::DEFAULT,
        port: 7420,
        voters: voters.into(),
        groups: groups.into_iter().map(|g| (g.id.clone(), g)).collect(),
    }
}

/// Returns the resources of a group on a node, each given by its name, kind and state.
pub fn node_run(node: &str, resources: &[(&str, &str, RunState)]) -> NodeRun {
    let resource = |(name, kind, state): &(&str, &str, RunState)| ResourceState {
        name: (*name).to_owned(),
        kind: (*kind).to_owned(),
        reported_class: None,
        holds: None,
        state: *state,
        optional: false,
        since: 0,
        failures: 0,
        last_error: (*state == RunState::Failed).then(|| "exit code 7".to_owned()),
    };
    let resources = resources.iter().map(resource).collect();
    NodeRun { node: node.to_owned(), run: GroupRun { announcement: None, epoch: None, blocked: None, resources } }
}

/// Returns a healthy member.
pub fn voter(id: u8, role: Role) -> VoterStatus {
    VoterStatus {
        cannot_reach: Vec::new(),
        cannot_fence: Vec::new(),
        kept_off: false,
        keys: Vec::new(),
        id: VoterId(id),
        name: format!("v{id}"),
        role,
        me: id == 1,
        votes: true,
        liveness: Liveness::Alive,
        stopped: false,
        last_seen_ns: Some(1_000_000),
        incarnation: 1,
        holds_lease: Some(role == Role::Node),
        standby: false,
        maintenance: false,
        same_configuration: Some(true),
        differs_in: Vec::new(),
        interfaces_up: Some(true),
        disk_hangs: false,
        reloading: false,
        installing: false,
        suspected: false,
        connect_error: None,
        forwarding: None,
        links: ["eth1", "eth2"]
            .map(|device| LinkStatus { up: true, device: device.into(), ..LinkStatus::default() })
            .to_vec(),
    }
}

/// Returns the status of a healthy cluster, as `v1` sees it.
pub fn healthy() -> StatusReport {
    StatusReport {
        migration: None,
        cluster: "lb".into(),
        node: "v1".into(),
        id: VoterId(1),
        role: Role::Node,
        version: "0.2.0".into(),
        commit: "1a2b3c4d5e".into(),
        incarnation: 1,
        uptime_ns: 0,
        interval_ns: 10_000_000,
        lease_ns: 50_000_000,
        quorum: true,
        leader: Some("v2".into()),
        term: 1,
        applied: 1,
        gate_index: 1,
        lease: LeaseStatus {
            failover: None,
            held: true,
            remaining_ns: 1,
            enforced: true,
            gate: None,
            lapsed: 0,
            disturbed: 0,
            false_alarms: Vec::new(),
        },
        voters: vec![voter(1, Role::Node), voter(2, Role::Node), voter(3, Role::Arbiter)],
        changing: false,
        groups: vec![GroupStatus {
            state: None,
            since_ns: None,
            fence: None,
            outdated: Vec::new(),
            replicated: Vec::new(),
            name: "web".into(),
            owner: Some("v1".into()),
            epoch: 1,
            cause: None,
            reason: baton_protocol::entry::MoveReason::Unspecified,
            moving_to: None,
            draining_on: None,
            last_move: None,
            serving_here: true,
            why: "no node is eligible".into(),
            stopped: false,
            maintenance: false,
            bans: BTreeMap::new(),
            returns_to: None,
            fails_back_to: None,
            unmanaged: Vec::new(),
            runs: Vec::new(),
            check_weights: BTreeMap::new(),
            node_checks: Vec::new(),
            weighted_checks: Vec::new(),
            checks: Vec::new(),
            failing_checks: Default::default(),
            flapping: BTreeMap::new(),
            probe: None,
            spare_ranks: None,
            reachability: Default::default(),
            vips: vec![VipStatus {
                address: "192.0.2.10/24".into(),
                device: "eth0".into(),
                present: true,
                claimed_by: None,
                waits_for: None,
            }],
            needs_force: Vec::new(),
            candidates: vec!["v2".into()],
            obstacles: BTreeMap::new(),
            unready: BTreeMap::new(),
        }],
        maintenance: false,
        stopped: false,
        refused: BTreeMap::new(),
        interfaces: vec![InterfaceStatus { device: "eth0".into(), up: true, gate: "tcx".into() }],
        bgp_sessions: Vec::new(),
        fence_devices: Vec::new(),
        risks: Vec::new(),
        pair: None,
        conditions: Vec::new(),
        findings: Vec::new(),
        accepted_risks: Default::default(),
    }
}
