//! `baton ban` and `baton unban`: keep a group off a node, and lift that restriction.

use std::io::{self, Write as _};

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_config::duration;
use baton_telemetry::timestamp;
use baton_types::ids::Nanos;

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
    /// Move the group even if that breaks open connections, or a check has just failed on a standby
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

    client.command(&Request::Ban { group: group.clone(), node: node.clone(), for_ns: *duration_ns, force: *force })?;
    let status = client.status()?;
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
    client.command(&Request::Clear { group: group.clone() })?;
    writeln!(io::stdout().lock(), "{group} now has no bans and no scheduled move back")?;
    Ok(Exit::Success)
}
