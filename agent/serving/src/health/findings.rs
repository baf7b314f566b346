//! Finds the problems that only this member can see, and publishes them to the other members.

use std::{io, time::Duration};

use super::local::LocalHealth;
use crate::{
    components::{Facts, Sources},
    fencing::pair_status,
    network::{description, renumbering, steering::Forwarding},
    node::{NodeHandle, Snapshot},
};
use baton_api::{health::local, status::Liveness};
use baton_cluster::{
    health::{Condition, Severity, Subject, catalog},
    ids::{MILLISECOND, Role},
    placement::Ineligibility,
};
use baton_config::{Announce, Config, Group};
use baton_host::{clock, workers};

/// The source of the published findings.
pub const SOURCE: &str = "findings";
/// A write that usually takes this long multiplies the time of a failover.
const SLOW_WRITE_MS: u64 = 200;
/// The interval while there are findings, so that a repair soon shows on all members.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Publishes the findings that affect the verdict, until the agent exits. None of them has an effect
/// on placement, so no failover waits for this loop.
pub async fn publish(node: &NodeHandle, health: &LocalHealth) {
    loop {
        let findings = node.board.latest().map(|facts| shared(&facts)).unwrap_or_default();
        let is_healthy = findings.is_empty();
        health.publish(SOURCE, findings);
        if is_healthy {
            workers::tick().await;
        } else {
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }
}

fn shared(facts: &Facts) -> Vec<Condition> {
    let snapshot = &*facts.snapshot;
    let config = snapshot.config();
    let node = &*config.this.name;
    let mut found = of_machine(facts);
    if snapshot.core.settings().role == Role::Node && !facts.sources.is_lease_enforced() {
        found.push(local::lease_not_enforced(node));
    }
    let down: Vec<&str> =
        snapshot.datapath.network.client_interfaces().filter(|(_, up)| !up).map(|(name, _)| name).collect();
    found.extend(down.iter().map(|device| local::interface_down(node, device)));
    for peer in config.peers().filter(|peer| snapshot.liveness(peer.id) == Liveness::Alive) {
        found.extend(local::backplane(node, &peer.name, &description::links(&facts.sources, snapshot, peer)));
    }
    found.extend(config.shared.groups.values().flat_map(|group| of_group(facts, group, &down)));
    if let Some(pair) = pair_status::report(snapshot) {
        found.extend(pair.tie_breaker_problems(node).map(|problem| problem.on(node)));
    }
    let is_flooded =
        snapshot.peers().any(|peer| matches!(snapshot.liveness(peer), Liveness::Unreachable | Liveness::NeverSeen));
    found.extend(local::dropped_traffic(node, &facts.rejected_traffic.recent(), is_flooded));
    // A finding that names no node is one that every member makes itself.
    found.retain(|finding| finding.severity > Severity::Info && finding.is_on(node));
    found
}

fn of_group(facts: &Facts, group: &Group, interfaces_down: &[&str]) -> Vec<Condition> {
    let snapshot = &facts.snapshot;
    let name = &*group.id.0;
    let mut found = Vec::new();
    if let Some(run) = &facts.local_run(&group.id) {
        let is_owner = snapshot.owned_epoch(&group.id).is_some();
        let has_error = run.run.resources.iter().any(|resource| resource.last_error.is_some());
        let refuses = has_error && snapshot.own_obstacles(&group.id).contains(&Ineligibility::Refuses);
        found.extend(local::GroupOnNode { name, run, is_owner, refuses }.problems());
    }
    if snapshot.is_gate_open(&group.id) {
        let known = facts.group(&group.id);
        let vips = &facts.vips(group);
        // A routed VIP may have another uplink.
        let without_link =
            vips.iter().find(|vip| group.announce != Announce::Bgp && interfaces_down.contains(&&*vip.device));
        let served = local::ServedGroup { name, state: known.state, vips, without_link, probe: known.probe.as_ref() };
        found.extend(local::vips(&snapshot.config().this.name, &served));
    }
    found
}

/// Returns the findings that no other field of the status shows.
pub fn of_machine(facts: &Facts) -> Vec<Condition> {
    let snapshot = &*facts.snapshot;
    let node = &*snapshot.config().this.name;
    let mut found = snapshot.config().warnings.clone();
    found.extend(single_link(snapshot.config()));
    found.extend(gate(&facts.sources, snapshot));
    found.extend(renumbering::findings(snapshot));
    found.extend(forwarding(snapshot));
    for text in facts.connections.advisories() {
        found.push(catalog::CONNECTION_TRACKING.on_machine(node, text));
    }
    if let Some(text) = send_failure(snapshot) {
        found.push(catalog::HEARTBEATS_NOT_SENT.on_machine(node, text));
    }
    if let Some(text) = facts.sources.quorum.disk_warning(clock::now()) {
        found.push(catalog::RAFT_LOG_DISK.on_machine(node, text));
    }
    let write_ms = facts.sources.quorum.progress().write_ns / MILLISECOND;
    if write_ms >= SLOW_WRITE_MS {
        let cause = format!("a write to the Raft log on {node} takes {write_ms} ms, which delays every failover");
        found.push(
            catalog::SLOW_DISK.on_machine(node, cause).next("Put `data_dir` on a faster disk, or reduce its load"),
        );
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
            // The peer may have none of the probed VIPs, and the mismatch has a warning of its own.
            Forwarding::Filtered if snapshot.peer(*peer).digest != snapshot.digest() => continue,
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

/// Returns why the kernel does not send this member's heartbeats, if it does not.
pub fn send_failure(snapshot: &Snapshot) -> Option<String> {
    let errno = i32::try_from(snapshot.datapath.send_errno).ok().filter(|errno| *errno != 0)?;
    let (error, port) = (io::Error::from_raw_os_error(errno), snapshot.config().shared.port);
    let next = if error.kind() == io::ErrorKind::PermissionDenied {
        format!("the local firewall drops outgoing UDP port {port}; allow UDP and TCP port {port} (`nft list ruleset`)")
    } else {
        "check the backplane with `ip -brief address` and `ip route`".to_owned()
    };
    Some(format!("this member cannot send heartbeats ({error}): {next}"))
}
