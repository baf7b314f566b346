//! `baton fence confirm`: an operator confirms that a node no longer writes to the storage of its
//! former groups.

use std::{
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use super::devices::unknown_node;
use crate::{
    client::{Client, ClientError},
    exit::{CliError, Exit},
};
use baton_api::{
    protocol::{ErrorKind, Request},
    status::StatusReport,
};

const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const RESTART_POLL: Duration = Duration::from_millis(100);

/// Arguments of `baton fence confirm`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node that you have verified to be powered off
    node: String,
    /// Confirm only for this group, instead of all waiting groups
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// In a two-node cluster, discard what the lost node may have written while it ran without its
    /// peer. If the network is the tie-breaker, a node that has lost its own state creates the cluster again
    #[arg(long, conflicts_with = "group")]
    forget: bool,
}

/// Confirms the fence for each waiting group, and waits until the confirmations are applied.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let Args { node, group, forget } = args;
    let status = match client.status() {
        Err(error) if *forget && is_unformed(&error) => return continue_without_peer(node, true, client),
        status => status?,
    };
    if status.pair.as_ref().is_some_and(|pair| pair.other == *node) {
        return continue_without_peer(node, *forget, client);
    }
    if *forget {
        eprintln!("baton: warning: --forget has no effect; it only applies to the peer in a two-node cluster");
    }
    let is_waiting = |s: &StatusReport, group: &str| {
        s.groups.iter().any(|g| g.name == group && g.fence.as_ref().is_some_and(|f| f.node == *node))
    };
    let groups: Vec<String> = match group {
        Some(group) => vec![group.clone()],
        None => status.groups.iter().map(|g| g.name.clone()).filter(|name| is_waiting(&status, name)).collect(),
    };
    let mut out = io::stdout().lock();
    if groups.is_empty() {
        let members: Vec<&str> = status.voters.iter().map(|v| &*v.name).collect();
        if !members.contains(&node.as_str()) {
            return Err(unknown_node(node, &members));
        }
        writeln!(out, "no group is waiting for {node} to be fenced; nothing to do")?;
    }
    if !groups.is_empty() && !status.fence_devices.is_empty() {
        // Older agents do not support this request, and must still receive the confirmation.
        if let Err(error) = client.execute(&Request::KeepOff { node: node.clone() }) {
            eprintln!("baton: warning: {node} may be powered on again automatically: {error}");
        }
    }
    for group in groups {
        client.command(&Request::ConfirmOwnerOff { group: group.clone(), node: node.clone() })?;

        let state = if is_waiting(&status, &group) { "is no longer" } else { "was not" };
        writeln!(out, "{group} {state} waiting for {node} to be fenced")?;
    }
    Ok(Exit::Success)
}

/// Whether the agent has no log, and waits for the other members.
fn is_unformed(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { kind: ErrorKind::Timeout, .. })
}

/// Confirms that the peer in a two-node cluster is off, so that this node continues without it.
fn continue_without_peer(node: &str, forget: bool, mut client: Client) -> Result<Exit, CliError> {
    // The agent first waits a few seconds for the peer's last heartbeats to age, and has its own
    // timeouts.
    client.disable_read_timeout()?;
    client.execute(&Request::ConfirmPeerOff { node: node.to_owned(), forget })?;
    // A node that had no log restarts with the one that it has created.
    let deadline = Instant::now() + TAKEOVER_TIMEOUT;
    while client.status().is_err() && Instant::now() < deadline {
        thread::sleep(RESTART_POLL);
        client = client.await_agent()?;
    }
    let alone = |s: &StatusReport| {
        s.lease.held
            && s.pair.as_ref().is_some_and(|pair| pair.alone.as_deref() == Some(&*s.node) && pair.blocked_by.is_none())
    };
    let status = client.wait(TAKEOVER_TIMEOUT, "this node is still waiting for its peer", alone)?;
    writeln!(io::stdout().lock(), "{} continues without {node}", status.node)?;
    Ok(Exit::Success)
}
