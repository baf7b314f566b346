//! `baton voter`: who votes on leases and leaders, and how that is changed while the cluster runs.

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

/// Arguments of `baton voter`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Show all machines of the configuration, and which of them vote
    List,
    /// Let a machine vote that the configuration of all machines names, and that runs
    Add {
        /// The machine
        voter: String,
    },
    /// Take its vote from a machine that owns nothing, be it dead; two nodes that are left need fence devices
    Remove {
        /// The machine
        voter: String,
    },
    /// Add one machine, then remove another
    Replace {
        /// The machine that shall vote no more
        old: String,
        /// The machine that shall vote instead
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
        format!("{old} cannot take its own place; name two machines")
    } else if !votes(status, old) {
        format!("{old} does not vote; `baton voter list` shows who does, and `baton voter add {new}` adds one")
    } else if let Some(group) = status.groups.iter().find(has) {
        format!("{old} has {}, or had it until just now; `baton standby {old}` moves everything off it", group.name)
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
            "without {voter} a takeover needs the fence device {device}, which failed when it was last tried: {why}; mend it, and `baton restart` tries it again"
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
    let status = client.wait(LIMIT, &format!("{voter} {what}, or not every owner counts by the change"), settled)?;
    let count = status.voters.iter().filter(|v| v.votes).count();
    let now = if on { "votes now" } else { "votes no more; take it out of the configuration when you like" };
    writeln!(io::stdout().lock(), "{voter} {now}; there are {count} voters")?;
    if count == 2 {
        let next = "write `two_nodes = true` in [cluster] when the file names only them";
        writeln!(io::stdout().lock(), "they are a pair: each switches the other off before it takes over; {next}")?;
    }
    Ok(())
}
