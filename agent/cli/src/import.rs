//! `baton import`: converts a keepalived or Pacemaker configuration, and reports how each line was
//! converted.

mod verify;

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use super::exit::{CliError, Exit};
use baton_host::sanitize;
use baton_import::{Haproxy, ImportOptions, Imported, Machine, keepalived, pacemaker};
use baton_joining::files;

/// The output file is world-readable, unless it contains passwords.
const MODE: u32 = 0o644;
const MODE_SECRET: u32 = 0o600;

/// Arguments of `baton import`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Convert keepalived.conf from one or both machines
    ///
    /// Writes the configuration to standard output or `--output`, and reports on standard error how
    /// each line was converted. Values that neither the original nor the options provide are
    /// written as "TODO", which `baton check` rejects.
    Keepalived(Keepalived),
    /// Convert a Pacemaker CIB, as printed by `cibadmin --query` or `crm configure show`
    ///
    /// Writes the configuration to standard output or `--output`, and reports on standard error how
    /// each element was converted. Values that neither the original nor the options provide are
    /// written as "TODO", which `baton check` rejects.
    Pacemaker(Pacemaker),
    /// Compare an imported configuration with this node before the cutover
    ///
    /// Run this on every node while keepalived or Pacemaker is still running. It runs each health check once, and
    /// verifies that scripts, interfaces and gateways exist and that the current master would be the owner. It does
    /// not need the cluster key or an agent. Exits with code 1 if anything fails.
    Verify(verify::Args),
}

#[derive(Debug, clap::Args)]
struct Keepalived {
    /// The keepalived.conf of each machine, optionally with its name; `-` is standard input
    #[arg(required = true, value_name = "[NAME=]FILE")]
    files: Vec<String>,
    /// VRRP priority of a machine whose file is not available, such as lb2=100
    #[arg(long = "priority", value_name = "NAME=NUMBER", value_parser = parse_priority)]
    priorities: Vec<(String, u8)>,
    /// Replace a template placeholder with a value, such as '{{ vip }}=192.0.2.10/24'
    #[arg(long = "replace", value_name = "TEXT=VALUE", value_parser = parse_replacement)]
    replacements: Vec<(String, String)>,
    /// Run two nodes without an arbiter or fence devices, for groups that may run twice
    #[arg(long, value_name = "KIND", value_parser = ["network"], conflicts_with_all = ["arbiters"])]
    tie_breaker: Option<String>,
    /// Monitor and reload the HAProxy that haproxy.service runs on every node [default: /etc/haproxy/haproxy.cfg]
    #[arg(long, value_name = "FILE", num_args = 0..=1, require_equals = true, default_missing_value = Haproxy::DEFAULT_CONFIG)]
    haproxy: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, clap::Args)]
struct Pacemaker {
    /// CIB in XML, or in the syntax of crmsh if that is installed; `-` is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    common: CommonArgs,
}

/// Settings that the original configuration does not contain. The options match those of
/// `baton cluster init`.
#[derive(Debug, clap::Args)]
struct CommonArgs {
    /// A node and its backplane address (repeatable). Append further addresses and the
    /// client-facing interface with commas: lb1=10.0.0.1,10.1.0.1,interface=eth0
    #[arg(long = "node", value_name = "NAME=ADDRESS")]
    nodes: Vec<Machine>,
    /// An arbiter (a member that only votes) and its backplane address (repeatable)
    #[arg(long = "arbiter", value_name = "NAME=ADDRESS")]
    arbiters: Vec<Machine>,
    /// Cluster name [default: baton]
    #[arg(long, value_name = "CLUSTER")]
    name: Option<String>,
    /// Make the cluster start as a trial, which only observes until `baton cutover`
    #[arg(long)]
    trial: bool,
    /// Enable metrics, and let the nodes change each other's configuration with `baton config edit`. --trial implies
    /// this option
    #[arg(long)]
    accept_changes: bool,
    /// Write the configuration to this file [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Replace an existing output file, and keep the old one as FILE.old
    #[arg(long, requires = "output")]
    force: bool,
}

impl CommonArgs {
    fn options(&self) -> ImportOptions {
        let Self { nodes, arbiters, name, .. } = self;
        ImportOptions {
            cluster: name.clone(),
            trial: self.trial,
            accept_changes: self.accept_changes,
            nodes: nodes.clone(),
            arbiters: arbiters.clone(),
            ..ImportOptions::default()
        }
    }
}

fn parse_priority(text: &str) -> Result<(String, u8), String> {
    let help = || "expected NAME=NUMBER with a number from 1 to 255, such as lb2=100".to_owned();
    let (name, number) = text.split_once('=').ok_or_else(help)?;
    Ok((name.to_owned(), number.parse().ok().filter(|n| *n > 0).ok_or_else(help)?))
}

/// Splits at the last equals sign, because the placeholder may contain one.
fn parse_replacement(text: &str) -> Result<(String, String), String> {
    let (from, to) = text
        .rsplit_once('=')
        .filter(|(from, _)| !from.is_empty())
        .ok_or("expected TEXT=VALUE, such as '{{ vip }}=192.0.2.10/24'")?;
    Ok((from.to_owned(), to.to_owned()))
}

/// Parses `NAME=FILE` or a plain path.
fn parse_source(text: &str) -> keepalived::Source {
    match text.split_once('=') {
        Some((name, path)) if !Path::new(text).exists() => {
            keepalived::Source { machine: Some(name.to_owned()), path: path.into() }
        }
        _ => keepalived::Source { machine: None, path: text.into() },
    }
}

/// Converts the configuration and prints the report to standard error.
pub(super) fn run(args: &Args, default_config: &Path) -> Result<Exit, CliError> {
    let (imported, common) = match &args.command {
        Command::Verify(args) => return verify::run(args, default_config),
        Command::Keepalived(args) => {
            let sources: Vec<_> = args.files.iter().map(|file| parse_source(file)).collect();
            let options = ImportOptions {
                priorities: args.priorities.clone(),
                replacements: args.replacements.clone(),
                network_tie_breaker: args.tie_breaker.is_some(),
                haproxy: args.haproxy.clone().map(|config| Haproxy { config, has_unit: true }),
                ..args.common.options()
            };
            (keepalived::import(&sources, &options)?, &args.common)
        }
        Command::Pacemaker(args) => (pacemaker::import(&args.file, &args.common.options())?, &args.common),
    };
    write(&imported, common)?;
    print_report(&imported)?;
    Ok(Exit::Success)
}

pub(super) fn print_report(imported: &Imported) -> io::Result<()> {
    let mut report = imported.report.render();
    if !imported.questions.is_empty() {
        report.push_str("\nMissing from the original configuration:\n");
        imported.questions.iter().for_each(|question| report.extend(["- ", question, "\n"]));
    }
    imported.suggestions.iter().for_each(|suggestion| report.extend(["\nSuggestion: ", suggestion, "\n"]));
    // The report quotes untrusted input.
    io::stderr().lock().write_all(sanitize::strip_controls(&report).as_bytes())
}

fn write(imported: &Imported, common: &CommonArgs) -> Result<(), CliError> {
    let Some(file) = &common.output else {
        io::stdout().lock().write_all(imported.toml.as_bytes())?;
        return Ok(());
    };
    let mode = if imported.secret { MODE_SECRET } else { MODE };
    files::install(file, imported.toml.as_bytes(), mode, common.force)?;
    let next = if common.trial { "run: baton cluster init --config" } else { "run on each node: baton import verify" };
    writeln!(io::stdout().lock(), "wrote {0}; next, {next} {0}", file.display())?;
    Ok(())
}
