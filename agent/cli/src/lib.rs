//! The command line: one file a subcommand. docs/reference/cli-usage.md has the same words.

mod agent;
mod ban;
mod bars;
mod check;
mod client;
mod cluster;
mod doctor;
mod drbd_fence_peer;
mod events;
mod exit;
mod explain;
mod fence;
mod follow;
mod group;
mod import;
mod keeper;
mod key;
mod keygen;
mod leftovers;
mod maintenance;
mod move_group;
mod online;
mod pacemaker;
mod plan;
mod report;
mod resource;
mod restart;
mod shutdown_order;
mod standby;
mod status;
mod supervise;
mod table;
mod terminal;
mod timeline;
mod top;
mod voter;

use std::{path::PathBuf, process::ExitCode};

use clap::{CommandFactory as _, Parser, Subcommand};

pub use self::exit::Exit;
use self::{client::Client, exit::Failure};
use baton_config::{self as config, Config};
use baton_host::process;

/// The entry points of the agent, which this crate cannot depend on.
#[derive(Clone, Copy, Debug)]
pub struct Agent {
    /// Runs the agent until it is stopped.
    pub run: fn(Config) -> anyhow::Result<()>,
    /// Returns everything that would prevent the agent from starting on this machine.
    pub preflight: fn(&Config, Preflight) -> Vec<String>,
    /// Whether the agent that runs this check has the same shared configuration, so that a reload changes no group.
    pub is_unchanged: fn(&Config) -> bool,
}

/// How thoroughly [`Agent::preflight`] checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preflight {
    /// Only what any user can check.
    Unprivileged,
    /// Everything that a reload needs.
    Reload,
}

/// Keeps a virtual IP alive on exactly one node of a cluster.
#[derive(Debug, Parser)]
#[command(name = "baton", version, after_help = exit::HELP)]
struct Cli {
    /// The configuration [default: /etc/baton/baton.toml]
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The control socket of the agent [default: the one in the configuration's run_dir, or /run/baton/control.sock]
    #[arg(long, global = true, value_name = "PATH")]
    socket: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the agent on this machine, in the foreground
    Agent(agent::Args),
    /// Show the cluster as this machine's agent sees it (exit code 4 without a quorum)
    Status(status::Args),
    /// Watch the cluster and its failovers in the terminal; it changes nothing until you confirm an order
    Top,
    /// Say why a group is where it is, or nowhere, and what to do about it
    Explain(explain::Args),
    /// Show what this machine's agent saw: failovers phase by phase, failures, and what operators switched
    Events(events::Args),
    /// Draw a change of owner for a report: the records of all machines laid over one another, as SVG
    Timeline(timeline::Args),
    /// Move a group to a node; open connections go on where packets can be steered
    Move(move_group::Args),
    /// Keep a group off a node, for a time or until `clear`
    Ban(ban::Args),
    /// End the bans of a group, and its return to another node
    Clear(ban::ClearArgs),
    /// Form a new cluster; stop all groups for work on the power or the network, and start them again
    Cluster(cluster::Args),
    /// Take all groups off a node, until `online`; open connections go on where packets can be steered
    Standby(standby::Args),
    /// Let a node own groups again
    Online(online::Args),
    /// Show who votes, and change it: add, remove or replace a voter
    Voter(voter::Args),
    /// Show groups, start and stop them, and forget what failed of them
    Group(group::Args),
    /// Try the devices that switch nodes off, and use them; or tell the cluster yourself that a machine is off
    Fence(fence::Args),
    /// Restart or reload a single resource, or stop managing it
    Resource(resource::Args),
    /// Keep Baton from acting on its own: nothing is moved, started again or stopped for a failure
    Maintenance(maintenance::Args),
    /// Replace this machine's agent by the installed one, while the VIPs go on answering
    Restart(restart::Args),
    /// Beat on for an agent that restarts
    #[command(hide = true)]
    Keeper,
    /// Run a program that ends with whoever started this
    #[command(hide = true)]
    Supervise(supervise::Args),
    /// Make systemd stop the agent first at shutdown
    #[command(hide = true)]
    ShutdownOrder(shutdown_order::Args),
    /// Show where groups would be, and what would be done for it; changes nothing
    Plan(plan::Args),
    /// Examine this machine, and propose an interval and a lease (exit code 2 if it is not fit)
    Doctor(doctor::Args),
    /// Put all that a helper needs into one file, without secrets
    Report(report::Args),
    /// Translate a configuration of keepalived or Pacemaker, and say what became of each line
    Import(import::Args),
    /// Check a configuration, and show all its mistakes
    Check(check::Args),
    /// Say whether DRBD may write without its peer: for its handler `fence-peer`, which knows the exit codes
    DrbdFencePeer,
    /// Change the cluster's key while it runs: show who accepts which, add the next one, switch to it, retire the old one
    Key(key::Args),
    /// Make a new cluster key
    Keygen(keygen::Args),
}

/// What the command line knows: packages have man pages and completions made of it (`examples/reference.rs`).
pub fn definition() -> clap::Command {
    Cli::command()
}

/// Parses the arguments of the process and carries the command out.
pub fn main(agent: Agent) -> ExitCode {
    if let Some(exit) = pacemaker::answer().or_else(drbd_fence_peer::answer) {
        return exit;
    }
    process::supervise_by(supervise::COMMAND);
    // Usage errors, --help and --version end the process here: with 2, 0 and 0.
    let cli = Cli::parse();
    if let Command::DrbdFencePeer = cli.command {
        return drbd_fence_peer::run(cli.config.as_deref(), cli.socket.as_deref());
    }
    match dispatch(&cli, agent) {
        Ok(exit) => exit.into(),
        Err(failure) => failure.report().into(),
    }
}

fn dispatch(cli: &Cli, agent: Agent) -> Result<Exit, Failure> {
    let client = || -> Result<Client, Failure> {
        let path = match &cli.socket {
            Some(path) => path.clone(),
            None => config::socket_of(cli.config.as_deref())?,
        };
        Ok(Client::connect(path)?)
    };
    match &cli.command {
        Command::Agent(args) => agent::run(args, cli.config.as_deref(), agent),
        Command::Status(args) => status::run(args, client()?),
        Command::Top => top::run(client()?),
        Command::Explain(args) => explain::run(args, client()?),
        Command::Events(args) => events::run(args, client()?),
        Command::Timeline(args) => timeline::run(args, client),
        Command::Move(args) => move_group::run(args, client()?),
        Command::Ban(args) => ban::run(args, client()?),
        Command::Clear(args) => ban::clear(args, client()?),
        Command::Cluster(args) => cluster::run(args, cli.config.as_deref(), client),
        Command::Standby(args) => standby::run(args, client()?),
        Command::Online(args) => online::run(args, client()?),
        Command::Voter(args) => voter::run(args, cli.config.as_deref(), client()?),
        Command::Group(args) => group::run(args, client()?),
        Command::Fence(args) => fence::run(args, cli.config.as_deref(), client),
        Command::Resource(args) => resource::run(args, client()?),
        Command::Maintenance(args) => maintenance::run(args, client()?),
        Command::Restart(args) => restart::run(args, client),
        // Its exit codes are its own; it never comes here.
        Command::DrbdFencePeer => Ok(Exit::Error),
        Command::Keeper => keeper::run(),
        Command::Supervise(args) => supervise::run(args),
        Command::ShutdownOrder(args) => shutdown_order::run(args),
        Command::Plan(args) => plan::run(args, cli.socket.as_deref()),
        Command::Doctor(args) => doctor::run(args, cli.config.as_deref()),
        Command::Report(args) => report::run(args, cli.config.as_deref(), client()),
        Command::Import(args) => import::run(args),
        Command::Check(args) => check::run(args, agent),
        Command::Key(args) => key::run(args, cli.config.as_deref(), client),
        Command::Keygen(args) => keygen::run(args),
    }
}
