//! `baton fence off`, `on` and `reboot`: an operator switches a node by its devices.

use std::{
    io::{self, Write as _},
    path::Path,
};

use super::devices::{confirms, is_asked, load, node, wait};
use crate::{
    client::Client,
    exit::{Exit, Failure},
};
use baton_api::protocol::Request;
use baton_api::status::StatusReport;
use baton_config::Config;
use baton_resources::fencing::device::{DeviceError, Devices, KeptOff};

/// Arguments of the three.
#[derive(Debug, clap::Args)]
pub(super) struct Change {
    /// Name of the node
    node: String,
    /// Do not ask for confirmation; required when not run in a terminal
    #[arg(long)]
    yes: bool,
    /// Power off even if the node owns groups, is this machine, or the local agent is unreachable
    #[arg(long)]
    force: bool,
}

/// What is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Off,
    On,
    Reboot,
}

/// Switches the node, and says how long that took.
pub(super) fn run(
    args: &Change,
    verb: Verb,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    let config = load(file)?;
    let target = node(&config, &args.node)?;
    let devices = Devices::new(&config);
    if !devices.has(target.id) {
        return Err(Failure::Wrong(DeviceError::Missing { node: args.node.clone() }.to_string()));
    }
    let mut agent = None;
    if verb != Verb::On {
        let answered = connect().ok().and_then(|mut client| Some((client.status().ok()?, client)));
        let status;
        (status, agent) = answered.unzip();
        if let Some(why) = hindrance(&config, status.as_ref(), &args.node).filter(|_| !args.force) {
            return Err(Failure::NotReady(format!("{why}; use --force to power it off anyway")));
        }
    }
    let question = match verb {
        Verb::Off => format!("Power off {} immediately, without a clean shutdown?", args.node),
        Verb::On => format!("Power on {}?", args.node),
        Verb::Reboot => format!("Power-cycle {} immediately, without a clean shutdown?", args.node),
    };
    if !args.yes {
        if !is_asked() {
            return Err(Failure::Wrong("cannot ask for confirmation without a terminal; add --yes".to_owned()));
        }
        if !confirms(&question)? {
            return Err(Failure::Undone("canceled; nothing was changed".to_owned()));
        }
    }
    let undone = |error: DeviceError| Failure::Undone(error.to_string());
    let kept_off = KeptOff::new(&config);
    let unrecorded = |error: io::Error| {
        Failure::Undone(format!("cannot record the request in {}: {error}", config.this.data_dir.display()))
    };
    // The marker comes first, because another node may fence this one as soon as its heartbeats stop.
    let _in_progress = (verb == Verb::Off).then(|| kept_off.add(target.id)).transpose().map_err(unrecorded)?;
    if let Some(client) = agent.as_mut().filter(|_| verb == Verb::Off) {
        if let Err(error) = client.order(&Request::KeepOff { node: args.node.clone() }) {
            eprintln!("baton: warning: other members may power {} on again: {error}", args.node);
        }
    } else if verb != Verb::Off {
        kept_off.remove(target.id).map_err(unrecorded)?;
    }
    let devices = devices.checked_against(super::devices::heartbeats(agent));
    if verb != Verb::On {
        let fenced = wait(devices.off(target.id))?.map_err(undone)?;
        let (by, seconds) = (fenced.devices.join(" and "), fenced.took.as_secs_f64());
        writeln!(io::stdout().lock(), "{} was powered off by {by} in {seconds:.1} s", args.node)?;
    }
    if verb != Verb::Off {
        wait(devices.on(target.id))?.map_err(undone)?;
        writeln!(io::stdout().lock(), "{} is powered on", args.node)?;
    }
    Ok(Exit::Done)
}

/// Why a node should not be switched off: it serves, or gives this very order.
fn hindrance(config: &Config, status: Option<&StatusReport>, node: &str) -> Option<String> {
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
