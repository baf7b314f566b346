//! `baton fence`: what switches nodes off, and an operator's word where nothing can.
//!
//! The devices are called from here, and not by the agent: so they can be tried before it runs, and used while it hangs.

mod confirm;
mod devices;
mod power;

use std::path::Path;

use super::{
    client::Client,
    events,
    exit::{Exit, Failure},
};

/// Arguments of `baton fence`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Show the fence devices, whom they switch off, and whether they could be used when the agent here tried them last
    List(devices::Listed),
    /// Ask the devices whether nodes have power
    Status(devices::Asked),
    /// Try devices now, as the agent does regularly; they switch nothing
    Test(devices::Tested),
    /// Power a node off and verify it. It stays off until you power it on
    Off(power::Change),
    /// Give a node its power
    On(power::Change),
    /// Switch a node off, and on again
    Reboot(power::Change),
    /// Show the fences of this node, and the failovers that waited for one
    History {
        /// One JSON object a line
        #[arg(long)]
        json: bool,
    },
    /// Confirm that a machine is off: groups that wait for its fence are started elsewhere. If it runs after all, two nodes write to
    /// one storage, and destroy it
    Confirm(confirm::Args),
}

/// Carries the verb out.
pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    match &args.verb {
        Verb::List(args) => devices::list(args, file, connect),
        Verb::Status(args) => devices::status(args, file),
        Verb::Test(args) => devices::test(args, file, connect().ok()),
        Verb::Off(args) => power::run(args, power::Verb::Off, file, connect),
        Verb::On(args) => power::run(args, power::Verb::On, file, connect),
        Verb::Reboot(args) => power::run(args, power::Verb::Reboot, file, connect),
        Verb::History { json } => events::run(&events::Args::of_fences(*json), connect()?),
        Verb::Confirm(args) => confirm::run(args, connect()?),
    }
}

/// Tries the devices that a new machine would switch others off by. Whoever sets a cluster up learns here, and not in its first failover,
/// what is wrong with them.
pub(super) fn try_those_of_others(file: &Path) -> Result<(), Failure> {
    let config = devices::load(Some(file))?;
    let me = config.this.id;
    let of_others = config.shared.fence_devices.iter().filter(|device| device.nodes.keys().any(|node| *node != me));
    let names: Vec<String> = of_others.map(|device| device.name.clone()).collect();
    if !names.is_empty() && devices::test(&devices::Tested::these(names), Some(file), None)? != Exit::Done {
        eprintln!(
            "baton: nobody takes over from a machine that cannot be switched off; once this is mended, `baton fence test` tries again"
        );
    }
    Ok(())
}
