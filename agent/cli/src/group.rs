//! `baton group`: lists, shows, starts and stops groups, and clears their failures.

use std::{
    io::{self, Write as _},
    time::{Duration, Instant},
};

use super::{
    client::{Client, ClientError},
    exit::{CliError, Exit},
    group_progress, table,
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, StatusReport},
};
use baton_config::did_you_mean;

/// Arguments of `baton group`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List all groups with their owner and state
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a group and the state of each of its resources
    ///
    /// The state is collected from the group's nodes. A node that does not respond within half a
    /// second is omitted.
    Show {
        /// Name of the group
        group: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Start a stopped group
    ///
    /// Waits until the group is running. Exits with code 5 if the group is blocked.
    Start(ChangeArgs),
    /// Stop a group and keep it stopped
    ///
    /// Waits until the group has stopped. Exits with code 5 if the group is blocked. The group
    /// stays stopped until you run `baton group start`.
    Stop(ChangeArgs),
    /// Clear a group's failures and retry failed stops
    ///
    /// Applies to all nodes of the group. Nodes on which the group has failed become eligible
    /// again.
    Cleanup {
        /// Name of the group
        group: String,
        /// Clear only the failures of this resource
        resource: Option<String>,
    },
    /// Allow a node with an outdated replica to run a group (loses data)
    ///
    /// Use this only if the node with the newest data is permanently lost. The writes that are
    /// missing from the outdated replica are lost.
    AcceptLoss {
        /// Name of the group
        group: String,
        /// Node with the outdated replica
        node: String,
    },
}

#[derive(Debug, clap::Args)]
struct ChangeArgs {
    /// Name of the group
    group: String,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
}

/// How long to wait until the request is applied and, for a start, the group has an owner.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for all resources to start or stop. Each resource also has its own timeout.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let mut out = io::stdout().lock();
    match &args.action {
        Action::List { json } => {
            let status = client.status()?;
            let text = if *json { pretty(&status.groups)? } else { table::group_list(&status) };
            writeln!(out, "{text}")?;
            Ok(Exit::Success)
        }
        Action::Show { group, json } => {
            let status = client.group_status(group)?;
            let found = find(&status, group)?;
            let text = if *json { pretty(found)? } else { table::group_details(&status, found) };
            writeln!(out, "{text}")?;
            Ok(Exit::Success)
        }
        Action::Cleanup { group, resource } => {
            let request = Request::Cleanup { group: group.clone(), resource: resource.clone() };
            writeln!(out, "{}", client.execute(&request)?)?;
            Ok(Exit::Success)
        }
        Action::AcceptLoss { group, node } => {
            let is_outdated = |s: &StatusReport| s.group(group).is_some_and(|g| g.outdated.contains(node));
            let was_outdated = is_outdated(&client.status()?);
            client.command(&Request::AcceptLoss { group: group.clone(), node: node.clone() })?;

            if was_outdated {
                writeln!(out, "{node} may now run {group} with the data that it has")?;
            } else {
                writeln!(out, "the replica of {group} on {node} is not outdated; nothing to do")?;
            }
            Ok(Exit::Success)
        }
        Action::Start(change) => set_stopped(change, false, &mut client),
        Action::Stop(change) => set_stopped(change, true, &mut client),
    }
}

fn pretty(value: &impl serde::Serialize) -> Result<String, ClientError> {
    serde_json::to_string_pretty(value).map_err(ClientError::InvalidJson)
}

/// Finds a group in the status, or lists the groups that exist.
pub(super) fn find<'a>(status: &'a StatusReport, name: &str) -> Result<&'a GroupStatus, ClientError> {
    let known = || status.groups.iter().map(|g| g.name.as_str());
    status.group(name).ok_or_else(|| ClientError::Refused {
        kind: baton_api::protocol::ErrorKind::Refused,
        code: Some("unknown_group".to_owned()),
        message: format!(
            "unknown group \"{}\"{}; the groups are: {}",
            name.escape_debug(),
            did_you_mean(name, known()),
            known().collect::<Vec<_>>().join(", ")
        ),
    })
}

/// Stops or starts a group and prints the progress. Ctrl-C does not cancel the request.
fn set_stopped(change: &ChangeArgs, stop: bool, client: &mut Client) -> Result<Exit, CliError> {
    let ChangeArgs { group, no_wait } = change;
    let message = client.command(&Request::Stopped { group: group.clone(), on: stop })?;
    if *no_wait {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Success);
    }
    let start = Instant::now();
    let mut last_progress = None;
    loop {
        let status = client.group_status(group)?;
        let current = find(&status, group)?;
        let progress = group_progress::progress(current);
        if last_progress.as_ref() != Some(&progress) {
            if let Some(text) = &progress {
                writeln!(io::stdout().lock(), "{text}")?;
            }
            last_progress = Some(progress);
        }
        if let Some(reason) = group_progress::blocked_reason(current)
            && current.stopped == stop
        {
            return Err(CliError::Timeout(reason));
        }
        if current.stopped == stop
            && (if stop { group_progress::is_down(current) } else { group_progress::is_up(current) })
        {
            return print_result(current, stop);
        }
        let awaits_owner = current.stopped == stop && !stop && current.owner.is_none();
        if awaits_owner && status.stopped {
            writeln!(
                io::stdout().lock(),
                "{group} is not running yet, because the cluster is stopped; run `baton cluster start`"
            )?;
            return Ok(Exit::Success);
        }
        if awaits_owner && (status.maintenance || current.maintenance) {
            writeln!(
                io::stdout().lock(),
                "{group} is not running yet; it will start when maintenance mode is turned off"
            )?;
            return Ok(Exit::Success);
        }
        let limit = if current.stopped != stop || awaits_owner { ASSIGN_TIMEOUT } else { TRANSITION_TIMEOUT };
        if start.elapsed() >= limit {
            let verb = if stop { "stopped" } else { "started" };
            return Err(CliError::Timeout(format!(
                "the request was accepted, but {group} has not {verb} after {} s: {}",
                limit.as_secs(),
                current.why
            )));
        }
        client.wait_for_change()?;
    }
}

fn print_result(group: &GroupStatus, stop: bool) -> Result<Exit, CliError> {
    let mut out = io::stdout().lock();
    let name = &group.name;
    match &group.owner {
        _ if stop => writeln!(out, "{name} is stopped; run `baton group start {name}` to start it again")?,
        Some(owner) => writeln!(out, "{name} is running on {owner}")?,
        None => {}
    }
    Ok(Exit::Success)
}
