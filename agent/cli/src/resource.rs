//! `baton resource`: operates on or inspects one resource of a group.

mod changes;
mod replicas;

use std::{
    io::{self, Write as _},
    path::Path,
};

use self::replicas::Replicated;
use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_config::duration;
use baton_resources::ReplicaOperation;
use baton_types::ids::Nanos;

/// Arguments of `baton resource`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Restart a resource and its dependents
    ///
    /// Restarts the resource on the group's owner, and waits for the result. For a replicated database,
    /// restarts each replica, moves the group to one of them, and then restarts the old primary.
    Restart {
        #[command(flatten)]
        named: ResourceArgs,
        /// Restart only the database server on this node; a primary hands over first
        #[arg(long)]
        node: Option<String>,
        /// Restart only the primary, without moving the group; clients wait meanwhile
        #[arg(long, conflicts_with = "node")]
        in_place: bool,
        /// How long to wait for each replica to catch up
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse_positive)]
        timeout: Nanos,
    },
    /// Replace the data of a database replica with a copy of the primary's
    ///
    /// Sets the previous data aside, and waits until the replica is in sync. The primary keeps serving.
    Rebuild {
        #[command(flatten)]
        named: ResourceArgs,
        /// Node that has the replica
        #[arg(long)]
        node: String,
        /// Delete the previous data first, if the disk cannot hold both
        #[arg(long)]
        discard: bool,
        /// How long to wait; the rebuild continues after a timeout
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = duration::parse_positive)]
        timeout: Nanos,
    },
    /// Reload a resource's configuration or certificates
    ///
    /// Validates the configuration on every node that runs the resource, then reloads the standbys
    /// and finally the owner. Works for HAProxy, a systemd unit with `ExecReload=`, a process with
    /// `reload_signal`, a script with `reload = true`, and an OCF agent with a `reload` action.
    Reload(ResourceArgs),
    /// List HAProxy's runtime changes, and where the nodes differ
    ///
    /// A runtime change is a difference between a running HAProxy and the files that it loaded. Exits with code 1 if
    /// a node cannot be asked.
    Changes {
        #[command(flatten)]
        named: ResourceArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Let Baton start and stop an unmanaged resource again
    Manage(ResourceArgs),
    /// Stop managing a resource
    ///
    /// Baton does not start, stop or restart an unmanaged resource on any node. While the resource
    /// is running, its group cannot be stopped or moved.
    Unmanage(ResourceArgs),
}

#[derive(Debug, clap::Args)]
struct ResourceArgs {
    /// Group that contains the resource, or GROUP/RESOURCE
    group: String,
    /// Name of a [[group.resource]], or "haproxy", or "vip" for the group's addresses
    resource: Option<String>,
}

impl ResourceArgs {
    /// The names of the group and the resource, from either spelling.
    fn names(&self) -> Result<(String, String), CliError> {
        let names = self.resource.as_deref().map(|name| (&*self.group, name)).or_else(|| self.group.split_once('/'));
        let missing = || CliError::Usage("specify a group and a resource, such as web/haproxy".to_owned());
        names.map(|(group, resource)| (group.to_owned(), resource.to_owned())).ok_or_else(missing)
    }
}

/// Sends the request and prints the result.
pub(super) fn run(
    args: &Args,
    file: &Path,
    client: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let (Action::Restart { named, .. }
    | Action::Rebuild { named, .. }
    | Action::Changes { named, .. }
    | Action::Reload(named)
    | Action::Manage(named)
    | Action::Unmanage(named)) = &args.action;
    let (group, resource) = named.names()?;
    let mut client = client()?;
    let on = match &args.action {
        Action::Restart { node, in_place, timeout, .. } => {
            let is_replicated =
                client.status()?.group(&group).is_some_and(|found| found.replicated.contains(&resource));
            if is_replicated && !in_place {
                return Replicated { client, group, resource, timeout: *timeout }.restart(node.as_deref(), file);
            }
            if node.is_some() {
                return Err(CliError::Usage(format!("{group}/{resource} is not a replicated database; omit --node")));
            }
            if is_replicated {
                replicas::announce_downtime(&group, &resource);
            }
            return execute_and_wait(&Request::RestartResource { group, resource }, &mut client);
        }
        Action::Rebuild { node, discard, timeout, .. } => {
            let operation = if *discard { ReplicaOperation::DiscardAndRebuild } else { ReplicaOperation::Rebuild };
            return Replicated { client, group, resource, timeout: *timeout }.operate(node, operation);
        }
        Action::Reload(_) => return execute_and_wait(&Request::ReloadResource { group, resource }, &mut client),
        Action::Changes { json, .. } => {
            let comparison = changes::Comparison::query(client, &group, &resource)?;
            return if *json { comparison.print_json() } else { comparison.print_table() };
        }
        Action::Manage(_) => false,
        Action::Unmanage(_) => true,
    };
    client.command(&Request::Unmanaged { group: group.clone(), resource: resource.clone(), on })?;
    let mut out = io::stdout().lock();
    match on {
        true => writeln!(
            out,
            "{group}/{resource} is unmanaged: Baton does not start or stop it, and the group cannot move while \
             it is running\nrun `baton resource manage {group} {resource}` to undo this"
        )?,
        false => writeln!(out, "{group}/{resource} is managed again")?,
    }
    Ok(Exit::Success)
}

/// Sends a request to which the agent responds only when the operation has finished.
fn execute_and_wait(request: &Request, client: &mut Client) -> Result<Exit, CliError> {
    // Detect a hung agent with the usual timeout before disabling it.
    client.identity()?;
    client.disable_read_timeout()?;
    writeln!(io::stdout().lock(), "{}", client.command(request)?)?;
    Ok(Exit::Success)
}
