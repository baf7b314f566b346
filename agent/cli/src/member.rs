//! `baton member`: lists and changes the voting members of a running cluster.

mod machines;
mod renumber;

use std::{
    io::{self, Write as _},
    time::Duration,
};

use clap::Subcommand;

use super::{
    client::Client,
    cluster::InviteArgs,
    configure::session::Session,
    exit::{CliError, Exit},
    table,
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, StatusReport},
};
use baton_types::ids::Role;

/// Arguments of `baton member`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the configured members and show which of them vote
    List,
    /// Add a member to the cluster
    ///
    /// With addresses, adds a new machine to the configuration of all members, prints its join
    /// token, and gives it a vote once its agent runs. This needs `accept_changes = true` in [this],
    /// and resumes if you run it again. With only a name, gives a vote to a member that is already
    /// configured and running.
    Add {
        /// Name of the member, and the backplane addresses of a new one: lb3=10.0.0.3. Append
        /// ,interface=eth1 if its client-facing interface differs from the first node's
        #[arg(value_name = "MEMBER[=ADDRESS]")]
        voter: String,
        /// The new machine only votes, and runs no groups
        #[arg(long)]
        arbiter: bool,
        #[command(flatten)]
        invite: InviteArgs,
    },
    /// Remove a member from the cluster
    ///
    /// The member may be offline, but must own no groups. If only two nodes remain, they need fence
    /// devices or `tie_breaker = "network"`. If the other members have `accept_changes = true`, it
    /// is also removed from their configuration.
    Remove {
        /// Name of the member
        #[arg(value_name = "MEMBER")]
        voter: String,
        /// Only take its vote away
        #[arg(long)]
        keep_config: bool,
    },
    /// Change the backplane addresses of a member
    ///
    /// Assign the new addresses to its machine first, and run this command there. The old ones may be
    /// gone already. If `baton status` reports the change, you can run the command on any node.
    Renumber {
        /// Name of the member, and its address on each link: lb2=10.0.0.7,192.0.2.12
        #[arg(value_name = "MEMBER=ADDRESS")]
        member: baton_joining::draft::Machine,
    },
    /// Replace a member's machine
    ///
    /// With one name, retires the member's machine for good and prints a join token for a
    /// reinstalled one with the same addresses. With two names, gives the vote of the first member
    /// to the second, which must be configured and running.
    Replace {
        /// Member to replace
        old: String,
        /// Member to add in its place
        new: Option<String>,
        #[command(flatten)]
        invite: InviteArgs,
    },
}

/// How long to wait until a change is committed and every owner has applied it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a subcommand, and waits until the change has taken effect.
pub(super) fn run(
    args: &Args,
    file: Option<&std::path::Path>,
    connect: impl Fn() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let connect_as_admin = || {
        let client = connect()?;
        // An older agent has no session, and no admin key either.
        if let Ok(session) = Session::open(client.reconnect()?) {
            session.check_admin()?;
        }
        Ok::<_, CliError>(client)
    };
    match &args.action {
        // An agent without any of its addresses cannot start, so this command must work without one.
        Action::Renumber { member } => {
            return renumber::run(member, file.unwrap_or(baton_config::CONFIG_FILE.as_ref()), &connect);
        }
        Action::List => write!(io::stdout().lock(), "{}", table::voter_list(&connect()?.status()?))?,
        Action::Add { voter, arbiter, invite } if voter.contains('=') => {
            let (machine, role) =
                (voter.parse().map_err(CliError::Usage)?, if *arbiter { Role::Arbiter } else { Role::Node });
            machines::add(&mut Session::open(connect_as_admin()?)?, &machine, role, invite)?;
        }
        Action::Add { voter, .. } => set_voting(&mut connect_as_admin()?, voter, true)?,
        Action::Remove { voter, keep_config } => remove(connect_as_admin()?, voter, *keep_config, file)?,
        Action::Replace { old, new: None, invite } => {
            machines::reinstall(&mut Session::open(connect_as_admin()?)?, old, invite)?
        }
        Action::Replace { old, new: Some(new), .. } => {
            let mut client = connect_as_admin()?;
            check_replacement(&client.status()?, old, new)?;
            if !is_voting(&client.status()?, new) {
                set_voting(&mut client, new, true)?;
            }
            set_voting(&mut client, old, false)?;
        }
    }
    Ok(Exit::Success)
}

fn remove(mut client: Client, name: &str, keep_config: bool, file: Option<&std::path::Path>) -> Result<(), CliError> {
    let status = client.status()?;
    check_devices(&status, name, file)?;
    // An older agent has no session, and leaves the configuration to the operator.
    let session = if keep_config { None } else { Session::open(client.reconnect()?).ok() };
    let configuration = session.as_ref().map(|session| machines::without(session, name)).transpose()?.flatten();
    let Some((mut session, configuration)) = session.zip(configuration) else {
        set_voting(&mut client, name, false)?;
        let two = if client.status()?.voter_count() == 2 { ", and set `two_nodes = true` in [cluster]" } else { "" };
        return Ok(writeln!(io::stdout().lock(), "you can now remove it from the configuration{two}")?);
    };
    machines::unconfigure(&mut session, name, configuration)
}

/// Checks that `old` can be removed before `new` is added.
fn check_replacement(status: &StatusReport, old: &str, new: &str) -> Result<(), CliError> {
    let has = |g: &&GroupStatus| [&g.owner, &g.draining_on, &g.moving_to].into_iter().flatten().any(|node| node == old);
    let reason = if old == new {
        format!("cannot replace {old} with itself; specify two different members")
    } else if !is_voting(status, old) {
        format!("{old} is not a voting member (see `baton member list`); to add {new}, run `baton member add {new}`")
    } else if let Some(group) = status.groups.iter().find(has) {
        format!("{old} still owns, drains or is receiving {}; run `baton standby {old}` first", group.name)
    } else {
        return Ok(());
    };
    Err(CliError::Usage(reason))
}

/// Checks the fence devices if the removal would leave two nodes, whose failover depends on them.
fn check_devices(status: &StatusReport, voter: &str, file: Option<&std::path::Path>) -> Result<(), CliError> {
    if status.voter_count() != 3 || !is_voting(status, voter) || status.pair.is_some() {
        return Ok(());
    }
    // Without the file, the agents still refuse to fence with such a device.
    if let Ok(loaded) = baton_config::load(
        file.unwrap_or(baton_config::CONFIG_FILE.as_ref()),
        Some(&status.node),
        baton_resources::parsers(),
    ) && let Some(error) = baton_resources::fencing::device::metadata::fabric_devices(&loaded.config).pop()
    {
        return Err(CliError::Usage(format!("removing {voter} would leave two nodes; {error}")));
    }
    let mut needed = status.fence_devices.iter().filter(|device| device.nodes.iter().any(|node| node != voter));
    match needed.find_map(|device| Some((&device.name, device.error.as_ref()?))) {
        Some((device, reason)) => Err(CliError::Usage(format!(
            "without {voter}, failover depends on fence device {device}, which failed its last test: {reason}. \
             Fix the device, then run `baton reload` to test it again"
        ))),
        None => Ok(()),
    }
}

fn is_voting(status: &StatusReport, voter: &str) -> bool {
    status.voters.iter().any(|v| v.name == voter && v.votes)
}

fn set_voting(client: &mut Client, voter: &str, on: bool) -> Result<(), CliError> {
    client.command(&Request::Voter { voter: voter.to_owned(), on })?;
    wait_for_vote(client, voter, on)
}

fn wait_for_vote(client: &mut Client, voter: &str, on: bool) -> Result<(), CliError> {
    let problem = if on { "does not vote yet" } else { "still votes" };
    let settled = |s: &StatusReport| is_voting(s, voter) == on && !s.changing;
    let status = client.wait(
        CHANGE_TIMEOUT,
        &format!("{voter} {problem}, or some owners have not applied the change,"),
        settled,
    )?;
    let count = status.voters.iter().filter(|v| v.votes).count();
    let result = if on { "is now a voting member" } else { "is no longer a voting member" };
    writeln!(io::stdout().lock(), "{voter} {result}; the cluster has {count} voting members")?;
    if count == 2 {
        writeln!(io::stdout().lock(), "in a two-node cluster, a node fences its peer before it takes over")?;
    }
    Ok(())
}
