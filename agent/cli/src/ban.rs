//! `baton ban` and `baton unban`: where a group shall not be, and the end of that.

use std::io::{self, Write as _};

use super::{
    client::{Client, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
    restart::time,
};
use baton_api::protocol::Request;
use baton_cluster::ids::Nanos;
use baton_host::clock;
use baton_telemetry::wall;

/// In ns.
const SECOND: Nanos = 1_000_000_000;

/// Arguments of `baton ban`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Group to ban
    group: String,
    /// Node that must not run the group
    node: String,
    /// Remove the ban after this time, such as 2h [default: keep it until `baton unban`]
    #[arg(long = "for", value_name = "TIME", value_parser = time)]
    lasts: Option<Nanos>,
    /// Move the group even if that breaks open connections
    #[arg(long)]
    force: bool,
}

/// Arguments of `baton unban`.
#[derive(Debug, clap::Args)]
pub(super) struct ClearArgs {
    /// Group whose bans to remove
    group: String,
}

/// Gives the order, and says where the group is now.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let Args { group, node, lasts, force } = args;
    let given = clock::today();
    client.order(&Request::Ban { group: group.clone(), node: node.clone(), for_ns: *lasts, force: *force })?;
    // An earlier ban may be there still, with another end.
    let logged = |until: Option<u64>| match (lasts, until) {
        (None, None) => true,
        (Some(lasts), Some(until)) => until >= given + lasts / SECOND,
        _ => false,
    };
    let status = client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| {
        s.group(group).and_then(|g| g.bans.get(node)).is_some_and(|until| logged(*until))
    })?;
    let Some(seen) = status.group(group) else { return Ok(Exit::Done) };
    let until = match seen.bans.get(node).copied().flatten() {
        Some(until) => format!("until {}; run `baton unban {group}` to remove the ban earlier", wall::minute(until)),
        None => format!("until you run `baton unban {group}`"),
    };
    let mut out = io::stdout().lock();
    writeln!(out, "{group} is banned from {node} {until}")?;
    // It leaves now, unless there is nobody to take it.
    let others = seen.candidates.iter().any(|candidate| candidate != node);
    if seen.owner.as_ref() == Some(node) && !others {
        writeln!(out, "{group} stays on {node} until another node is eligible; see `baton explain {group}`")?;
    }
    Ok(Exit::Done)
}

/// Ends all bans of a group, and its return to another node.
pub(super) fn clear(args: &ClearArgs, mut client: Client) -> Result<Exit, Failure> {
    let group = &args.group;
    client.order(&Request::Clear { group: group.clone() })?;
    client
        .wait(LOGGED_WITHIN, NOT_APPLIED, |s| s.group(group).is_some_and(|g| g.bans.is_empty() && g.lent.is_none()))?;
    writeln!(io::stdout().lock(), "{group} has no bans and no scheduled move back")?;
    Ok(Exit::Done)
}
