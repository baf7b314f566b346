//! Finds the problems that this member sees when it builds its status, and publishes them to the
//! other members.

use std::{sync::Arc, time::Duration};

use crate::{
    admin::AdminService,
    components::{Components, Sources},
    network::{renumbering, steering::Forwarding},
    node::Snapshot,
    observe::{lease_log, replication, timing},
};
use baton_api::health::local;
use baton_cluster::{
    health::{Condition, Severity, Subject, catalog},
    ids::Role,
};
use baton_config::Config;
use baton_host::clock;

/// The source of the published findings.
pub const SOURCE: &str = "status";
/// An idle member repeats its report at the same interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while there are findings, so that a repair soon shows on all members.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Publishes the findings that affect the verdict, until the agent exits. None of them has an effect
/// on placement, so no failover waits for this loop.
pub async fn publish(service: Arc<AdminService>) {
    loop {
        let mut status = service.node.status().await;
        status.fence_devices = service.device_tests.report();
        let mut findings = local::findings(&status);
        // A finding that names no node is one that every member makes itself.
        findings.retain(|finding| finding.severity > Severity::Info && finding.is_on(&status.node));
        let interval = if findings.is_empty() { INTERVAL } else { RECHECK_INTERVAL };
        service.health.publish(SOURCE, findings);
        tokio::time::sleep(interval).await;
    }
}

/// Returns the findings that no other field of the status shows.
pub fn collect(components: &Components, snapshot: &Snapshot) -> Vec<Condition> {
    let node = &*snapshot.config().this.name;
    let mut found = snapshot.config().warnings.clone();
    found.extend(single_link(snapshot.config()));
    found.extend(gate(&components.sources, snapshot));
    found.extend(renumbering::findings(snapshot));
    found.extend(forwarding(snapshot));
    found.extend(replication::findings(snapshot));
    found.extend(timing::findings(snapshot));
    for text in components.recovery.advisories() {
        found.push(catalog::CONNECTION_TRACKING.on_machine(node, text));
    }
    if let Some(text) = lease_log::send_failure(snapshot) {
        found.push(catalog::HEARTBEATS_NOT_SENT.on_machine(node, text));
    }
    if let Some(text) = components.sources.quorum.disk_warning(clock::now()) {
        found.push(catalog::RAFT_LOG_DISK.on_machine(node, text));
    }
    for member in snapshot.core.unconfigured_voters() {
        let cause = format!(
            "member ID {member} is missing from the configuration or has a different role there, so members and \
             groups cannot change"
        );
        let next = "Restore its [[voter]] section (with any unused name and address), run `baton reload`, \
                    then `baton member remove NAME`";
        found.push(catalog::MEMBER_NOT_CONFIGURED.on_machine(node, cause).item(member.to_string()).next(next));
    }
    found
}

/// Returns a finding for each peer to which a group could otherwise move without breaking connections.
fn forwarding(snapshot: &Snapshot) -> Vec<Condition> {
    let config = snapshot.config();
    let mut found = Vec::new();
    for (peer, state) in &snapshot.datapath.forwarding {
        let next = match state {
            Forwarding::Filtered => format!("Allow UDP port {} between the nodes in all firewalls", config.shared.port),
            Forwarding::NoTunnelInterface => "Run `modprobe tun`, or give the container that device".to_owned(),
            _ => continue,
        };
        let nodes = [snapshot.me().min(*peer), snapshot.me().max(*peer)];
        let mut shared = config.shared.groups.values().filter(|group| nodes.iter().all(|it| group.nodes.contains(it)));
        if shared.any(|group| group.grace_obstacle().is_none())
            && let Some(obstacle) = state.obstacle()
        {
            let cause = format!(
                "cannot forward connections to {}, so a move breaks them: {}",
                snapshot.name(*peer),
                obstacle.why
            );
            let item = nodes.map(|node| snapshot.name(node)).join(",");
            found.push(catalog::NO_FORWARDING.on_machine(&config.this.name, cause).item(item).next(next));
        }
    }
    found
}

fn single_link(config: &Config) -> Option<Condition> {
    let nodes = config.shared.voters.values().filter(|member| member.role == Role::Node);
    let names: Vec<&str> = nodes.filter(|node| node.links.len() == 1).map(|node| &*node.name).collect();
    if names.is_empty() {
        return None;
    }
    let cause = format!("the heartbeats of {} use a single link", names.join(", "));
    Some(catalog::SINGLE_LINK.about(Subject::Cluster, cause).next("See `baton check`"))
}

/// Returns the findings about the BPF programs, and about anything that lets packets bypass the gate.
fn gate(sources: &Sources, snapshot: &Snapshot) -> Vec<Condition> {
    let node = &*snapshot.config().this.name;
    let mut found = Vec::new();
    for hook in sources.kernel.hooks().iter() {
        if let Some(reason) = &hook.fallback {
            let text = format!("{} uses tc instead of XDP: {reason}", hook.interface.name);
            found.push(catalog::XDP_UNAVAILABLE.on_machine(node, text));
        }
    }
    match sources.kernel.xdp_bypasses() {
        Ok(bypasses) => {
            for (interface, program) in bypasses {
                let text = format!("foreign XDP program {program} on {} can bypass the gate", interface.name);
                found
                    .push(catalog::FOREIGN_XDP.on_machine(node, text).item(interface.name).next("Check `bpftool net`"));
            }
        }
        Err(error) => {
            let text = format!("cannot check for XDP programs that bypass the gate: {error}");
            found.push(catalog::FOREIGN_XDP.on_machine(node, text));
        }
    }
    let enslaved: Vec<String> = snapshot.datapath.network.enslaved_warnings().collect();
    if !enslaved.is_empty() {
        found.push(catalog::VIP_INTERFACE.on_machine(node, enslaved.join("; ")).item("ports"));
    }
    let missing = sources.gate_watch.warnings();
    if !missing.is_empty() {
        found.push(catalog::GATE_MISSING.on_machine(node, missing.join("; ")));
    }
    found
}
