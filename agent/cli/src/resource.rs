//! `baton resource`: restarts, reloads, unmanages or manages one resource of a group.

use std::io::{self, Write as _};

use super::{
    client::{Client, LOGGED_WITHIN, NOT_APPLIED},
    exit::{Exit, Failure},
};
use baton_api::protocol::Request;

/// Arguments of `baton resource`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Restart a resource and its dependents on the group's owner
    ///
    /// Waits for the result.
    Restart(Resource),
    /// Reload a resource's configuration or certificates
    ///
    /// Validates the configuration on every node that runs the resource, then reloads the standbys and finally the
    /// owner. Works for HAProxy, a systemd unit with `ExecReload=`, a process with `reload_signal`, a script with
    /// `reload = true`, and an OCF agent with a `reload` action.
    Reload(Resource),
    /// Let Baton start and stop an unmanaged resource again
    Manage(Resource),
    /// Stop managing a resource
    ///
    /// Baton does not start, stop or restart an unmanaged resource on any node. While the resource is running, its
    /// group cannot be stopped or moved.
    Unmanage(Resource),
}

#[derive(Debug, clap::Args)]
struct Resource {
    /// Group that contains the resource, or GROUP/RESOURCE
    group: String,
    /// Name of a [[group.resource]], or "haproxy", or "vip" for the group's addresses
    resource: Option<String>,
}

impl Resource {
    /// The names of the group and the resource, from either spelling.
    fn names(&self) -> Result<(String, String), Failure> {
        let names = self.resource.as_deref().map(|name| (&*self.group, name)).or_else(|| self.group.split_once('/'));
        let missing = || Failure::Wrong("specify a group and a resource, such as web/haproxy".to_owned());
        names.map(|(group, resource)| (group.to_owned(), resource.to_owned())).ok_or_else(missing)
    }
}

/// Asks for it, and says what came of it.
pub(super) fn run(args: &Args, client: impl FnOnce() -> Result<Client, Failure>) -> Result<Exit, Failure> {
    let (Verb::Restart(named) | Verb::Reload(named) | Verb::Manage(named) | Verb::Unmanage(named)) = &args.verb;
    let (group, resource) = named.names()?;
    let mut client = client()?;
    let on = match args.verb {
        Verb::Restart(_) => return wait_for(&Request::RestartResource { group, resource }, &mut client),
        Verb::Reload(_) => return wait_for(&Request::ReloadResource { group, resource }, &mut client),
        Verb::Manage(_) => false,
        Verb::Unmanage(_) => true,
    };
    client.order(&Request::Unmanaged { group: group.clone(), resource: resource.clone(), on })?;
    client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| {
        let unmanaged = |name: &String| *name == resource;
        s.groups.iter().any(|g| g.name == *group && g.unmanaged.iter().any(unmanaged) == on)
    })?;
    let mut out = io::stdout().lock();
    match on {
        true => writeln!(
            out,
            "{group}/{resource} is unmanaged: Baton does not start or stop it, and the group cannot move while \
             it is running\nrun `baton resource manage {group} {resource}` to undo this"
        )?,
        false => writeln!(out, "{group}/{resource} is managed again")?,
    }
    Ok(Exit::Done)
}

/// Gives an order that the agent answers when it is carried out.
fn wait_for(request: &Request, client: &mut Client) -> Result<Exit, Failure> {
    // An agent that hangs is noticed here, with the usual timeout.
    client.life()?;
    client.be_patient()?;
    writeln!(io::stdout().lock(), "{}", client.order(request)?)?;
    Ok(Exit::Done)
}
