//! `baton member`: who votes on leases and leaders, and how that is changed while the cluster runs.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use clap::Subcommand;

use super::{
    client::Client,
    exit::{Exit, Failure},
    table,
};
use baton_api::{
    protocol::Request,
    status::{GroupStatus, StatusReport},
};

/// Arguments of `baton member`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// List the configured members and show which of them vote
    List,
    /// Add a member to the quorum
    ///
    /// The member must be in the configuration of all members, and its agent must be running. Waits up to 30 s for
    /// the change to take effect.
    Add {
        /// Name of the member
        #[arg(value_name = "MEMBER")]
        voter: String,
    },
    /// Remove a member from the quorum
    ///
    /// The member may be offline, but must own no groups. If only two nodes remain, they need fence devices. Waits
    /// up to 30 s for the change to take effect.
    Remove {
        /// Name of the member
        #[arg(value_name = "MEMBER")]
        voter: String,
    },
    /// Add one member, then remove another
    Replace {
        /// Member to remove
        old: String,
        /// Member to add
        new: String,
    },
}

/// How long it may take until the log says so and every owner counts by it.
const LIMIT: Duration = Duration::from_secs(30);

/// Carries out what is asked, and waits until it is in force.
pub(super) fn run(args: &Args, file: Option<&std::path::Path>, mut client: Client) -> Result<Exit, Failure> {
    match &args.what {
        What::List => write!(io::stdout().lock(), "{}", table::voter_list(&client.status()?))?,
        What::Add { voter } => change(&mut client, voter, true)?,
        What::Remove { voter } => {
            check_devices(&client.status()?, voter, file)?;
            change(&mut client, voter, false)?;
        }
        What::Replace { old, new } => {
            check_replacement(&client.status()?, old, new)?;
            if !votes(&client.status()?, new) {
                change(&mut client, new, true)?;
            }
            change(&mut client, old, false)?;
        }
    }
    Ok(Exit::Done)
}

/// Whether the old one can go, so that the new one is not admitted in vain.
fn check_replacement(status: &StatusReport, old: &str, new: &str) -> Result<(), Failure> {
    let has = |g: &&GroupStatus| [&g.owner, &g.draining_on, &g.moving_to].into_iter().flatten().any(|node| node == old);
    let why = if old == new {
        format!("cannot replace {old} with itself; specify two different members")
    } else if !votes(status, old) {
        format!("{old} is not a voting member (see `baton member list`); to add {new}, run `baton member add {new}`")
    } else if let Some(group) = status.groups.iter().find(has) {
        format!("{old} still owns, drains or is receiving {}; run `baton standby {old}` first", group.name)
    } else {
        return Ok(());
    };
    Err(Failure::Wrong(why))
}

/// Where two machines would be left, nothing but their fence devices lets one take over from the other.
fn check_devices(status: &StatusReport, voter: &str, file: Option<&std::path::Path>) -> Result<(), Failure> {
    if status.voting() != 3 || !votes(status, voter) || status.pair.is_some() {
        return Ok(());
    }
    // Without the file, the agents still refuse to fence with such a device.
    if let Ok(loaded) = baton_config::load(file.unwrap_or(baton_config::CONFIG_FILE.as_ref()), Some(&status.node))
        && let Some(error) = baton_resources::fencing::device::metadata::fabric_devices(&loaded.config).pop()
    {
        return Err(Failure::Wrong(format!("removing {voter} would leave two nodes; {error}")));
    }
    let mut needed = status.fence_devices.iter().filter(|device| device.nodes.iter().any(|node| node != voter));
    match needed.find_map(|device| Some((&device.name, device.error.as_ref()?))) {
        Some((device, why)) => Err(Failure::Wrong(format!(
            "without {voter}, failover depends on fence device {device}, which failed its last test: {why}. \
             Fix the device, then run `baton reload` to test it again"
        ))),
        None => Ok(()),
    }
}

fn votes(status: &StatusReport, voter: &str) -> bool {
    status.voters.iter().any(|v| v.name == voter && v.votes)
}

fn change(client: &mut Client, voter: &str, on: bool) -> Result<(), Failure> {
    client.order(&Request::Voter { voter: voter.to_owned(), on })?;
    let what = if on { "does not vote yet" } else { "still votes" };
    let settled = |s: &StatusReport| votes(s, voter) == on && !s.changing;
    let status =
        client.wait(LIMIT, &format!("{voter} {what}, or some owners have not applied the change,"), settled)?;
    let count = status.voters.iter().filter(|v| v.votes).count();
    let now = if on {
        "is now a voting member"
    } else {
        "is no longer a voting member and can be removed from the configuration"
    };
    writeln!(io::stdout().lock(), "{voter} {now}; the cluster has {count} voting members")?;
    if count == 2 {
        let next = "set `two_nodes = true` in [cluster] once the configuration lists only these two";
        writeln!(io::stdout().lock(), "in a two-node cluster, a node fences its peer before it takes over; {next}")?;
    }
    Ok(())
}
