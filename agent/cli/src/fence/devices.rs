//! The read-only commands `baton fence list`, `status` and `test`.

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
    exit::{CliError, Exit, stderr_has_color},
    terminal,
};
use baton_api::status::FenceDeviceStatus;
use baton_config::{self as config, CONFIG_FILE, Config, FenceDevice, Voter};
use baton_resources::fencing::device::{Devices, Heartbeat, Heartbeats};
use baton_telemetry::timestamp;

const NO_DEVICES: &str = "no fence devices are configured (see [[fence_device]])";

/// Arguments of `baton fence list`.
#[derive(Debug, clap::Args)]
pub(super) struct ListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `baton fence status`.
#[derive(Debug, clap::Args)]
pub(super) struct StatusArgs {
    /// Nodes to query [default: all nodes that have a fence device]
    nodes: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Arguments of `baton fence test`.
#[derive(Debug, clap::Args)]
pub(super) struct TestArgs {
    /// Devices to test [default: all]
    devices: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl TestArgs {
    /// Returns the arguments that test these devices with text output.
    pub(super) const fn for_devices(devices: Vec<String>) -> Self {
        Self { devices, json: false }
    }
}

/// Loads the configuration. Warnings are ignored, because the agent logs them.
pub(super) fn load(file: Option<&Path>) -> Result<Config, CliError> {
    Ok(config::load(file.unwrap_or(Path::new(CONFIG_FILE)), None, baton_resources::parsers())?.config)
}

/// Finds a member by name.
pub(super) fn node<'c>(config: &'c Config, name: &str) -> Result<&'c Voter, CliError> {
    config.shared.voter_named(name).ok_or_else(|| {
        let names: Vec<&str> = config.shared.voters.values().map(|v| &*v.name).collect();
        unknown_node(name, &names)
    })
}

/// The error for a name that is not one of `members`.
pub(super) fn unknown_node(name: &str, members: &[&str]) -> CliError {
    let hint = config::did_you_mean(name, members.iter().copied());
    CliError::Usage(format!("unknown node \"{name}\"{hint}; the members are: {}", members.join(", ")))
}

/// Runs a device operation on a temporary runtime.
pub(super) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, CliError> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(work))
}

/// Lists the configured devices, with the agent's last test results if an agent is running.
pub(super) fn list(
    args: &ListArgs,
    file: Option<&Path>,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let config = load(file)?;
    let known = connect().and_then(|mut client| Ok(client.status()?.fence_devices)).unwrap_or_default();
    let device = |device: &FenceDevice| {
        let tested = known.iter().find(|known| known.name == device.name);
        let (tried_at, error) = tested.map_or((None, None), |tested| (tested.tried_at, tested.error.clone()));
        FenceDeviceStatus { tried_at, error, ..FenceDeviceStatus::untested(device, &config.shared) }
    };
    let devices: Vec<FenceDeviceStatus> = config.shared.fence_devices.iter().map(device).collect();
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{:#}", json!(devices))?;
        return Ok(Exit::Success);
    }
    if devices.is_empty() {
        writeln!(out, "{NO_DEVICES}")?;
        return Ok(Exit::Success);
    }
    let mut table: Table = terminal::table();
    table.set_header(["DEVICE", "AGENT", "LEVEL", "NODES", "LAST TESTED", "STATE"]);
    for device in devices {
        let tested = device.tried_at.map_or_else(|| "not yet".to_owned(), timestamp::format_minute);
        let state = device.error.unwrap_or_else(|| if device.tried_at.is_some() { "usable" } else { "" }.to_owned());
        table.add_row([device.name, device.agent, device.level.to_string(), device.nodes.join(", "), tested, state]);
    }
    writeln!(out, "{}", table.trim_fmt())?;
    Ok(Exit::Success)
}

/// Queries the power state of nodes. The exit code is 1 if any state is unknown.
pub(super) fn status(args: &StatusArgs, file: Option<&Path>) -> Result<Exit, CliError> {
    let config = load(file)?;
    let devices = Devices::new(&config);
    let nodes: Vec<&Voter> = if args.nodes.is_empty() {
        config.shared.voters.values().filter(|voter| devices.has_device_for(voter.id)).collect()
    } else {
        args.nodes.iter().map(|name| node(&config, name)).collect::<Result<_, _>>()?
    };
    if nodes.is_empty() {
        eprintln!("baton: {NO_DEVICES}");
    }
    let results = block_on(async {
        let mut results = Vec::new();
        for node in nodes {
            results.push((node.name.to_string(), devices.status(node.id).await));
        }
        results
    })?;
    let is_known = results.iter().all(|(_, result)| result.is_ok());
    let mut out = io::stdout().lock();
    let results = results.iter().map(|(node, result)| match result {
        Ok(power) => (node, Some(power.as_str()), None),
        Err(error) => (node, None, Some(error.to_string())),
    });
    if args.json {
        let results: Vec<_> = results
            .map(|(node, power, error)| {
                let code = error.as_ref().map(|_| "device_failed");
                json!({ "node": node, "power": power, "error": error, "code": code })
            })
            .collect();
        writeln!(out, "{:#}", json!(results))?;
    } else {
        for (node, power, error) in results {
            match (power, error) {
                (Some(power), _) => writeln!(out, "{node} is {power}")?,
                (None, error) => {
                    eprintln!("baton: {}", error.unwrap_or_else(|| format!("the power state of {node} is unknown")))
                }
            }
        }
    }
    Ok(if is_known { Exit::Success } else { Exit::Error })
}

/// Tests devices. The exit code is 1 if any of them is unusable.
pub(super) fn test(args: &TestArgs, file: Option<&Path>, agent: Option<Client>) -> Result<Exit, CliError> {
    let config = load(file)?;
    let names: Vec<&str> = config.shared.fence_devices.iter().map(|device| device.name.as_str()).collect();
    if let Some(unknown) = args.devices.iter().find(|device| !names.contains(&device.as_str())) {
        let hint = config::did_you_mean(unknown, names.iter().copied());
        let available = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(CliError::Usage(format!("unknown fence device \"{unknown}\"{hint}; the devices are: {available}")));
    }
    if names.is_empty() {
        eprintln!("baton: {NO_DEVICES}");
    }
    let devices = Devices::new(&config).checked_against(heartbeats(agent));
    let wanted = |name: &&str| args.devices.is_empty() || args.devices.iter().any(|device| device == name);
    let (mut all_usable, mut results) = (true, Vec::new());
    for name in names.into_iter().filter(wanted) {
        let result = block_on(devices.test(name))?;
        all_usable &= result.is_ok();
        match &result {
            _ if args.json => {}
            Ok(nodes) => {
                let nodes: Vec<String> =
                    nodes.iter().map(|(node, power)| format!("{node} is {}", power.as_str())).collect();
                writeln!(io::stdout().lock(), "{name} is usable: {}", nodes.join(", "))?;
            }
            Err(failure) => eprintln!("baton: {failure}"),
        }
        let (usable, error) = (result.is_ok(), result.err().map(|error| error.to_string()));
        let code = (!usable).then_some("device_failed");
        results.push(json!({ "device": name, "usable": usable, "error": error, "code": code }));
    }
    if args.json {
        writeln!(io::stdout().lock(), "{:#}", json!(results))?;
    }
    Ok(if all_usable { Exit::Success } else { Exit::Error })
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

/// Returns whether the command runs in a terminal, so that it can prompt the operator.
pub(super) fn is_interactive() -> bool {
    use std::io::IsTerminal as _;
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Prompts the operator and returns whether the response is yes.
pub(super) fn confirm(question: &str) -> Result<bool, CliError> {
    let (bold, end) = if stderr_has_color() { ("\u{1b}[1m", "\u{1b}[0m") } else { ("", "") };
    eprint!("{bold}{question}{end} [y/N] ");
    io::stderr().flush()?;
    let mut result = String::new();
    io::stdin().read_line(&mut result)?;
    Ok(matches!(result.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}
