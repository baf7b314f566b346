//! `baton doctor`: checks this machine, and recommends a heartbeat interval and a lease duration.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Duration,
};

use serde_json::json;

use super::{
    client::Client,
    exit::{CliError, Exit, stderr_has_color},
};
use baton_config::{self as config, ClusterConfig, Config, duration};
use baton_doctor::{self as doctor, Finding, Measurement, Proposal, Source, Verdict};
use baton_kernel::capabilities::Capabilities;
use baton_protocol::adaptation::Limits;
use baton_rollout::{admin_key::AdminKey, install};
use baton_types::health::catalog;

/// Arguments of `baton doctor`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How long to measure heartbeat and scheduling latency; 0 skips the measurement
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    seconds: u32,
    /// Acceptable number of false failovers per year for the recommended lease
    #[arg(long, default_value_t = 1.0, value_name = "N", value_parser = parse_failover_budget)]
    false_failovers_per_year: f64,
    /// Run the checks for this member [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Only write the capabilities of this process to a file. `baton doctor` runs this in a transient unit
    #[arg(long, hide = true)]
    capabilities: Option<PathBuf>,
}

fn parse_failover_budget(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|n: &f64| n.is_finite() && *n > 0.0);
    number.ok_or_else(|| "expected a number above 0, such as 1 or 0.1".to_owned())
}

/// Runs the checks. The exit code is 2 if one fails, as for an error in `baton check`.
pub(super) fn run(args: &Args, file: Option<&Path>) -> Result<Exit, CliError> {
    let file: PathBuf = file.unwrap_or(Path::new(config::CONFIG_FILE)).to_owned();
    let config = match config::load(&file, args.name.as_deref(), baton_resources::parsers()) {
        Ok(loaded) => Some(loaded.config),
        Err(errors) => {
            eprint!("{}", errors.render(stderr_has_color()));
            None
        }
    };
    if let Some(result) = &args.capabilities {
        std::fs::write(result, json!(Capabilities::try_all(config.as_ref())).to_string())?;
        return Ok(Exit::Success);
    }
    let mut findings = run_checks(config.as_ref(), &file);
    findings.extend(config.as_ref().map(connectivity_findings).unwrap_or_default());
    if !args.json {
        print(&findings)?;
    }
    let mut measured = None;
    if args.seconds > 0
        && let Some(config) = &config
    {
        if !args.json {
            eprintln!("measuring latency for {} s", args.seconds);
        }
        measured = doctor::measure(config, Duration::from_secs(args.seconds.into()), args.false_failovers_per_year);
    }
    let mut out = io::stdout().lock();
    let bad = config.is_none() || findings.iter().any(|f| f.verdict == Verdict::Bad);
    if args.json {
        let (measured, proposal) = measured.unzip();
        let code = bad.then_some("check_failed");
        let text = json!({ "code": code, "findings": findings, "measured": measured, "proposal": proposal });
        writeln!(out, "{text:#}")?;
    } else if let (Some((measured, proposal)), Some(config)) = (&measured, &config) {
        write!(out, "{}", format_recommendation(config, measured, proposal, args))?;
    }

    Ok(if bad { Exit::Usage } else { Exit::Success })
}

pub(super) fn run_checks(config: Option<&Config>, file: &Path) -> Vec<Finding> {
    let unit = super::cluster::unit_of(file);
    let mut findings = doctor::run_checks(config, unit.as_deref().map(|unit| doctor::Service { unit, file }));
    if let Some(config) = config {
        findings.extend(secret_findings(config, file));
    }
    findings
}

/// Checks the admin key, and who can read the passwords in the configuration.
pub(super) fn secret_findings(config: &Config, file: &Path) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Err(error) = AdminKey::read_file(config, file) {
        findings.push(Finding {
            verdict: Verdict::Doubtful,
            subject: "admin key".to_owned(),
            cause: format!("{error:#}"),
            remedy: "repair the key before the next change, which this node would refuse".to_owned(),
        });
    }
    for exposed in install::files_exposing_passwords(file) {
        findings.push(Finding {
            verdict: Verdict::Doubtful,
            subject: "passwords".to_owned(),
            cause: format!("every user can read a password in {}", exposed.display()),
            remedy: format!("run `chmod o= {}`", exposed.display()),
        });
    }
    findings
}

/// Returns a finding for each connectivity problem that the running agent reports, or nothing if no
/// agent is running.
fn connectivity_findings(config: &Config) -> Vec<Finding> {
    let Ok(mut client) = Client::connect(config.socket()) else { return Vec::new() };
    let bad = |subject: String, cause: String, remedy: &str| Finding {
        verdict: Verdict::Bad,
        subject,
        cause,
        remedy: remedy.to_owned(),
    };
    match client.status() {
        Ok(status) => {
            let unreachable = status.voters.iter().filter_map(|v| Some((&v.name, v.connect_error.clone()?)));
            let remedy = "fix the cause on this machine or on that member, then check `baton status`";
            let mut found: Vec<Finding> =
                unreachable.map(|(name, cause)| bad(format!("connection to {name}"), cause, remedy)).collect();
            let refused = status.findings.iter().filter(|finding| finding.is(&catalog::HEARTBEATS_NOT_SENT));
            found.extend(refused.map(|finding| {
                bad("heartbeats".to_owned(), finding.cause.clone(), "allow outgoing heartbeats in the firewall")
            }));
            for finding in status.findings.iter().filter(|finding| finding.is(&catalog::NO_FORWARDING)) {
                let problem = bad("connection forwarding".to_owned(), finding.cause.clone(), "see `baton status`");
                found.push(Finding { verdict: Verdict::Doubtful, ..problem });
            }
            found
        }
        Err(error) => vec![bad(
            "running agent".to_owned(),
            error.to_string(),
            "see the agent log; on first start, it lists the unreachable members and the cause",
        )],
    }
}

/// Prints only the findings that need an operator's action, with the first line of their cause.
pub(super) fn print_problems(config: &Config, file: &Path) -> io::Result<()> {
    let mut findings = run_checks(Some(config), file);
    findings.retain(|f| f.verdict != Verdict::Good && f.remedy != doctor::SET_AT_STARTUP);
    for finding in &mut findings {
        finding.cause.truncate(finding.cause.find('\n').unwrap_or(finding.cause.len()));
    }
    print(&findings)
}

/// Prints the most severe findings last, where they stay on the screen.
fn print(findings: &[Finding]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let mut sorted: Vec<&Finding> = findings.iter().collect();
    sorted.sort_by_key(|f| f.verdict);
    for f in sorted {
        let severity = match f.verdict {
            Verdict::Good => "OK",
            Verdict::Doubtful => "WARN",
            Verdict::Bad => "FAIL",
        };
        let label = if f.verdict == Verdict::Good { "note" } else { "fix" };
        let next = if f.remedy.is_empty() { String::new() } else { format!("\n      {label}: {}", f.remedy) };
        writeln!(out, "{severity:4}  {}: {}{next}", f.subject, f.cause)?;
    }
    Ok(())
}

/// Returns how far the lease can adapt, or `None` if it is fixed.
fn adaptation_limits(shared: &ClusterConfig) -> Option<Limits> {
    if !shared.timing.is_adaptive {
        return None;
    }
    Limits::for_cluster(shared.two_nodes, shared.pair_fencing.uses_network)
}

/// Formats the measurements and the recommended timing.
fn format_recommendation(config: &Config, measured: &[Measurement], proposal: &Proposal, args: &Args) -> String {
    let mut text = String::from("\n");
    for m in measured {
        let (source, sample_kind) = match &m.source {
            Source::Here => ("this machine", "timer wake-ups"),
            Source::Voter(name) => (name.as_str(), "heartbeats"),
        };
        text +=
            &format!("{source}: {} {sample_kind}, maximum delay {}\n", m.count, duration::show_micros(m.tail.longest));
    }
    if measured.len() < config.shared.voters.len() {
        text += "some members were not measured; heartbeats can only be measured while the agents are running\n";
    }
    let Proposal { stall, profile, interval, lease, takeover } = proposal;
    let line = match profile {
        Some(profile) => format!("profile = \"{profile}\""),
        None => format!("interval = \"{}\" and lease = \"{}\"", duration::show(*interval), duration::show(*lease)),
    };
    let timing = config.shared.timing;
    let adapts_enough = adaptation_limits(&config.shared).is_some_and(|limits| *stall <= limits.ceiling);
    let assessment = match timing.lease_ns - timing.interval_ns.min(timing.lease_ns) {
        _ if adapts_enough => "The lease adapts by itself, so set this only if you need a fixed failover time",
        tolerated_stall if tolerated_stall < *stall => "The configured lease is too short",
        _ if (timing.interval_ns, timing.lease_ns) == (*interval, *lease) => "This matches the configuration",
        _ if timing.lease_ns <= *lease => "The configured lease is long enough",
        _ => "The configured lease is longer than necessary",
    };
    text += &format!(
        "\nRecommended timing (false failovers per year: {}): {line}\n  The lease must outlast a stall of {}. \
         Failover begins {} after the last heartbeat.\n  {assessment}.\n  Run this command on every node and use the \
         longest recommended lease.\n",
        args.false_failovers_per_year,
        duration::show_micros(*stall),
        duration::show(*takeover),
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(text: &str) -> Option<Limits> {
        let key = config::ClusterKey::from_bytes([1; 32]);
        let loaded = config::check_text(Path::new("baton.toml"), text, Some("lb1"), &key, baton_resources::parsers());
        adaptation_limits(&loaded.unwrap().config.shared)
    }

    #[test]
    fn the_lease_of_a_fenced_pair_does_not_adapt() {
        assert_eq!(limits(include_str!("../../../config/lb-pair.toml")), Some(Limits::QUORUM));
        assert_eq!(limits(include_str!("../../../config/haproxy-two-machines.toml")), None);
    }
}
