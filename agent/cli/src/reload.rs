//! `baton reload` and `baton restart`: apply a new configuration or binary while the VIPs keep
//! serving.

use std::{
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::protocol::Request;
use baton_config::duration;
use baton_host::supervisor::Supervisor;
use baton_types::ids::Nanos;

/// Arguments of `baton reload`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How long the restart helper sends heartbeats for the agent; if the new agent is not up by
    /// then, its groups fail over
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "10s", value_parser = duration::parse_positive)]
    timeout: Nanos,
    /// Exit instead of replacing the process, for a process manager that restarts the agent
    #[arg(long)]
    exit: bool,
    /// Return as soon as the reload has begun
    #[arg(long)]
    no_wait: bool,
}

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to keep waiting for the new agent after the restart helper has timed out.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Applies the configuration in the running agent if possible, and restarts the agent otherwise.
pub(super) fn run(args: &Args, connect: impl Fn() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    if !args.exit {
        let mut client = connect()?;
        client.disable_read_timeout()?;
        // An older agent rejects this request. If the configuration is invalid, the restart reports
        // that.
        if let Ok(message) = client.execute(&Request::Reconfigure {}) {
            writeln!(io::stdout().lock(), "reloaded: {message}")?;
            return Ok(Exit::Success);
        }
    }
    restart(args, connect)
}

/// Requests a restart and waits until the Raft log records the start of the new agent.
pub(super) fn restart(args: &Args, connect: impl Fn() -> Result<Client, CliError>) -> Result<Exit, CliError> {
    let Args { timeout, exit, no_wait } = args;
    let mut client = connect()?;
    let old_incarnation = client.identity()?.incarnation;
    // The agent validates the new configuration first, and has its own timeout for that.
    client.disable_read_timeout()?;
    let message = client.execute(&Request::Restart { within_ns: *timeout, exit: *exit })?;
    let (start, mut is_running) = (Instant::now(), false);
    if *no_wait {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Success);
    }
    drop(client);
    while start.elapsed() < Duration::from_nanos(*timeout) + GRACE_PERIOD {
        // Connecting fails until the new agent is listening.
        if let Ok(identity) = connect().and_then(|mut client| Ok(client.identity()?))
            && identity.incarnation > old_incarnation
        {
            is_running = true;
            if !identity.is_start_committed() {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            let took = u64::try_from(start.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
            let text = format!("reloaded: Baton {} is running after {}", identity.version, duration::show(took));
            writeln!(io::stdout().lock(), "{text}")?;
            return Ok(Exit::Success);
        }
        thread::sleep(POLL_INTERVAL);
    }
    if is_running {
        return Err(CliError::Timeout(
            "the new agent is running, but has no quorum yet; see `baton status`".to_owned(),
        ));
    }
    Err(CliError::Timeout(format!(
        "the agent did not come back within {}; see `{}`, and run `baton status` on another member",
        duration::show(*timeout),
        Supervisor::current().log_command()
    )))
}
