//! `baton fence`: operates fence devices and confirms manual fencing.
//!
//! The command calls the devices directly, so they can be tested before the agent runs and used
//! while it is hung.

mod confirm;
mod devices;
mod power;

use std::path::Path;

use super::{
    client::Client,
    events,
    exit::{CliError, Exit},
};

/// Arguments of `baton fence`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the fence devices, their nodes and the result of the last local test
    List(devices::ListArgs),
    /// Query the power state of nodes
    ///
    /// Does not change the power state. Exits with code 1 if a device cannot report it.
    Status(devices::StatusArgs),
    /// Test fence devices without changing any power state
    ///
    /// Runs the same test that the agent runs periodically. Exits with code 1 if a device is
    /// unusable.
    Test(devices::TestArgs),
    /// Power a node off and verify the result
    ///
    /// The node stays off until you power it on. Without `--force`, the command is refused (exit
    /// code 3) if the node owns groups, if it is this machine, or if the local agent is
    /// unreachable.
    Off(power::PowerArgs),
    /// Power a node on
    On(power::PowerArgs),
    /// Power a node off and on again
    ///
    /// Without `--force`, the command is refused (exit code 3) if the node owns groups, if it is
    /// this machine, or if the local agent is unreachable.
    Reboot(power::PowerArgs),
    /// Show fencing operations and the failovers that waited for one
    History {
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Confirm manually that a node is powered off
    ///
    /// Groups that are waiting for the node to be fenced then start on another node. In a two-node
    /// cluster, the remaining node continues without its peer.
    ///
    /// Warning: if the node is in fact still running, two nodes write to the same storage and
    /// corrupt it.
    Confirm(confirm::Args),
}

pub(super) fn run(
    args: &Args,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    match &args.action {
        Action::List(args) => devices::list(args, file, connect),
        Action::Status(args) => devices::status(args, file),
        Action::Test(args) => devices::test(args, file, connect().ok()),
        Action::Off(args) => power::run(args, power::PowerAction::Off, file, connect),
        Action::On(args) => power::run(args, power::PowerAction::On, file, connect),
        Action::Reboot(args) => power::run(args, power::PowerAction::Reboot, file, connect),
        Action::History { json } => events::run(&events::Args::fence_history(*json), connect()?),
        Action::Confirm(args) => confirm::run(args, connect()?),
    }
}

/// Tests the devices with which a new member would fence other nodes, so that problems show up
/// during setup instead of in the first failover.
pub(super) fn test_peer_devices(file: &Path) -> Result<(), CliError> {
    let config = devices::load(Some(file))?;
    let me = config.this.id;
    let peer_devices = config.shared.fence_devices.iter().filter(|device| device.nodes.keys().any(|node| *node != me));
    let names: Vec<String> = peer_devices.map(|device| device.name.clone()).collect();
    if !names.is_empty() && devices::test(&devices::TestArgs::for_devices(names), Some(file), None)? != Exit::Success {
        eprintln!(
            "baton: warning: failover from a node is not possible while it cannot be fenced; fix the device, \
             then run `baton fence test`"
        );
    }
    Ok(())
}
