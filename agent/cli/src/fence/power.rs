//! `baton fence off`, `on` and `reboot`: change a node's power state through its fence devices.

use std::{
    io::{self, Write as _},
    path::Path,
};

use super::devices::{block_on, confirm, is_interactive, load, node};
use crate::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_api::status::StatusReport;
use baton_config::Config;
use baton_resources::fencing::device::{DeviceError, Devices, KeptOff};

/// Arguments of `baton fence off`, `on` and `reboot`.
#[derive(Debug, clap::Args)]
pub(super) struct PowerArgs {
    /// Name of the node
    node: String,
    /// Do not ask for confirmation; required when not run in a terminal
    #[arg(long)]
    yes: bool,
    /// With `off` and `reboot`: proceed even if the node owns groups, is this machine, or the local agent is unreachable
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PowerAction {
    Off,
    On,
    Reboot,
}

/// Changes the power state, and prints how long the power-off took.
pub(super) fn run(
    args: &PowerArgs,
    action: PowerAction,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let config = load(file)?;
    let target = node(&config, &args.node)?;
    let devices = Devices::new(&config);
    if !devices.has_device_for(target.id) {
        return Err(CliError::Usage(DeviceError::Missing { node: args.node.clone() }.to_string()));
    }
    let mut agent = None;
    if action != PowerAction::On {
        let connected = connect().ok().and_then(|mut client| Some((client.status().ok()?, client)));
        let status;
        (status, agent) = connected.unzip();
        if let Some(reason) = refusal_reason(&config, status.as_ref(), &args.node)
            && !args.force
        {
            return Err(CliError::NotReady(format!("{reason}; use --force to power it off anyway")));
        }
    }
    let question = match action {
        PowerAction::Off => format!("Power off {} immediately, without a clean shutdown?", args.node),
        PowerAction::On => format!("Power on {}?", args.node),
        PowerAction::Reboot => format!("Power-cycle {} immediately, without a clean shutdown?", args.node),
    };
    if !args.yes {
        if !is_interactive() {
            return Err(CliError::Usage("cannot ask for confirmation without a terminal; add --yes".to_owned()));
        }
        if !confirm(&question)? {
            return Err(CliError::Failed("canceled; nothing was changed".to_owned()));
        }
    }
    let failed = |error: DeviceError| CliError::Failed(error.to_string());
    let kept_off = KeptOff::new(&config);
    let unrecorded = |error: io::Error| {
        CliError::Failed(format!("cannot record the request in {}: {error}", config.this.data_dir.display()))
    };
    // If the agent also fences the node, it would power it on before this command has seen it off.
    let in_progress = (action != PowerAction::On).then(|| kept_off.begin_power_off(target.id));
    let in_progress = in_progress.transpose().map_err(unrecorded)?;
    // The marker comes first, because another node may fence this one as soon as its heartbeats
    // stop.
    let recorded = if action == PowerAction::Off { kept_off.add(target.id) } else { kept_off.remove(target.id) };
    recorded.map_err(unrecorded)?;
    if let Some(client) = agent.as_mut()
        && action == PowerAction::Off
        && let Err(error) = client.execute(&Request::KeepOff { node: args.node.clone() })
    {
        eprintln!("baton: warning: other members may power {} on again: {error}", args.node);
    }
    let devices = devices.checked_against(super::devices::heartbeats(agent));
    if let Some(_lock) = in_progress {
        let fenced = block_on(devices.off(target.id))?.map_err(failed)?;
        let (by, seconds) = (fenced.devices.join(" and "), fenced.took.as_secs_f64());
        writeln!(io::stdout().lock(), "{} was powered off by {by} in {seconds:.1} s", args.node)?;
    }
    if action != PowerAction::Off {
        block_on(devices.on(target.id))?.map_err(failed)?;
        writeln!(io::stdout().lock(), "{} is powered on", args.node)?;
    }
    Ok(Exit::Success)
}

/// Returns why a node should not be powered off: it owns groups, that cannot be checked, or it is
/// this machine.
fn refusal_reason(config: &Config, status: Option<&StatusReport>, node: &str) -> Option<String> {
    if *config.this.name == *node {
        return Some(format!("{node} is this machine"));
    }
    let Some(status) = status else {
        return Some(format!("cannot check whether {node} owns groups, because the local agent is unreachable"));
    };
    let owned = status.groups.iter().filter(|group| group.owner.as_deref() == Some(node));
    let owned: Vec<&str> = owned.map(|group| group.name.as_str()).collect();
    (!owned.is_empty()).then(|| format!("{node} owns {} (run `baton standby {node}` first)", owned.join(", ")))
}
