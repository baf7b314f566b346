//! `baton group`: lists and shows groups, starts and stops them, forgets what failed.

use std::{
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use super::{
    client::{Client, ClientError, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
    follow, table,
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
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// List all groups with their owner and state
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a group and the state of each of its resources
    ///
    /// The state is collected from the group's nodes. A node that does not respond within half a second is omitted.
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
    Start(Change),
    /// Stop a group and keep it stopped
    ///
    /// Waits until the group has stopped. Exits with code 5 if the group is blocked. The group stays stopped until
    /// you run `baton group start`.
    Stop(Change),
    /// Clear a group's failures and retry failed stops
    ///
    /// Applies to all nodes of the group. Nodes on which the group has failed become eligible again.
    Cleanup {
        /// Name of the group
        group: String,
        /// Clear only the failures of this resource
        resource: Option<String>,
    },
    /// Allow a node with an outdated replica to run a group (loses data)
    ///
    /// Use this only if the node with the newest data is permanently lost. The writes that are missing from the
    /// outdated replica are lost.
    AcceptLoss {
        /// Name of the group
        group: String,
        /// Node with the outdated replica
        node: String,
    },
}

#[derive(Debug, clap::Args)]
struct Change {
    /// Name of the group
    group: String,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
}

/// How long it may take until the log says so, and a node takes what is started.
const TAKEN_WITHIN: Duration = Duration::from_secs(10);
/// How long the resources may take to start or stop; each has a limit of its own.
const LIMIT: Duration = Duration::from_secs(600);
/// How often the status is looked at.
const LOOK: Duration = Duration::from_millis(50);

/// Does what was asked.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let mut out = io::stdout().lock();
    match &args.verb {
        Verb::List { json } => {
            let status = client.status()?;
            let text = if *json { pretty(&status.groups)? } else { table::group_list(&status) };
            writeln!(out, "{text}")?;
            Ok(Exit::Done)
        }
        Verb::Show { group, json } => {
            let status = client.status_of(group)?;
            let found = named(&status, group)?;
            let text = if *json { pretty(found)? } else { table::group_details(&status, found) };
            writeln!(out, "{text}")?;
            Ok(Exit::Done)
        }
        Verb::Cleanup { group, resource } => {
            let request = Request::Cleanup { group: group.clone(), resource: resource.clone() };
            writeln!(out, "{}", client.order(&request)?)?;
            Ok(Exit::Done)
        }
        Verb::AcceptLoss { group, node } => {
            let lacks = |s: &StatusReport| s.group(group).is_some_and(|g| g.outdated.contains(node));
            let was_outdated = lacks(&client.status()?);
            client.order(&Request::AcceptLoss { group: group.clone(), node: node.clone() })?;
            client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| !lacks(s))?;
            if was_outdated {
                writeln!(out, "{node} may now run {group} with the data that it has")?;
            } else {
                writeln!(out, "the replica of {group} on {node} is not outdated; nothing to do")?;
            }
            Ok(Exit::Done)
        }
        Verb::Start(change) => switch(change, false, &mut client),
        Verb::Stop(change) => switch(change, true, &mut client),
    }
}

fn pretty(value: &impl serde::Serialize) -> Result<String, ClientError> {
    serde_json::to_string_pretty(value).map_err(ClientError::Garbled)
}

/// Finds a group in the status, or lists the groups that exist.
pub(super) fn named<'a>(status: &'a StatusReport, name: &str) -> Result<&'a GroupStatus, ClientError> {
    let known = || status.groups.iter().map(|g| g.name.as_str());
    status.group(name).ok_or_else(|| ClientError::Refused {
        kind: baton_api::protocol::ErrorKind::Refused,
        message: format!(
            "unknown group \"{}\"{}; the groups are: {}",
            name.escape_debug(),
            did_you_mean(name, known()),
            known().collect::<Vec<_>>().join(", ")
        ),
    })
}

/// Gives the order and follows it until it is carried out. Ctrl-C ends the following, not the order.
fn switch(change: &Change, stop: bool, client: &mut Client) -> Result<Exit, Failure> {
    let Change { group, no_wait } = change;
    let message = client.order(&Request::Stopped { group: group.clone(), on: stop })?;
    if *no_wait {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Done);
    }
    let start = Instant::now();
    let mut told = None;
    loop {
        let status = client.status_of(group)?;
        let now = named(&status, group)?;
        let progress = follow::progress(now);
        if told.as_ref() != Some(&progress) {
            if let Some(text) = &progress {
                writeln!(io::stdout().lock(), "{text}")?;
            }
            told = Some(progress);
        }
        if let Some(why) = follow::blocked(now).filter(|_| now.stopped == stop) {
            return Err(Failure::Late(why));
        }
        if now.stopped == stop && (if stop { follow::is_down(now) } else { follow::is_up(now) }) {
            return done(now, stop);
        }
        let waits = now.stopped == stop && !stop && now.owner.is_none();
        if waits && status.stopped {
            writeln!(
                io::stdout().lock(),
                "{group} is not running yet, because the cluster is stopped; run `baton cluster start`"
            )?;
            return Ok(Exit::Done);
        }
        if waits && (status.maintenance || now.maintenance) {
            writeln!(
                io::stdout().lock(),
                "{group} is not running yet; it will start when maintenance mode is turned off"
            )?;
            return Ok(Exit::Done);
        }
        let limit = if now.stopped != stop || waits { TAKEN_WITHIN } else { LIMIT };
        if start.elapsed() >= limit {
            let verb = if stop { "stopped" } else { "started" };
            return Err(Failure::Late(format!(
                "the request was accepted, but {group} has not {verb} after {} s: {}",
                limit.as_secs(),
                now.why
            )));
        }
        thread::sleep(LOOK);
    }
}

fn done(group: &GroupStatus, stop: bool) -> Result<Exit, Failure> {
    let mut out = io::stdout().lock();
    let name = &group.name;
    match &group.owner {
        _ if stop => writeln!(out, "{name} is stopped; run `baton group start {name}` to start it again")?,
        Some(owner) => writeln!(out, "{name} is running on {owner}")?,
        None => {}
    }
    Ok(Exit::Done)
}
