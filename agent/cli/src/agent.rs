//! `baton agent`: the agent, in the foreground.

use std::path::Path;

use super::{
    StartAgent,
    exit::{Exit, Failure},
    leftovers,
};
use baton_config::{self as config, duration};
use baton_telemetry::log;

/// Arguments of `baton agent`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Which voter this machine is [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
    /// Only look whether it could start with the configuration: what a restart asks of the next program
    #[arg(long, hide = true)]
    check: bool,
}

/// Checks the configuration and runs the agent until it is told to stop.
pub(super) fn run(args: &Args, file: Option<&Path>, start_agent: StartAgent) -> Result<Exit, Failure> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    let config = config::load(file, args.name.as_deref())?.config;
    if args.check {
        let left = leftovers::find(&config);
        return if left.is_empty() { Ok(Exit::Done) } else { Err(Failure::Wrong(left.join("\n"))) };
    }
    log::set_up();
    for warning in &config.warnings {
        tracing::warn!("{}: {warning}", file.display());
    }
    let timing = &config.shared.timing;
    tracing::info!(
        cluster = config.shared.name,
        me = %config.this.name,
        interval = duration::show(timing.interval_ns),
        lease = duration::show(timing.lease_ns),
        "Baton {} starts",
        env!("CARGO_PKG_VERSION")
    );
    let ended = start_agent(config);
    log::flush();
    ended.map_err(Failure::Agent)?;
    Ok(Exit::Done)
}
