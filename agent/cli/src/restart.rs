//! `baton reload`: the agent on this machine is replaced by what is installed now, while the VIPs go on answering.

use std::{
    io::{self, Write as _},
    thread,
    time::{Duration, Instant},
};

use super::{
    client::Client,
    exit::{Exit, Failure},
};
use baton_api::protocol::Request;
use baton_cluster::ids::Nanos;
use baton_config::duration;

/// Arguments of `baton reload`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How long the restart helper sends heartbeats for the agent; if the new agent is not up by then, its groups
    /// fail over
    #[arg(long, visible_alias = "within", value_name = "TIME", default_value = "10s", value_parser = time)]
    timeout: Nanos,
    /// Exit instead of replacing the process, for a process manager that restarts the agent
    #[arg(long)]
    exit: bool,
    /// Return as soon as the reload has begun
    #[arg(long)]
    no_wait: bool,
}

/// How often the new agent is looked for.
const LOOK: Duration = Duration::from_millis(20);
/// How much longer than the heartbeats the new agent is waited for.
const PATIENCE: Duration = Duration::from_secs(5);

/// Reads a time above 0 from the command line.
pub(super) fn time(text: &str) -> Result<Nanos, String> {
    duration::parse(text)
        .filter(|time| *time > 0)
        .ok_or_else(|| "expected a positive duration with a unit, such as 10s, 500ms or 2h".to_owned())
}

/// Gives the order and waits until another agent's start is in the log.
pub(super) fn run(args: &Args, connect: impl Fn() -> Result<Client, Failure>) -> Result<Exit, Failure> {
    let Args { timeout, exit, no_wait } = args;
    let mut client = connect()?;
    let before = client.life()?.incarnation;
    // The agent validates the new configuration first, and has its own timeout for that.
    client.be_patient()?;
    let message = client.order(&Request::Restart { within_ns: *timeout, exit: *exit })?;
    let (start, mut runs) = (Instant::now(), false);
    if *no_wait {
        writeln!(io::stdout().lock(), "{message}")?;
        return Ok(Exit::Done);
    }
    drop(client);
    while start.elapsed() < Duration::from_nanos(*timeout) + PATIENCE {
        // Nobody answers while there is no agent.
        if let Ok(life) = connect().and_then(|mut client| Ok(client.life()?))
            && life.incarnation > before
        {
            runs = true;
            if !life.is_on_record() {
                thread::sleep(LOOK);
                continue;
            }
            let took = u64::try_from(start.elapsed().as_nanos()).unwrap_or(Nanos::MAX);
            let text = format!("reloaded: Baton {} is running after {}", life.version, duration::show(took));
            writeln!(io::stdout().lock(), "{text}")?;
            return Ok(Exit::Done);
        }
        thread::sleep(LOOK);
    }
    if runs {
        return Err(Failure::Late("the new agent is running, but has no quorum yet; see `baton status`".to_owned()));
    }
    Err(Failure::Late(format!(
        "the agent did not come back within {}; see `journalctl -u baton`, and run `baton status` on another \
         member",
        duration::show(*timeout)
    )))
}

#[cfg(test)]
mod tests {
    use super::time;

    #[test]
    fn a_time_needs_a_unit_and_is_not_nothing() {
        assert_eq!(time("2s"), Ok(2_000_000_000));
        assert!(time("2").is_err() && time("0s").is_err() && time("soon").is_err());
    }
}
