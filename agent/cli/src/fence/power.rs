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
    /// The node
    node: String,
    /// Do not ask whether this is meant
    #[arg(long)]
    yes: bool,
    /// Also where the node owns groups, or is this machine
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
            return Err(Failure::NotReady(format!("{why}; --force switches it off all the same")));
        }
    }
    let question = match verb {
        Verb::Off => format!("Switch {} off, as if its plug were pulled?", args.node),
        Verb::On => format!("Switch {} on?", args.node),
        Verb::Reboot => format!("Switch {} off and on again, as if its plug were pulled?", args.node),
    };
    if !args.yes {
        if !is_asked() {
            return Err(Failure::Wrong("nobody can be asked here whether this is meant: add --yes".to_owned()));
        }
        if !confirms(&question)? {
            return Err(Failure::Undone("nothing was done".to_owned()));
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
        writeln!(io::stdout().lock(), "{} is off by {by}, after {seconds:.1} s", args.node)?;
    }
    if verb != Verb::Off {
        wait(devices.on(target.id))?.map_err(undone)?;
        writeln!(io::stdout().lock(), "{} has power", args.node)?;
    }
    Ok(Exit::Done)
}

/// Why a node should not be switched off: it serves, or gives this very order.
fn hindrance(config: &Config, status: Option<&StatusReport>, node: &str) -> Option<String> {
    if *config.this.name == *node {
        return Some(format!("{node} is this machine"));
    }
    let Some(status) = status else {
        return Some(format!("no agent answers here, so nobody knows whether {node} owns anything"));
    };
    let owned = status.groups.iter().filter(|group| group.owner.as_deref() == Some(node));
    let owned: Vec<&str> = owned.map(|group| group.name.as_str()).collect();
    (!owned.is_empty()).then(|| format!("{node} owns {}: `baton standby {node}` moves it away", owned.join(", ")))
}
