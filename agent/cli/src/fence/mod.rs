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
    /// List the fence devices, their nodes and the result of the last local test
    List(devices::Listed),
    /// Query the power state of nodes
    ///
    /// Does not change the power state. Exits with code 1 if a device cannot report it.
    Status(devices::Asked),
    /// Test fence devices without changing any power state
    ///
    /// Runs the same test that the agent runs periodically. Exits with code 1 if a device is unusable.
    Test(devices::Tested),
    /// Power a node off and verify the result
    ///
    /// The node stays off until you power it on. Without `--force`, the command is refused (exit code 3) if the
    /// node owns groups, if it is this machine, or if the local agent is unreachable.
    Off(power::Change),
    /// Power a node on
    On(power::Change),
    /// Power a node off and on again
    ///
    /// Without `--force`, the command is refused (exit code 3) if the node owns groups, if it is this machine, or
    /// if the local agent is unreachable.
    Reboot(power::Change),
    /// Show fencing operations and the failovers that waited for one
    History {
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Confirm manually that a node is powered off
    ///
    /// Groups that are waiting for the node to be fenced then start on another node. In a two-node cluster, the
    /// remaining node continues without its peer.
    ///
    /// Warning: if the node is in fact still running, two nodes write to the same storage and corrupt it.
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
            "baton: warning: failover from a node is not possible while it cannot be fenced; fix the device, \
             then run `baton fence test`"
        );
    }
    Ok(())
}
