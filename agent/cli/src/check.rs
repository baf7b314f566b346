//! `baton check`: reports all errors of a configuration in one run.

use std::{
    io::{self, Write as _},
    net::IpAddr,
    path::{Path, PathBuf},
};

use super::{
    Agent, Preflight,
    exit::{CliError, Exit, stderr_has_color},
    leftovers,
};
use baton_config::{self as config, Config};
use baton_host::process::own_service;
use baton_kernel::interfaces::Interfaces;
use baton_netlink::{RequestSocket, address};
use baton_resources::{fencing::device::metadata, requirements};
use baton_types::ids::Role;
use baton_types::timing::Timing;

/// Arguments of `baton check`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Configuration file to validate [default: the value of --config]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Validate the file for this member [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
}

/// Validates a file. Warnings are printed but do not change the exit code.
pub(super) fn run(args: &Args, default: &Path, agent: Agent) -> Result<Exit, CliError> {
    let file = args.file.as_deref().unwrap_or(default);
    let loaded = config::load_candidate(file, default, args.name.as_deref(), baton_resources::parsers())?;
    if let Some(warnings) = loaded.warnings {
        eprint!("{}", warnings.render(stderr_has_color()));
    }
    let config = &loaded.config;
    if !report_resources(file, config) {
        return Ok(Exit::Usage);
    }
    for text in leftovers::find(config) {
        eprintln!("{}: {text}", file.display());
    }
    // These are never errors, because the agent serves its groups regardless.
    for finding in super::doctor::secret_findings(config, file) {
        eprintln!("{}: warning: {}; {}", file.display(), finding.cause, finding.remedy);
    }
    let mut problems = (agent.preflight)(config, Preflight::Unprivileged);
    problems.extend(missing_requirements(config));
    let is_fatal = !problems.is_empty() && is_authoritative(config);
    for text in &problems {
        eprintln!("{}: {}: {text}", file.display(), if is_fatal { "error" } else { "warning" });
    }
    if is_fatal {
        eprintln!("{}: fix these errors before you start or reload Baton on this machine", file.display());
        return Ok(Exit::Usage);
    }
    let (lease, tolerance) = (config.shared.timing.lease_ns, config.shared.pair_fencing.stall_tolerance_ns);
    let uses_network = config.shared.pair_fencing.uses_network;
    if config.shared.two_nodes
        && !uses_network
        && ![Timing::DEFAULT, Timing::ADAPTIVE].contains(&config.shared.timing)
        && lease < tolerance
    {
        let (lease, tolerance) = (config::duration::show(lease), config::duration::show(tolerance));
        eprintln!(
            "{}: warning: a stall longer than the lease ({lease}) interrupts traffic. A two-node cluster waits for \
             `stall_tolerance` ({tolerance}) before it fences, so `lease = \"{tolerance}\"` fails over about as fast",
            file.display()
        );
    }
    for text in link_warnings(config) {
        eprintln!("{}: warning: {text}", file.display());
    }
    if let Some(text) = failover_delay_advice(config) {
        eprintln!("{}: note: {text}", file.display());
    }
    let vips: usize = config.shared.groups.values().map(|g| g.vips.len()).sum();
    writeln!(
        io::stdout().lock(),
        "{} is valid: cluster {}, {}, {}, {}; this member is {}; digest {:016x}",
        file.display(),
        config.shared.name,
        count(config.shared.voters.len(), "member"),
        count(config.shared.groups.len(), "group"),
        count(vips, "VIP"),
        config.this.name,
        config.digest
    )?;
    Ok(Exit::Success)
}

/// Names the groups that a brief pause of their owner would cost an expensive failover.
fn failover_delay_advice(config: &Config) -> Option<String> {
    let shared = &config.shared;
    let tolerated = if shared.two_nodes { shared.pair_fencing.stall_tolerance_ns } else { shared.timing.hold_ns() };
    if tolerated >= config::DEFAULT_CONNECTION_GRACE {
        return None;
    }
    let stateful = || shared.groups.values().filter(|group| group.is_stateful());
    let pause = config::duration::brief(tolerated);
    if shared.two_nodes && stateful().any(|group| group.failover_delay_ns > Some(tolerated)) {
        return Some(format!("`stall_tolerance` ({pause}) overrides the longer failover delay; remove one of the two"));
    }
    let undelayed = stateful().filter(|group| group.failover_delay_ns.is_none());
    let names: Vec<String> = undelayed.map(|group| group.id.to_string()).collect();
    if names.is_empty() {
        return None;
    }
    Some(format!(
        "a pause of {pause} causes a failover of {}, which ends all sessions; set `stateful_failover_delay = \"3s\"` \
         in [cluster] to wait for the owner, or `failover_delay = \"0s\"` in a group that should not wait",
        names.join(", ")
    ))
}

/// Describes what keeps the heartbeats from using two networks.
fn link_warnings(config: &Config) -> Vec<String> {
    let mut warnings = Interfaces::find(config).map(|interfaces| interfaces.missing_links(config)).unwrap_or_default();
    let nodes = config.shared.voters.values().filter(|member| member.role == Role::Node);
    let single: Vec<&str> = nodes.filter(|node| node.links.len() == 1).map(|node| &*node.name).collect();
    if !single.is_empty()
        && let Some(advice) = baton_doctor::second_link_advice(config)
    {
        warnings.push(format!(
            "the heartbeats of {} use a single link, so a fault of that network interrupts the service; {advice}",
            single.join(", "),
        ));
    }
    warnings
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Whether this process sees what the agent will see: it runs as root on the member for which it
/// checks the file.
fn is_authoritative(config: &Config) -> bool {
    let local_addresses =
        RequestSocket::open().and_then(|mut socket| address::list(&mut socket, 0)).unwrap_or_default();
    let has = |ip: IpAddr| local_addresses.iter().any(|found| found.ip == ip);
    let is_member = config.me().is_some_and(|me| me.links.iter().any(|link| has(link.address)))
        || baton_host::name().split('.').next() == Some(&*config.this.name);
    // The unit of earlier versions runs this command before the agent, which must start even if a
    // script is missing.
    is_member && rustix::process::geteuid().is_root() && own_service().is_none_or(|unit| unit != "baton.service")
}

/// Prints the resource errors and the requirements that this machine does not meet.
pub(super) fn report_local_problems(file: &Path, config: &Config) {
    report_resources(file, config);
    for text in missing_requirements(config) {
        eprintln!("{}: warning: {text}", file.display());
    }
}

fn missing_requirements(config: &Config) -> impl Iterator<Item = String> {
    requirements::missing(config).into_iter().map(|text| format!("on this machine, {text}"))
}

/// Prints the errors and warnings about the resources' settings. Returns whether there is no error.
fn report_resources(file: &Path, config: &Config) -> bool {
    let (errors, mut warnings) = validate_resources(config);
    warnings.extend(baton_resources::advise_all(config));
    warnings.extend(requirements::watchdog_warnings(config));
    for text in warnings.iter().chain(&errors) {
        eprintln!("{}: {text}", file.display());
    }
    errors.is_empty()
}

/// Runs the checks that can find errors on this machine. Returns the errors and the warnings.
pub(super) fn validate_resources(config: &Config) -> (Vec<String>, Vec<String>) {
    let (mut errors, mut warnings) = baton_resources::validate_all(config);
    let (more_errors, more_warnings) = metadata::validate_local(config);
    errors.extend(more_errors);
    warnings.extend(more_warnings);
    (errors, warnings)
}
