//! `baton standby`: a node gives all its groups away, for maintenance.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use super::{
    client::Client,
    exit::{Exit, Failure},
};
use baton_api::{protocol::Request, status::StatusReport};

/// Arguments of `baton standby`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The node
    node: String,
    /// Return when the order is taken, not when it is carried out
    #[arg(long)]
    no_wait: bool,
    /// Return when the node owns nothing, without waiting for the open connections there to end
    #[arg(long)]
    no_drain: bool,
    /// Move the groups even if open connections break
    #[arg(long)]
    force: bool,
}

/// How long giving everything away may take.
const LIMIT: Duration = Duration::from_secs(30);
/// Longer than any `drain_timeout`.
const DRAIN_LIMIT: Duration = Duration::from_secs(25 * 60 * 60);

/// Gives the order and waits until the node owns nothing, and serves no open connection. Ctrl-C ends the waiting, not the standby.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let Args { node, no_wait, no_drain, force } = args;
    let message = client.order(&Request::Standby { node: node.clone(), on: true, force: *force })?;
    let mut out = io::stdout().lock();
    if *no_wait {
        writeln!(out, "{message}")?;
        return Ok(Exit::Done);
    }
    let status = client.wait(LIMIT, &format!("{node} still owns a group"), |s| {
        s.voters.iter().any(|v| v.name == *node && v.standby)
            && s.groups.iter().all(|g| g.owner.as_deref() != Some(node))
    })?;
    let drains = |s: &StatusReport| s.groups.iter().any(|g| g.draining_on.as_deref() == Some(node));
    if drains(&status) {
        writeln!(out, "{node} owns nothing; open connections go on there until they end, so leave it on")?;
        if !no_drain {
            client.wait(DRAIN_LIMIT, &format!("connections are still open on {node}"), |s| !drains(s))?;
        }
    }
    writeln!(out, "{node} is on standby and owns nothing; `baton online {node}` ends it")?;
    Ok(Exit::Done)
}
