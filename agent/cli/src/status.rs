//! `baton status`: the health of the cluster, its groups, resources and members.

mod grid;
mod text;
mod trial;

use std::{
    io::{self, Write as _},
    time::{Duration, Instant},
};

pub(super) use self::text::{CONSEQUENCES_MAX, render};
use super::{
    client::{Client, ClientError},
    exit::{CliError, Exit},
    terminal::Terminal,
};
use baton_api::status::StatusReport;

/// No further query for resource states is started after this time.
const QUERY_TIMEOUT: Duration = Duration::from_millis(400);
/// How long to wait for a leader election to finish.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `baton status`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Print the status as JSON
    #[arg(long)]
    json: bool,
    /// Also show resources, members, links, accepted risks, the lease and the Raft leader
    #[arg(short, long)]
    verbose: bool,
}

#[derive(serde::Serialize)]
struct Output<'a> {
    #[serde(flatten)]
    status: &'a StatusReport,
    /// Why the command fails, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
}

/// Prints the status. The exit code shows whether there is a quorum.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let status =
        if args.json { fetch(&mut client)? } else { after_election(&mut client, Client::wait_for_change, fetch)? };
    let text = if args.json {
        serde_json::to_string_pretty(&Output { status: &status, code: (!status.quorum).then_some("no_quorum") })
            .map_err(ClientError::InvalidJson)?
    } else {
        render(&status, args.verbose, Terminal::of_stdout().unwrap_or(Terminal::PLAIN))
    };
    writeln!(io::stdout().lock(), "{text}")?;
    Ok(if status.quorum { Exit::Success } else { Exit::Unavailable })
}

/// Repeats the query while a leader is being elected. A routine change of leader is not worth a
/// warning.
pub(super) fn after_election<C>(
    client: &mut C,
    wait: impl Fn(&mut C) -> Result<(), ClientError>,
    mut query: impl FnMut(&mut C) -> Result<StatusReport, ClientError>,
) -> Result<StatusReport, ClientError> {
    let deadline = Instant::now() + ELECTION_TIMEOUT;
    loop {
        let status = query(client)?;
        if !status.is_electing() || Instant::now() >= deadline {
            return Ok(status);
        }
        wait(client)?;
    }
}

/// Gets the status, with the resource states of the other nodes if they can be queried quickly.
pub(super) fn fetch(client: &mut Client) -> Result<StatusReport, ClientError> {
    let mut status = client.status()?;
    if status.can_query_runs() {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        for group in status.groups.iter_mut().take_while(|_| Instant::now() < deadline) {
            let answer = client.group_status(&group.name)?.groups.into_iter().find(|g| g.name == group.name);
            group.add_runs(answer.map(|g| g.runs).unwrap_or_default());
        }
    }
    Ok(status)
}

#[cfg(test)]
pub(super) mod tests;
