//! `baton resource`: restarts, reloads, unmanages or manages one resource of a group.

use std::io::{self, Write as _};

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;

/// Arguments of `baton resource`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Restart a resource and its dependents on the group's owner
    ///
    /// Waits for the result.
    Restart(ResourceArgs),
    /// Reload a resource's configuration or certificates
    ///
    /// Validates the configuration on every node that runs the resource, then reloads the standbys
    /// and finally the owner. Works for HAProxy, a systemd unit with `ExecReload=`, a process with
    /// `reload_signal`, a script with `reload = true`, and an OCF agent with a `reload` action.
    Reload(ResourceArgs),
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
pub(super) fn run(args: &Args, client: impl FnOnce() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    let (Action::Restart(named) | Action::Reload(named) | Action::Manage(named) | Action::Unmanage(named)) =
        &args.action;
    let (group, resource) = named.names()?;
    let mut client = client()?;
    let on = match args.action {
        Action::Restart(_) => return execute_and_wait(&Request::RestartResource { group, resource }, &mut client),
        Action::Reload(_) => return execute_and_wait(&Request::ReloadResource { group, resource }, &mut client),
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
