//! `baton explain`: why a group runs where it does, or why it does not run, and what to do next.

use std::io::{self, Write as _};

use super::{
    client::{Client, ClientError},
    exit::{CliError, Exit},
    table,
};
use baton_api::{
    explain::Explanation,
    protocol::{Request, Response},
};

/// Arguments of `baton explain`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The group [default: all groups]
    group: Option<String>,
    /// Print JSON: an object for one group, an array for all groups
    #[arg(long)]
    json: bool,
}

/// Queries the agent and prints the explanations.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, CliError> {
    let groups = match &args.group {
        Some(group) => vec![group.clone()],
        None => client.status()?.groups.into_iter().map(|group| group.name).collect(),
    };
    let explanations = groups.iter().map(|group| fetch(&mut client, group)).collect::<Result<Vec<_>, _>>()?;
    let text = match (&explanations[..], args.json) {
        ([one], true) if args.group.is_some() => serde_json::to_string_pretty(one).map_err(ClientError::InvalidJson)?,
        (all, true) => serde_json::to_string_pretty(all).map_err(ClientError::InvalidJson)?,
        ([], false) => "No groups are configured.".to_owned(),
        (all, false) => all.iter().map(table::explanation).collect::<Vec<_>>().join("\n\n"),
    };
    writeln!(io::stdout().lock(), "{text}")?;
    Ok(Exit::Success)
}

/// Gets the explanation of one group.
pub(super) fn fetch(client: &mut Client, group: &str) -> Result<Explanation, ClientError> {
    client.send(&Request::Explain { group: group.to_owned() })?;
    match client.receive()? {
        Response::Explanation { explanation } => Ok(*explanation),
        _ => Err(ClientError::Unexpected),
    }
}
