//! `baton fence list`, `status` and `test`: they change nothing.

use std::{
    future::Future,
    io::{self, Write as _},
    path::Path,
    time::Duration,
};

use comfy_table::Table;
use serde_json::json;

use crate::{
    client::Client,
    exit::{Exit, Failure, colour},
    terminal,
};
use baton_api::status::FenceDeviceStatus;
use baton_config::{self as config, CONFIG_FILE, Config, FenceDevice, Voter};
use baton_resources::fencing::device::{Devices, Heartbeat, Heartbeats};
use baton_telemetry::wall;

const NO_DEVICES: &str = "no fence devices are configured (see [[fence_device]])";

/// Arguments of `baton fence list`.
#[derive(Debug, clap::Args)]
pub(super) struct Listed {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `baton fence status`.
#[derive(Debug, clap::Args)]
pub(super) struct Asked {
    /// Nodes to query [default: all nodes that have a fence device]
    nodes: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `baton fence test`.
#[derive(Debug, clap::Args)]
pub(super) struct Tested {
    /// Devices to test [default: all]
    devices: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Tested {
    /// These devices, told in words.
    pub(super) const fn these(devices: Vec<String>) -> Self {
        Self { devices, json: false }
    }
}

/// The configuration of this machine; its warnings are the agent's business.
pub(super) fn load(file: Option<&Path>) -> Result<Config, Failure> {
    Ok(config::load(file.unwrap_or(Path::new(CONFIG_FILE)), None)?.config)
}

/// The node with a name.
pub(super) fn node<'c>(config: &'c Config, name: &str) -> Result<&'c Voter, Failure> {
    config.shared.voter_named(name).ok_or_else(|| {
        let names: Vec<&str> = config.shared.voters.values().map(|v| &*v.name).collect();
        unknown_node(name, &names)
    })
}

/// The error for a name that is not one of `members`.
pub(super) fn unknown_node(name: &str, members: &[&str]) -> Failure {
    let hint = config::did_you_mean(name, members.iter().copied());
    Failure::Wrong(format!("unknown node \"{name}\"{hint}; the members are: {}", members.join(", ")))
}

/// Waits for what the devices do.
pub(super) fn wait<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work))
}

/// Shows the devices of the configuration, with what the agent knows of them, if one runs.
pub(super) fn list(
    args: &Listed,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, Failure>,
) -> Result<Exit, Failure> {
    let config = load(file)?;
    let known = connect().and_then(|mut client| Ok(client.status()?.fence_devices)).unwrap_or_default();
    let device = |device: &FenceDevice| {
        let tried = known.iter().find(|known| known.name == device.name);
        let (tried_at, error) = tried.map_or((None, None), |tried| (tried.tried_at, tried.error.clone()));
        FenceDeviceStatus { tried_at, error, ..FenceDeviceStatus::untried(device, &config.shared) }
    };
    let devices: Vec<FenceDeviceStatus> = config.shared.fence_devices.iter().map(device).collect();
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{:#}", json!(devices))?;
        return Ok(Exit::Done);
    }
    if devices.is_empty() {
        writeln!(out, "{NO_DEVICES}")?;
        return Ok(Exit::Done);
    }
    let mut table: Table = terminal::table();
    table.set_header(["DEVICE", "AGENT", "LEVEL", "NODES", "LAST TESTED", "STATE"]);
    for device in devices {
        let tried = device.tried_at.map_or_else(|| "not yet".to_owned(), wall::minute);
        let state = device.error.unwrap_or_else(|| if device.tried_at.is_some() { "usable" } else { "" }.to_owned());
        table.add_row([device.name, device.agent, device.level.to_string(), device.nodes.join(", "), tried, state]);
    }
    writeln!(out, "{}", table.trim_fmt())?;
    Ok(Exit::Done)
}

/// Asks whether nodes have power. The exit code is 1 if that cannot be told of all of them.
pub(super) fn status(args: &Asked, file: Option<&Path>) -> Result<Exit, Failure> {
    let config = load(file)?;
    let devices = Devices::new(&config);
    let nodes: Vec<&Voter> = if args.nodes.is_empty() {
        config.shared.voters.values().filter(|voter| devices.has(voter.id)).collect()
    } else {
        args.nodes.iter().map(|name| node(&config, name)).collect::<Result<_, _>>()?
    };
    if nodes.is_empty() {
        eprintln!("baton: {NO_DEVICES}");
    }
    let answers = wait(async {
        let mut answers = Vec::new();
        for node in nodes {
            answers.push((node.name.to_string(), devices.status(node.id).await));
        }
        answers
    })?;
    let is_known = answers.iter().all(|(_, answer)| answer.is_ok());
    let mut out = io::stdout().lock();
    let answers = answers.iter().map(|(node, answer)| match answer {
        Ok(power) => (node, Some(power.word()), None),
        Err(error) => (node, None, Some(error.to_string())),
    });
    if args.json {
        let answers: Vec<_> =
            answers.map(|(node, power, error)| json!({ "node": node, "power": power, "error": error })).collect();
        writeln!(out, "{:#}", json!(answers))?;
    } else {
        for (node, power, error) in answers {
            match (power, error) {
                (Some(power), _) => writeln!(out, "{node} is {power}")?,
                (None, error) => {
                    eprintln!("baton: {}", error.unwrap_or_else(|| format!("the power state of {node} is unknown")))
                }
            }
        }
    }
    Ok(if is_known { Exit::Done } else { Exit::Error })
}

/// Tries devices. The exit code is 1 if one cannot be used.
pub(super) fn test(args: &Tested, file: Option<&Path>, agent: Option<Client>) -> Result<Exit, Failure> {
    let config = load(file)?;
    let names: Vec<&str> = config.shared.fence_devices.iter().map(|device| device.name.as_str()).collect();
    if let Some(unknown) = args.devices.iter().find(|device| !names.contains(&device.as_str())) {
        let hint = config::did_you_mean(unknown, names.iter().copied());
        let there_are = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(Failure::Wrong(format!("unknown fence device \"{unknown}\"{hint}; the devices are: {there_are}")));
    }
    if names.is_empty() {
        eprintln!("baton: {NO_DEVICES}");
    }
    let devices = Devices::new(&config).checked_against(heartbeats(agent));
    let wanted = |name: &&str| args.devices.is_empty() || args.devices.iter().any(|device| device == name);
    let (mut is_well, mut answers) = (true, Vec::new());
    for name in names.into_iter().filter(wanted) {
        let answer = wait(devices.test(name))?;
        is_well &= answer.is_ok();
        match &answer {
            _ if args.json => {}
            Ok(nodes) => {
                let nodes: Vec<String> =
                    nodes.iter().map(|(node, power)| format!("{node} is {}", power.word())).collect();
                writeln!(io::stdout().lock(), "{name} is usable: {}", nodes.join(", "))?;
            }
            Err(failure) => eprintln!("baton: {failure}"),
        }
        answers.push(json!({ "device": name, "usable": answer.is_ok(), "error": answer.err().map(|e| e.to_string()) }));
    }
    if args.json {
        writeln!(io::stdout().lock(), "{:#}", json!(answers))?;
    }
    Ok(if is_well { Exit::Done } else { Exit::Error })
}

/// Reads heartbeats from the status of the local agent, if one runs.
pub(super) fn heartbeats(agent: Option<Client>) -> Heartbeats {
    let agent = std::sync::Mutex::new(agent);
    std::sync::Arc::new(move |node| {
        let status = agent.lock().ok()?.as_mut()?.status().ok()?;
        let voter = status.voters.iter().find(|voter| voter.id == node)?;
        let age = Duration::from_nanos(if voter.me { 0 } else { voter.last_seen_ns? });
        Some(Heartbeat { incarnation: voter.incarnation, age, interval: Duration::from_nanos(status.interval_ns) })
    })
}

/// Whether somebody sits there who can be asked.
pub(super) fn is_asked() -> bool {
    use std::io::IsTerminal as _;
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a question, and whether the answer is yes.
pub(super) fn confirms(question: &str) -> Result<bool, Failure> {
    let (bold, end) = if colour() { ("\u{1b}[1m", "\u{1b}[0m") } else { ("", "") };
    eprint!("{bold}{question}{end} [y/N] ");
    io::stderr().flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
