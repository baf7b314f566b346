//! `baton ban` and `baton unban`: keep a group off a node, and lift that restriction.

use std::io::{self, Write as _};

use super::{
    client::{APPLY_TIMEOUT, Client, NOT_APPLIED},
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_cluster::ids::Nanos;
use baton_config::duration;
use baton_host::clock;
use baton_telemetry::timestamp;

const SECOND: Nanos = 1_000_000_000;

/// Arguments of `baton ban`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Group to ban
    group: String,
    /// Node that must not run the group
    node: String,
    /// Remove the ban after this time, such as 2h [default: keep it until `baton unban`]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_positive)]
    duration_ns: Option<Nanos>,
    /// Move the group even if that breaks open connections
    #[arg(long)]
    force: bool,
}

/// Arguments of `baton unban`.
#[derive(Debug, clap::Args)]
pub(super) struct UnbanArgs {
    /// Group whose bans to remove
    group: String,
}

/// Sends the ban, waits until it is applied, and prints when it expires.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let Args { group, node, duration_ns, force } = args;
    let requested_at = clock::unix_time();
    client.execute(&Request::Ban { group: group.clone(), node: node.clone(), for_ns: *duration_ns, force: *force })?;
    // The status may still show an earlier ban with a different expiry.
    let is_applied = |until: Option<u64>| match (duration_ns, until) {
        (None, None) => true,
        (Some(duration_ns), Some(until)) => until >= requested_at + duration_ns / SECOND,
        _ => false,
    };
    let status = client.wait(APPLY_TIMEOUT, NOT_APPLIED, |s| {
        s.group(group).and_then(|g| g.bans.get(node)).is_some_and(|until| is_applied(*until))
    })?;
    let Some(group_status) = status.group(group) else { return Ok(Exit::Success) };
    let until = match group_status.bans.get(node).copied().flatten() {
        Some(until) => {
            format!("until {}; run `baton unban {group}` to remove the ban earlier", timestamp::format_minute(until))
        }
        None => format!("until you run `baton unban {group}`"),
    };
    let mut out = io::stdout().lock();
    writeln!(out, "{group} is banned from {node} {until}")?;
    // The group leaves the node now, unless no other node is eligible.
    let has_other_candidates = group_status.candidates.iter().any(|candidate| candidate != node);
    if group_status.owner.as_ref() == Some(node) && !has_other_candidates {
        writeln!(out, "{group} stays on {node} until another node is eligible; see `baton explain {group}`")?;
    }
    Ok(Exit::Success)
}

/// Removes all bans of a group and cancels its scheduled move back.
pub(super) fn unban(args: &UnbanArgs, mut client: Client) -> Result<Exit, CliError> {
    let group = &args.group;
    client.execute(&Request::Clear { group: group.clone() })?;
    client.wait(APPLY_TIMEOUT, NOT_APPLIED, |s| {
        s.group(group).is_some_and(|g| g.bans.is_empty() && g.returns_to.is_none())
    })?;
    writeln!(io::stdout().lock(), "{group} has no bans and no scheduled move back")?;
    Ok(Exit::Success)
}
