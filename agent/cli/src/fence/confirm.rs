//! `baton fence confirm`: an operator's word that a machine does not write to the storage of the groups that it had.

use std::io::{self, Write as _};

use super::devices::unknown_node;
use crate::{
    client::{Client, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
};
use baton_api::{protocol::Request, status::StatusReport};

/// Arguments of `baton fence confirm`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node that you have verified to be powered off
    node: String,
    /// Confirm only for this group, instead of all waiting groups
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// In a two-node cluster, discard what the lost node may have written while it ran without its peer
    #[arg(long, conflicts_with = "group")]
    forget: bool,
}

/// Gives the order for each group that waits, and waits until it is in the log.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let Args { node, group, forget } = args;
    let status = client.status()?;
    if status.pair.as_ref().is_some_and(|pair| pair.other == *node) {
        return go_alone(node, *forget, client);
    }
    if *forget {
        eprintln!("baton: warning: --forget has no effect; it only applies to the peer in a two-node cluster");
    }
    let waits = |s: &StatusReport, group: &str| {
        s.groups.iter().any(|g| g.name == group && g.fence.as_ref().is_some_and(|f| f.node == *node))
    };
    let groups: Vec<String> = match group {
        Some(group) => vec![group.clone()],
        None => status.groups.iter().map(|g| g.name.clone()).filter(|name| waits(&status, name)).collect(),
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
        // An agent of an earlier version does not know this request, and must still take the confirmation.
        if let Err(error) = client.order(&Request::KeepOff { node: node.clone() }) {
            eprintln!("baton: warning: {node} may be powered on again automatically: {error}");
        }
    }
    for group in groups {
        client.order(&Request::Off { group: group.clone(), node: node.clone() })?;
        client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| !waits(s, &group))?;
        let state = if waits(&status, &group) { "is no longer" } else { "was not" };
        writeln!(out, "{group} {state} waiting for {node} to be fenced")?;
    }
    Ok(Exit::Done)
}

/// Of two machines this one goes on alone for an operator's word.
fn go_alone(node: &str, forget: bool, mut client: Client) -> Result<Exit, Failure> {
    // The agent waits a few seconds for the last signs of life to end, and has its own timeouts.
    client.be_patient()?;
    client.order(&Request::Vouch { node: node.to_owned(), forget })?;
    let alone = |s: &StatusReport| {
        s.pair.as_ref().is_some_and(|pair| pair.alone.as_deref() == Some(&*s.node) && pair.blocked_by.is_none())
    };
    let status = client.wait(LOGGED_WITHIN, "this node is still waiting for its peer", alone)?;
    writeln!(io::stdout().lock(), "{} continues without {node}", status.node)?;
    Ok(Exit::Done)
}
