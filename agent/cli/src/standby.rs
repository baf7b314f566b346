//! `baton standby`: moves all groups off a node and keeps them off.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, StatusReport},
};
use baton_placement::Ineligibility;
use baton_protocol::service::Service;
use baton_types::ids::Role;

/// Arguments of `baton standby`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node to put in standby mode [default: this node]
    node: Option<String>,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    /// Do not wait for open connections on the node to drain
    #[arg(long)]
    no_drain: bool,
    /// Move the groups even if that breaks open connections or the next owner is worse, and skip
    /// preparations that fail
    #[arg(long)]
    force: bool,
}

/// How long to wait until the node owns no groups.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the command waits for the groups to start on their new owners.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// This is longer than the maximum `drain_timeout`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(25 * 60 * 60);

/// Returns the node that the operator named, or else the one whose agent `client` is connected to.
pub(super) fn node_or_local(node: Option<&str>, client: &mut Client) -> Result<String, CliError> {
    if let Some(node) = node {
        return Ok(node.to_owned());
    }
    let status = client.status()?;
    if status.role == Role::Node {
        return Ok(status.node);
    }
    let nodes: Vec<&str> = status.voters.iter().filter(|v| v.role == Role::Node).map(|v| &*v.name).collect();
    Err(CliError::Usage(format!(
        "{} is an arbiter and runs no groups; specify a node ({})",
        status.node,
        nodes.join(", ")
    )))
}

/// Requests standby mode, then waits until the node owns no groups and has drained its connections.
/// Ctrl-C does not cancel the request.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let Args { node, no_wait, no_drain, force } = args;
    let node = &node_or_local(node.as_deref(), &mut client)?;
    let before = client.status()?;
    let message = client.command(&Request::Standby { node: node.clone(), on: true, force: *force })?;
    let is_stuck = |g: &&GroupStatus| {
        g.owner.as_deref() == Some(node) && g.candidates.iter().chain(&g.needs_force).all(|other| other == node)
    };
    for GroupStatus { name, .. } in before.groups.iter().filter(is_stuck) {
        eprintln!(
            "baton: warning: no other node can take {name} now (see `baton explain {name}`). It stays on {node}, but \
             will not be restarted there after a failure; run `baton online {node}` to cancel"
        );
    }
    if before.pair.as_ref().is_some_and(|pair| pair.lacks_target) {
        eprintln!(
            "baton: warning: no probe target answers, so the service stops if {node} is unplugged or powered off while \
             its agent runs; stop the agent first, or set `probe_targets` in [cluster]"
        );
    }
    let mut out = io::stdout().lock();
    if *no_wait {
        writeln!(out, "{message}")?;
        mention_replicas(&mut out, &before, node)?;
        return Ok(Exit::Success);
    }
    let status = client.wait(RELEASE_TIMEOUT, &format!("{node} still owns a group"), |s| {
        s.voters.iter().any(|v| v.name == *node && v.standby)
            && s.groups.iter().all(|g| g.owner.as_deref() != Some(node))
    })?;
    let moved = before.groups.iter().filter(|group| group.owner.as_deref() == Some(node));
    moved.filter_map(|group| status.skipped_preparations(&group.name)).for_each(super::move_group::warn_skipped);
    await_new_owners(&mut client, &before, node)?;
    let drains = |s: &StatusReport| s.groups.iter().any(|g| g.draining_on.as_deref() == Some(node));
    let is_stranded = |g: &&GroupStatus| g.owner.is_none() && g.candidates.is_empty() && !g.stopped && !status.stopped;
    for GroupStatus { name, .. } in status.groups.iter().filter(is_stranded) {
        eprintln!("baton: warning: {name} is not running, because no node is eligible; see `baton explain {name}`");
    }
    if drains(&status) {
        writeln!(out, "draining open connections on {node}; do not shut it down until they have closed")?;
        if !no_drain {
            writeln!(
                out,
                "busy clients can stay until `drain_timeout`, which is 5 minutes by default (Ctrl-C stops waiting; \
                 the drain continues)"
            )?;
            client.wait(DRAIN_TIMEOUT, &format!("connections are still open on {node}"), |s| !drains(s))?;
        }
    }
    writeln!(out, "{node} is in standby mode and owns no groups; run `baton online {node}` to undo this")?;
    mention_replicas(&mut out, &status, node)?;
    Ok(Exit::Success)
}

/// Waits while a group that has left `node` is starting, because the operator may power the node off next.
fn await_new_owners(client: &mut Client, before: &StatusReport, node: &str) -> Result<(), CliError> {
    let moved: Vec<&GroupStatus> = before.groups.iter().filter(|group| group.owner.as_deref() == Some(node)).collect();
    let have_started = |status: &StatusReport| {
        moved
            .iter()
            .filter_map(|group| status.group(&group.name))
            .all(|group| status.state_of(group) != Service::Starting)
    };
    match client.wait(START_TIMEOUT, "a group is still starting on its new owner", have_started) {
        // The node is in standby mode nevertheless.
        Err(CliError::Timeout(message)) => Ok(writeln!(io::stderr().lock(), "baton: warning: {message}")?),
        result => result.map(drop),
    }
}

/// An old primary is down for a moment, which an operator could take for a lasting stop.
fn mention_replicas(out: &mut impl io::Write, status: &StatusReport, node: &str) -> io::Result<()> {
    for group in &status.groups {
        if status.stopped || group.stopped || group.has_obstacle(node, Ineligibility::NotAllowed) {
            continue;
        }
        for resource in &group.replicated {
            let path = format!("{}/{resource}", group.name);
            writeln!(
                out,
                "{path} keeps running on {node} as a replica, and Baton starts it if it is down; after patching it, \
                 run `baton resource restart {path} --node {node}`"
            )?;
        }
    }
    Ok(())
}
