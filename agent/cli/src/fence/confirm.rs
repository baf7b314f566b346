//! `baton fence confirm`: an operator's word that a machine does not write to the storage of the groups that it had.

use std::io::{self, Write as _};

use crate::{
    client::{Client, LOGGED_WITHIN},
    exit::{Exit, Failure},
};
use baton_api::{protocol::Request, status::StatusReport};

/// Arguments of `baton fence confirm`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The node
    node: String,
    /// Only for this group, not for all that wait
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Of two machines: give up what the node may have written while it was alone, because it is lost
    #[arg(long, conflicts_with = "group")]
    forget: bool,
}

/// Gives the order for each group that waits, and waits until it is in the log.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let Args { node, group, forget } = args;
    if client.status()?.pair.is_some_and(|pair| pair.other == *node) {
        return go_alone(node, *forget, client);
    }
    let waits = |s: &StatusReport, group: &str| {
        s.groups.iter().any(|g| g.name == group && g.fence.as_ref().is_some_and(|f| f.node == *node))
    };
    let groups: Vec<String> = match group {
        Some(group) => vec![group.clone()],
        None => {
            let status = client.status()?;
            status.groups.iter().map(|g| g.name.clone()).filter(|name| waits(&status, name)).collect()
        }
    };
    let mut out = io::stdout().lock();
    if groups.is_empty() {
        writeln!(out, "no group waits for a fence of {node}; nothing to do")?;
    }
    if !groups.is_empty() && !client.status()?.fence_devices.is_empty() {
        // An agent of an earlier version does not know this request, and must still take the confirmation.
        if let Err(error) = client.order(&Request::KeepOff { node: node.clone() }) {
            eprintln!("baton: warning: {node} may be powered on again automatically: {error}");
        }
    }
    for group in groups {
        client.order(&Request::Off { group: group.clone(), node: node.clone() })?;
        client.wait(LOGGED_WITHIN, "the log does not say so", |s| !waits(s, &group))?;
        writeln!(out, "{group} waits for {node} no more")?;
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
    let status = client.wait(LOGGED_WITHIN, "this machine does not go on alone", alone)?;
    writeln!(io::stdout().lock(), "{} goes on without {node}", status.node)?;
    Ok(Exit::Done)
}
