//! `baton unload`: removes the eBPF programs and the nftables tables that outlive the agent.

use std::{
    fs,
    io::{self, Write as _},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use super::{
    client::Client,
    exit::{CliError, Exit},
};
use baton_api::{
    risks::Outcome,
    status::{Liveness, StatusReport},
};
use baton_config::Config;
use baton_host::process::Process;
use baton_netlink::{NetlinkError, RequestSocket, address};

/// The kernel removes an expired address a little late.
const EXPIRY_MARGIN: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `baton unload`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Change nothing, and fail if stopping this machine's agent would stop a group
    #[arg(long, conflicts_with = "force")]
    check: bool,
    /// Unload even if a VIP is still assigned, or the configuration cannot be read
    #[arg(long)]
    force: bool,
}

pub(super) fn run(
    args: &Args,
    file: &Path,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    if args.check {
        // An agent that does not respond must not keep its package from being removed.
        let status = connect().ok().and_then(|mut client| client.status().ok());
        return status.as_ref().and_then(lost_service).map_or(Ok(Exit::Success), |why| Err(CliError::NotReady(why)));
    }
    if let Some(agent) = Process::in_current_netns().find(is_agent) {
        let pid = agent.pid();
        return Err(CliError::NotReady(format!("an agent is still running as process {pid}; stop it first")));
    }
    let config = match baton_config::load(file, None, baton_resources::parsers()) {
        Ok(loaded) => Some(loaded.config),
        Err(_) if args.force || !file.exists() => None,
        Err(error) => return Err(error.into()),
    };
    if let Some(config) = config.as_ref().filter(|_| !args.force) {
        await_expiry(config)?;
    }
    let bpffs = config.as_ref().map_or(Path::new("/sys/fs/bpf"), |config| &config.this.bpffs);
    baton_kernel::unload(bpffs).map_err(|error| CliError::Failed(format!("{error:#}")))?;
    writeln!(io::stdout().lock(), "removed Baton's eBPF programs and nftables tables")?;
    Ok(Exit::Success)
}

/// Describes the groups that no node would serve without this one.
fn lost_service(status: &StatusReport) -> Option<String> {
    let is_alone = !status.voters.iter().any(|member| !member.me && member.liveness == Liveness::Alive);
    let would_stop = |group: &String| {
        let mut risks =
            status.risks.iter().filter(|risk| risk.failure == status.node && risk.outcome == Outcome::Stops);
        is_alone || risks.any(|risk| risk.lacks == baton_api::risks::Shortage::Standby && risk.groups.contains(group))
    };
    let served = status.groups.iter().filter(|group| status.serves_here(group)).map(|group| group.name.clone());
    let groups: Vec<String> = served.filter(would_stop).collect();
    let other_way = match &status.migration {
        _ if groups.is_empty() || status.trial().is_some() => return None,
        Some(migration) => format!("to go back to {}, run `baton cutover --rollback --force`; ", migration.old_daemon),
        None => String::new(),
    };
    Some(format!(
        "no other node can take {}; {other_way}to end the service, run `systemctl stop baton` first",
        groups.join(", ")
    ))
}

fn is_agent(process: &Process) -> bool {
    let words = || fs::read(format!("/proc/{}/cmdline", process.pid())).unwrap_or_default();
    process.name().is_ok_and(|name| name.starts_with("baton"))
        && words().split(|byte| *byte == 0).any(|word| word == b"agent" || word == b"keeper")
}

/// Waits until no address is left that an agent has added.
fn await_expiry(config: &Config) -> Result<(), CliError> {
    let vips = config.shared.vip_addresses().collect();
    let deadline = Instant::now() + config.without_trial().vip_lifetime().unwrap_or_default() + EXPIRY_MARGIN;
    let failed = |error: NetlinkError| CliError::Failed(format!("cannot list the addresses: {error}"));
    let mut socket = RequestSocket::open().map_err(failed)?;
    while let Some(left) = address::find_added_vip(&mut socket, &vips).map_err(failed)? {
        if Instant::now() >= deadline {
            return Err(CliError::NotReady(format!(
                "the VIP {left} is still assigned, and only the gate blocks it; run `ip address flush to {left}` first"
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
