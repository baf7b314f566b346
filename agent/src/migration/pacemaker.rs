//! Stops and starts Pacemaker in its maintenance mode, in which it leaves all resources as they are.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};

use super::{network, units};
use baton_config::{Config, Group};
use baton_host::{
    process::{self, Process},
    tasks::spawn_blocking,
};
use baton_migration::Survey;

/// The units in the order in which they stop.
pub const UNITS: [&str; 2] = ["pacemaker.service", "corosync.service"];
const TOOL_TIMEOUT: Duration = Duration::from_secs(30);
const MAINTENANCE_MODE: &str = "--name=maintenance-mode";

pub fn find() -> Option<Process> {
    Process::in_current_netns().find(|process| process.name().is_ok_and(|name| name == "pacemakerd"))
}

pub async fn survey(config: &Config) -> Result<Survey> {
    let running = spawn_blocking(find).await?;
    if let Some(process) = &running {
        ensure!(
            process.service().as_deref() == Some(UNITS[0]),
            "Pacemaker is not a systemd service, so Baton could not restore it; stop it on all nodes first"
        );
    } else if !config.is_trial() {
        units::check_startable(UNITS[0]).await?;
    }
    Ok(Survey { is_old_daemon_running: running.is_some(), ..Survey::default() })
}

/// Fails if an operator has turned maintenance mode on, which a rollback would turn off.
pub async fn check() -> Result<()> {
    let value = run("crm_attribute", &[MAINTENANCE_MODE, "--query", "--quiet", "--default=false"]).await?;
    let is_on = ["true", "on", "yes", "y", "1"].contains(&&*value.to_lowercase());
    ensure!(!is_on, "Pacemaker is in maintenance mode; finish that work first");
    Ok(())
}

pub async fn pause() -> Result<()> {
    run("crm_attribute", &[MAINTENANCE_MODE, "--update=true"]).await?;
    run("crm_resource", &["--wait"]).await.map(drop)
}

pub async fn stop() -> Result<()> {
    let bus = units::bus();
    for unit in UNITS {
        bus.stop(unit, units::deadline()).await.with_context(|| format!("cannot stop {unit}"))?;
    }
    Ok(())
}

/// Starts Pacemaker, after giving the VIPs the form in which its probes find them.
pub async fn start(config: &Config, served: &[&Group]) -> Result<()> {
    network::return_addresses(config, served).await?;
    let bus = units::bus();
    for unit in UNITS.into_iter().rev() {
        bus.start_now(unit, units::deadline()).await.with_context(|| format!("see `journalctl -u {unit}`"))?;
    }
    Ok(())
}

/// Fails until this node has joined and its resources have been probed. Pacemaker could otherwise start
/// them a second time elsewhere.
pub async fn check_settled() -> Result<()> {
    let node = run("crm_node", &["--name"]).await?;
    let joined = format!("--xpath=//node_state[@uname='{node}' and @join='member']");
    run("cibadmin", &["--query", "--no-children", &joined])
        .await
        .context("the node has not joined Pacemaker's cluster")?;
    run("crm_resource", &["--wait"]).await.map(drop)
}

pub async fn resume() -> Result<()> {
    run("crm_attribute", &[MAINTENANCE_MODE, "--update=false"]).await.map(drop)
}

async fn run(tool: &str, arguments: &[&str]) -> Result<String> {
    let program = Path::new("/usr/sbin").join(tool);
    let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    let result = spawn_blocking(move || process::run(&program, &arguments, TOOL_TIMEOUT)).await?;
    let result = result.with_context(|| format!("cannot run {tool}"))?;
    ensure!(result.success, "{tool} has failed: {}", result.output.trim());
    Ok(result.output.trim().to_owned())
}
