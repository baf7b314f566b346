//! `baton check`: all mistakes of a configuration at once.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use super::{
    Agent, Preflight,
    exit::{Exit, Failure, colour},
    leftovers,
};
use baton_config::{self as config, Config};
use baton_resources::{drbd, fencing::device::metadata, libvirt, ocf, programs, vip};

/// Arguments of `baton check`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The configuration
    #[arg(value_name = "F")]
    file: PathBuf,
    /// Check as the agent of this voter would [default: `name` in [this], or the host name]
    #[arg(long)]
    name: Option<String>,
}

/// Checks a file. Warnings are shown, and do not make it fail.
pub(super) fn run(args: &Args, agent: Agent) -> Result<Exit, Failure> {
    let loaded = config::load(&args.file, args.name.as_deref())?;
    if let Some(warnings) = loaded.warnings {
        eprint!("{}", warnings.render(colour()));
    }
    let config = &loaded.config;
    if !here(&args.file, config) {
        return Ok(Exit::Usage);
    }
    for text in leftovers::find(config) {
        eprintln!("{}: {text}", args.file.display());
    }
    // These are warnings, because the file may be checked for another machine or before the network is up.
    for text in (agent.preflight)(config, Preflight::Unprivileged) {
        eprintln!("{}: warning: {text}", args.file.display());
    }
    let (lease, tolerance) = (config.shared.timing.lease_ns, config.shared.pair_fencing.stall_tolerance_ns);
    if config.shared.two_nodes && config.shared.timing != baton_cluster::timing::Timing::DEFAULT && lease < tolerance {
        let (lease, tolerance) = (config::duration::show(lease), config::duration::show(tolerance));
        eprintln!(
            "{}: warning: a stall longer than the lease ({lease}) interrupts traffic. A two-node cluster waits for \
             `stall_tolerance` ({tolerance}) before it fences, so `lease = \"{tolerance}\"` fails over about as fast",
            args.file.display()
        );
    }
    let vips: usize = config.shared.groups.values().map(|g| g.vips.len()).sum();
    writeln!(
        io::stdout().lock(),
        "{} is good: cluster {}, {} voters, {} groups with {vips} VIPs; this machine is {}; digest {:016x}",
        args.file.display(),
        config.shared.name,
        config.shared.voters.len(),
        config.shared.groups.len(),
        config.this.name,
        config.digest
    )?;
    Ok(Exit::Done)
}

/// Checks what the configuration names on this machine, and says what is wrong with it; whether nothing is.
pub(super) fn here(file: &Path, config: &Config) -> bool {
    let (errors, mut warnings) = errors(config);
    warnings.extend(libvirt::check_here(config));
    warnings.extend(programs::check_here(config));
    warnings.extend(vip::check_here(config));
    for text in warnings.iter().chain(&errors) {
        eprintln!("{}: {text}", file.display());
    }
    errors.is_empty()
}

/// Runs the checks that can find errors on this machine. Returns the errors and the warnings.
pub(super) fn errors(config: &Config) -> (Vec<String>, Vec<String>) {
    let (mut mistakes, mut doubts) = ocf::check_here(config);
    let (more, doubtful) = drbd::check_here(config);
    mistakes.extend(more);
    doubts.extend(doubtful);
    let (more, doubtful) = metadata::check_here(config);
    mistakes.extend(more);
    doubts.extend(doubtful);
    (mistakes, doubts)
}
