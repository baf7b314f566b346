//! `baton maintenance`: the cluster, a node or a group is left as it is while somebody works on it.

use std::io::{self, Write as _};

use clap::ValueEnum;

use super::{
    client::{Client, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
};
use baton_api::{protocol::Request, status::StatusReport};

/// Arguments of `baton maintenance`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Turn maintenance mode on or off
    #[arg(value_enum, value_name = "MODE")]
    way: Way,
    /// Apply to this node and the groups that it owns, instead of the whole cluster
    #[arg(long, value_name = "NODE", conflicts_with = "group")]
    node: Option<String>,
    /// Apply to this group, instead of the whole cluster
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Way {
    On,
    Off,
}

/// Gives the order and waits until it is in the log.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let Args { way, node, group } = args;
    let on = *way == Way::On;
    client.order(&Request::Maintenance { node: node.clone(), group: group.clone(), on })?;
    let is = |s: &StatusReport| match (node, group) {
        (Some(node), _) => s.voters.iter().any(|v| v.name == *node && v.maintenance),
        (None, Some(group)) => s.groups.iter().any(|g| g.name == *group && g.maintenance),
        (None, None) => s.maintenance,
    };
    let status = client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| is(s) == on)?;
    let (what, option) = match (node, group) {
        (Some(node), _) => (node.as_str(), format!(" --node {node}")),
        (None, Some(group)) => (group.as_str(), format!(" --group {group}")),
        (None, None) => ("the cluster", String::new()),
    };
    let mut out = io::stdout().lock();
    if on {
        writeln!(out, "{what} is in maintenance mode: no group moves automatically, and failures are only reported")?;
        writeln!(out, "a node that loses its lease still stops serving")?;
        writeln!(out, "run `baton maintenance off{option}` when you are done")?;
        return Ok(Exit::Done);
    }
    writeln!(out, "maintenance mode is off for {what}")?;
    // Maintenance mode is set separately for the cluster, each node and each group.
    let cluster = status.maintenance.then(|| "the cluster".to_owned());
    let nodes = status.voters.iter().filter(|v| v.maintenance).map(|v| format!("node {}", v.name));
    let groups = status.groups.iter().filter(|g| g.maintenance).map(|g| format!("group {}", g.name));
    let remaining: Vec<String> = cluster.into_iter().chain(nodes).chain(groups).collect();
    if !remaining.is_empty() {
        writeln!(out, "still in maintenance mode: {}", remaining.join(", "))?;
    }
    Ok(Exit::Done)
}
