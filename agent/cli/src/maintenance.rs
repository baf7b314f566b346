//! `baton maintenance`: suspends automatic actions for the cluster, a node or a group.

use std::io::{self, Write as _};

use clap::ValueEnum;

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;

/// Arguments of `baton maintenance`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Turn maintenance mode on or off
    #[arg(value_enum, value_name = "MODE")]
    mode: Mode,
    /// Apply to this node and the groups that it owns, instead of the whole cluster
    #[arg(long, value_name = "NODE", conflicts_with = "group")]
    node: Option<String>,
    /// Apply to this group, instead of the whole cluster
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Mode {
    On,
    Off,
}

/// Sends the request and waits until it is applied.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let Args { mode, node, group } = args;
    let on = *mode == Mode::On;
    client.command(&Request::Maintenance { node: node.clone(), group: group.clone(), on })?;
    let status = client.status()?;
    let (subject, option) = match (node, group) {
        (Some(node), _) => (node.as_str(), format!(" --node {node}")),
        (None, Some(group)) => (group.as_str(), format!(" --group {group}")),
        (None, None) => ("the cluster", String::new()),
    };
    let mut out = io::stdout().lock();
    if on {
        writeln!(
            out,
            "{subject} is in maintenance mode: no group moves automatically, and failures are only reported"
        )?;
        writeln!(out, "a node that loses its lease still stops serving")?;
        writeln!(out, "run `baton maintenance off{option}` when you are done")?;
        return Ok(Exit::Success);
    }
    writeln!(out, "maintenance mode is off for {subject}")?;
    // Maintenance mode is set separately for the cluster, each node and each group.
    let cluster = status.maintenance.then(|| "the cluster".to_owned());
    let nodes = status.voters.iter().filter(|v| v.maintenance).map(|v| format!("node {}", v.name));
    let groups = status.groups.iter().filter(|g| g.maintenance).map(|g| format!("group {}", g.name));
    let remaining: Vec<String> = cluster.into_iter().chain(nodes).chain(groups).collect();
    if !remaining.is_empty() {
        writeln!(out, "still in maintenance mode: {}", remaining.join(", "))?;
    }
    Ok(Exit::Success)
}
