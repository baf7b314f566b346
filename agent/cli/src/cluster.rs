//! `baton cluster`: `init` and `join` form a new cluster. `stop` and `start` apply to all groups,
//! for example before a full cluster shutdown.

mod haproxy;
mod init;
mod invitation;
mod join;
mod local_files;
mod trial;

pub(super) use self::local_files::unit_of;

use std::{
    io::{self, Write as _},
    path::Path,
    time::{Duration, Instant},
};

pub(super) use self::invitation::{Guest, InviteArgs, invite};
use super::{
    client::Client,
    exit::{CliError, Exit},
    group_progress::{blocked_reason, is_up},
};
use baton_api::{protocol::Request, status::StatusReport};
use baton_config as config;

/// Arguments of `baton cluster`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Create a cluster on its first member and print a join token
    ///
    /// Writes the cluster key and the configuration if they do not exist, then waits until the
    /// other members have joined. An existing configuration is distributed unchanged, and options
    /// that contradict it are refused. Fence devices are tested. The agent does not have to be
    /// running.
    Init(Box<init::Args>),
    /// Join a cluster using the token from `baton cluster init` or `baton member`
    ///
    /// Fetches the cluster key and the configuration from the first member, validates them, and
    /// writes them to the location given by `--config`. Existing files are only replaced with
    /// `--force`.
    Join(join::Args),
    /// Stop all groups and keep them stopped
    ///
    /// Dependent groups are stopped first. The agents keep running. The groups stay stopped across
    /// reboots and power failures until you run `baton cluster start`.
    Stop(ChangeArgs),
    /// Start all groups in dependency order after `baton cluster stop`
    Start(ChangeArgs),
}

#[derive(Debug, clap::Args)]
struct ChangeArgs {
    /// Return without waiting for the groups
    #[arg(long)]
    no_wait: bool,
}

/// How long to wait for the next group to stop or start.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a subcommand. `init` and `join` do not need a running agent.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    agent: crate::Agent,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    match &args.action {
        Action::Init(args) => init::run(args, file, agent),
        Action::Join(args) => join::run(args, file),
        Action::Stop(change) => set_stopped(true, change, connect()?),
        Action::Start(change) => set_stopped(false, change, connect()?),
    }
}

/// Stops or starts all groups and prints the progress. Ctrl-C does not cancel the request.
fn set_stopped(stop: bool, ChangeArgs { no_wait }: &ChangeArgs, mut client: Client) -> Result<Exit, CliError> {
    client.command(&Request::Cluster { stopped: stop })?;

    let not_started = if *no_wait { 0 } else { wait_for_groups(&mut client, stop)? };
    let text = match (stop, no_wait) {
        (true, true) => "stopping all groups",
        (true, false) => {
            "all groups are stopped, and stay stopped across reboots; the machines can be powered off\n\
             run `baton cluster start` to start the groups again"
        }
        (false, true) => "starting all groups",
        (false, false) if not_started > 0 => "the cluster is started, but some groups are not running",
        (false, false) => "the cluster is started",
    };
    writeln!(io::stdout().lock(), "{text}")?;
    Ok(Exit::Success)
}

/// Prints one line per group until all have stopped or started. Returns the number of groups
/// without an owner.
fn wait_for_groups(client: &mut Client, stop: bool) -> Result<usize, CliError> {
    let mut reported: Vec<String> = Vec::new();
    let mut last_progress = Instant::now();
    loop {
        let status = client.status()?;
        let (done, mut pending) = partition_groups(&status, stop);
        for (name, text) in done {
            if reported.contains(&name) {
                continue;
            }
            if !stop && is_starting(client, &status, &name)? {
                pending.push(name);
                continue;
            }
            writeln!(io::stdout().lock(), "{text}")?;
            reported.push(name);
            last_progress = Instant::now();
        }
        let Some(first) = pending.first() else {
            return Ok(status.groups.iter().filter(|g| g.owner.is_none()).count());
        };
        if let Some(blocked) = status.groups.iter().find_map(blocked_reason) {
            return Err(CliError::Timeout(blocked));
        }
        if last_progress.elapsed() >= PROGRESS_TIMEOUT {
            let verb = if stop { "stopped" } else { "started" };
            return Err(CliError::Timeout(format!(
                "the request was accepted, but no further group has {verb} for {} s; see `baton explain \
                 {first}`",
                PROGRESS_TIMEOUT.as_secs()
            )));
        }
        client.wait_for_change()?;
    }
}

/// Whether a group has an owner on which its resources are not running yet. Maintenance mode may
/// keep them stopped.
fn is_starting(client: &mut Client, status: &StatusReport, name: &str) -> Result<bool, CliError> {
    let Some((group, owner)) = status.group(name).and_then(|g| Some((g, g.owner.as_ref()?))) else { return Ok(false) };
    if status.maintenance || group.maintenance || status.voters.iter().any(|v| v.name == *owner && v.maintenance) {
        return Ok(false);
    }
    if *owner == status.node {
        return Ok(!is_up(group));
    }
    // Only the status of a single group includes its resources on other nodes.
    Ok(!client.group_status(name)?.group(name).is_some_and(|g| g.owner == group.owner && is_up(g)))
}

/// Returns the groups that have reached the requested state, each with a line to print, and the
/// names of the pending groups.
fn partition_groups(status: &StatusReport, stop: bool) -> (Vec<(String, String)>, Vec<String>) {
    let (mut done, mut pending) = (Vec::new(), Vec::new());
    for g in &status.groups {
        let name = g.name.clone();
        match &g.owner {
            None if stop && g.draining_on.is_none() => done.push((name, format!("{} is stopped", g.name))),
            Some(owner) if !stop => done.push((name, format!("{} is on {owner}", g.name))),
            // A group that was stopped individually or is in maintenance mode does not start.
            None if !stop && (g.stopped || g.maintenance || status.maintenance) => {
                done.push((name, format!("{} stays stopped: {}", g.name, g.why)));
            }
            _ => pending.push(name),
        }
    }
    (done, pending)
}
