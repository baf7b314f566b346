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
    /// Group that contains the resource
    group: String,
    /// Name of a [[group.resource]], or "haproxy", or "vip" for the group's addresses
    resource: String,
}

/// Asks for it, and says what came of it.
pub(super) fn run(args: &Args, mut client: Client) -> Result<Exit, Failure> {
    let (Resource { group, resource }, on) = match &args.verb {
        Verb::Restart(Resource { group, resource }) => {
            let request = Request::RestartResource { group: group.clone(), resource: resource.clone() };
            return wait_for(&request, &mut client);
        }
        Verb::Reload(Resource { group, resource }) => {
            return wait_for(
                &Request::ReloadResource { group: group.clone(), resource: resource.clone() },
                &mut client,
            );
        }
        Verb::Manage(named) => (named, false),
        Verb::Unmanage(named) => (named, true),
    };
    client.order(&Request::Unmanaged { group: group.clone(), resource: resource.clone(), on })?;
    client.wait(LOGGED_WITHIN, NOT_APPLIED, |s| {
        let unmanaged = |name: &String| name == resource;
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
