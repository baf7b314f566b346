//! `baton agent`: runs the agent in the foreground.

use std::path::Path;

use super::{
    Agent, Preflight, check,
    exit::{CliError, Exit},
    leftovers,
};
use baton_config::{self as config, duration};
use baton_host::version;
use baton_rollout::candidate::{SOURCE_VARIABLE, Source};
use baton_telemetry::log;

/// Arguments of `baton agent`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Member name of this machine [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
    /// Only check that the agent could start. A reload runs this before it replaces the agent
    #[arg(long, hide = true)]
    check: bool,
}

/// Validates the configuration and runs the agent until it is stopped.
pub(super) fn run(args: &Args, file: Option<&Path>, agent: Agent) -> Result<Exit, CliError> {
    let file = file.unwrap_or(Path::new(config::CONFIG_FILE));
    let (name, source) = (args.name.as_deref(), read_source().map_err(CliError::Agent)?);
    let config = match source {
        Some(Source { text, candidate: Some(candidate) }) => {
            return crate::configure::candidate::check(file, &text, name, &candidate, agent);
        }
        Some(Source { text, .. }) => config::load_text(file, &text, name, baton_resources::parsers())?.config,
        None => config::load(file, name, baton_resources::parsers())?.config,
    };
    if args.check {
        // Released agents recognize a refusal only by the exit code of `CliError::Usage`.
        let mut errors = leftovers::find(&config);
        errors.extend((agent.preflight)(&config, Preflight::Reload));
        errors.extend(check::validate_resources(&config).0);
        // A requirement that the running agent is also missing must not prevent an upgrade.
        if !(agent.is_unchanged)(&config) {
            errors.extend(baton_resources::requirements::missing(&config));
        }
        return if errors.is_empty() { Ok(Exit::Success) } else { Err(CliError::Usage(errors.join("\n"))) };
    }
    log::init();
    for warning in &config.warnings {
        tracing::warn!(file = %file.display(), %warning, "configuration warning");
    }
    let timing = &config.shared.timing;
    tracing::info!(
        cluster = config.shared.name,
        member = %config.this.name,
        version = version::VERSION,
        commit = version::commit(),
        interval = duration::show(timing.interval_ns),
        lease = duration::show(timing.lease_ns),
        "agent starting"
    );
    let result = (agent.run)(config, file, args.name.as_deref());
    log::flush();
    result.map_err(CliError::Agent)?;
    Ok(Exit::Success)
}

/// Returns the configuration that the previous agent has passed to this process.
fn read_source() -> anyhow::Result<Option<Source>> {
    let Some(path) = std::env::var_os(SOURCE_VARIABLE) else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&std::fs::read(path)?)?))
}
