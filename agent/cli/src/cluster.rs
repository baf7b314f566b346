//! `baton cluster`: `init` and `join` form a new one; `stop` and `start` are for all groups, for work on the power, the network or the
//! room.

mod init;
mod join;
mod place;

use std::{
    io::{self, Write as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use super::{
    client::{Client, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
    follow::{blocked, is_up},
};
use baton_api::{protocol::Request, status::StatusReport};
use baton_config as config;

/// Arguments of `baton cluster`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Create a cluster on its first member and print a join token
    ///
    /// Writes the cluster key and the configuration if they do not exist, then waits until the other members have
    /// joined. An existing configuration is distributed unchanged, and options that contradict it are refused.
    /// Fence devices are tested. The agent does not have to be running.
    Init(Box<init::Args>),
    /// Join a new cluster using the token from `baton cluster init`
    ///
    /// Fetches the cluster key and the configuration from the first member, validates them, and writes them to the
    /// location given by `--config`. Existing files are only replaced with `--force`.
    Join(join::Args),
    /// Stop all groups and keep them stopped
    ///
    /// Dependent groups are stopped first. The agents keep running. The groups stay stopped across reboots and
    /// power failures until you run `baton cluster start`.
    Stop(Change),
    /// Start all groups in dependency order after `baton cluster stop`
    Start(Change),
}

#[derive(Debug, clap::Args)]
struct Change {
    /// Return without waiting for the groups
    #[arg(long)]
    no_wait: bool,
}

/// How long it may take until one more group has stopped or started.
const PATIENCE: Duration = Duration::from_secs(600);
/// How often the status is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// Carries one of the verbs out; `init` and `join` need no agent.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    match &args.verb {
        Verb::Init(args) => init::run(args, file),
        Verb::Join(args) => join::run(args, file),
        Verb::Stop(change) => switch(true, change, connect()?),
        Verb::Start(change) => switch(false, change, connect()?),
    }
}

/// Gives the order, and tells of each group. Ctrl-C ends the telling, not the order.
fn switch(stop: bool, Change { no_wait }: &Change, mut client: Client) -> Result<Exit, Failure> {
    client.order(&Request::Cluster { stopped: stop })?;
    client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| s.stopped == stop)?;
    let not_started = if *no_wait { 0 } else { follow(&mut client, stop)? };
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
    Ok(Exit::Done)
}

/// Prints one line per group until all have stopped or started. Returns the number of groups without an owner.
fn follow(client: &mut Client, stop: bool) -> Result<usize, Failure> {
    let mut told: Vec<String> = Vec::new();
    let mut news = Instant::now();
    loop {
        let status = client.status()?;
        let (done, mut open) = sorted(&status, stop);
        for (name, text) in done {
            if told.contains(&name) {
                continue;
            }
            if !stop && is_starting(client, &status, &name)? {
                open.push(name);
                continue;
            }
            writeln!(io::stdout().lock(), "{text}")?;
            told.push(name);
            news = Instant::now();
        }
        let Some(first) = open.first() else { return Ok(status.groups.iter().filter(|g| g.owner.is_none()).count()) };
        if let Some(blocked) = status.groups.iter().find_map(blocked) {
            return Err(Failure::Late(blocked));
        }
        if news.elapsed() >= PATIENCE {
            let verb = if stop { "stopped" } else { "started" };
            return Err(Failure::Late(format!(
                "the request was accepted, but no further group has {verb} for {} s; see `baton explain \
                 {first}`",
                PATIENCE.as_secs()
            )));
        }
        thread::sleep(LOOK);
    }
}

/// Whether a group has an owner on which its resources are not running yet. Maintenance mode may keep them stopped.
fn is_starting(client: &mut Client, status: &StatusReport, name: &str) -> Result<bool, Failure> {
    let Some((group, owner)) = status.group(name).and_then(|g| Some((g, g.owner.as_ref()?))) else { return Ok(false) };
    if status.maintenance || group.maintenance || status.voters.iter().any(|v| v.name == *owner && v.maintenance) {
        return Ok(false);
    }
    if *owner == status.node {
        return Ok(!is_up(group));
    }
    // Only the status of a single group includes its resources on other nodes.
    Ok(!client.status_of(name)?.group(name).is_some_and(|g| g.owner == group.owner && is_up(g)))
}

/// The groups that are as ordered, with a line for each; and those that are not yet.
fn sorted(status: &StatusReport, stop: bool) -> (Vec<(String, String)>, Vec<String>) {
    let (mut done, mut open) = (Vec::new(), Vec::new());
    for g in &status.groups {
        let name = g.name.clone();
        match &g.owner {
            None if stop && g.draining_on.is_none() => done.push((name, format!("{} is stopped", g.name))),
            Some(owner) if !stop => done.push((name, format!("{} is on {owner}", g.name))),
            // These an operator stopped, or left alone, one by one.
            None if !stop && (g.stopped || g.maintenance || status.maintenance) => {
                done.push((name, format!("{} stays stopped: {}", g.name, g.why)));
            }
            _ => open.push(name),
        }
    }
    (done, open)
}
