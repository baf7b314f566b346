//! `baton online`: takes a node out of standby mode.

use std::io::{self, Write as _};

use super::{
    client::Client,
    exit::{CliError, Exit},
    standby::node_or_local,
};
use baton_api::protocol::Request;

/// Arguments of `baton online`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Node to bring back online [default: this node]
    node: Option<String>,
}

/// Sends the request and waits until it is applied. Only groups with `failback` move back.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let node = &node_or_local(args.node.as_deref(), &mut client)?;
    let was_online = client.status()?.voters.iter().any(|v| v.name == *node && !v.standby);
    client.command(&Request::Standby { node: node.clone(), on: false, force: false })?;
    let status = client.status()?;
    let mut out = io::stdout().lock();
    if was_online {
        writeln!(out, "{node} was not in standby mode; nothing has changed")?;
    } else if status.maintenance || status.voters.iter().any(|v| v.name == *node && v.maintenance) {
        writeln!(out, "{node} is no longer in standby mode, but takes no groups until maintenance mode is turned off")?;
    } else {
        writeln!(out, "{node} is no longer in standby mode; groups without `failback` stay where they are")?;
    }
    Ok(Exit::Success)
}
