//! The command line: one file per subcommand. docs/reference/cli.md is generated from these
//! definitions.

#![forbid(unsafe_code)]

mod agent;
mod alert;
mod ban;
mod bars;
mod check;
mod client;
mod cluster;
mod configure;
mod cutover;
mod doctor;
mod drbd_fence_peer;
mod drill;
mod events;
mod exit;
mod explain;
mod fence;
mod group;
mod group_progress;
mod help;
mod import;
mod key;
mod keygen;
mod leftovers;
mod maintenance;
mod member;
mod move_group;
mod online;
mod pacemaker;
mod package_files;
mod plan;
mod reload;
mod report;
mod resource;
mod restart_helper;
mod route_guard;
mod shutdown_order;
mod standby;
mod status;
mod supervise;
mod table;
mod terminal;
mod timeline;
mod top;
mod unload;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::OnceLock,
};

use clap::{CommandFactory as _, Parser, Subcommand};

pub use self::exit::Exit;
use self::{client::Client, exit::CliError};
use baton_config::{self as config, Config};
use baton_host::{process, version};

/// The entry points of the agent, which this crate cannot depend on.
#[derive(Clone, Copy, Debug)]
pub struct Agent {
    /// Runs the agent until it is stopped. It reloads the configuration from the same file and
    /// member name.
    pub run: fn(Config, &Path, Option<&str>) -> anyhow::Result<()>,
    /// Returns everything that would prevent the agent from starting on this machine.
    pub preflight: fn(&Config, Preflight) -> Vec<String>,
    /// Whether the agent that runs this check has the same shared configuration, so that a reload
    /// changes no group.
    pub is_unchanged: fn(&Config) -> bool,
    /// Asks the client network whether other machines have this node's VIPs, and whether a probe target answers.
    pub test_vips: fn(&Config) -> std::io::Result<baton_rollout::protocol::VipTest>,
    pub start_tie_breaker: baton_restart_helper::StartTieBreaker,
}

/// How thoroughly [`Agent::preflight`] checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preflight {
    /// Only what any user can check.
    Unprivileged,
    /// Everything that a reload needs.
    Reload,
}

/// A high-availability daemon that keeps virtual IPs and services running on exactly one node
#[derive(Debug, Parser)]
#[command(name = "baton", version = full_version())]
struct Cli {
    /// Configuration file [default: /etc/baton/baton.toml]
    #[arg(long, global = true, value_name = "FILE", help_heading = help::GLOBAL_OPTIONS)]
    config: Option<PathBuf>,
    /// Control socket of the agent [default: control.sock in the configured run_dir, or
    /// /run/baton/control.sock]
    #[arg(long, global = true, value_name = "PATH", help_heading = help::GLOBAL_OPTIONS)]
    socket: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create or join a cluster; stop or start all groups
    Cluster(cluster::Args),
    /// Convert a keepalived or Pacemaker configuration
    Import(import::Args),
    /// End a trial and take over from keepalived or Pacemaker, or go back
    ///
    /// Checks all members, replaces the old daemon without moving a VIP, and probes the VIPs. If a step
    /// fails, the agents restore the old daemon automatically. Ctrl-C stops the waiting, not the cutover.
    ///
    /// Exits with code 1 if the cutover has failed, and with code 3 if it was refused.
    Cutover(cutover::Args),
    /// Check this machine and recommend heartbeat and lease timing
    ///
    /// Reports each check as OK, WARN or FAIL, then measures latency. Works with or without a
    /// running agent. Exits with code 2 if a check fails or the configuration is invalid.
    Doctor(doctor::Args),
    /// Run the agent in the foreground
    ///
    /// The systemd unit runs this command. Set `BATON_LOG=debug` for more detailed logs. The
    /// variable uses the filter syntax of the tracing library; `BATON_LOG=info` adds the messages
    /// of the Raft library.
    Agent(agent::Args),
    /// Show the health of the cluster, its groups and its members
    ///
    /// Shows the cluster as the local agent sees it, starting with a verdict: OK, DEGRADED or DOWN.
    /// Exits with code 4 if there is no quorum.
    Status(status::Args),
    /// Watch the cluster in an interactive terminal view
    ///
    /// Changes nothing unless you confirm an action.
    Top,
    /// Explain why a group runs where it does, or why it is not running
    ///
    /// Shows each member's score and what makes it ineligible, and suggests what to run next.
    /// Without a group, it covers all groups.
    Explain(explain::Args),
    /// List failovers, failures and operator actions
    Events(events::Args),
    /// Draw the timeline of a failover or switchover as SVG
    Timeline(timeline::Args),
    /// Create a support bundle (secrets redacted)
    ///
    /// The archive contains the status, events, metrics, configuration, `baton doctor` results,
    /// network settings and the agent log. Works even if the agent is unreachable. Review the files
    /// before you share them.
    Report(report::Args),
    /// Test the alert receivers
    #[command(subcommand)]
    Alert(alert::Command),
    /// Rehearse a move, a pause and a crash, and measure what clients see
    ///
    /// Another member acts as the client. The faults affect real clients, and all groups of the owner. Each
    /// ends automatically, even if this command is killed. The group then returns to its first owner.
    ///
    /// Exits with code 1 if a result is worse than the status had promised, and with code 3 if the cluster
    /// could not tolerate a failure.
    Drill(drill::Args),
    /// Move a group to another node
    ///
    /// Without a node, the group moves to the standby that would take over in a failover. Where
    /// packets can be forwarded, open connections stay on the old owner until they close. The
    /// command waits until the group is running and those connections have drained. Ctrl-C stops
    /// the waiting, not the move.
    ///
    /// Exits with code 1 if the move was aborted or the group did not stay on the target, 3 if it
    /// was refused, and 5 if it timed out or the group is blocked.
    #[command(visible_alias = "switchover")]
    Move(move_group::Args),
    /// Prevent a group from running on a node
    ///
    /// The group leaves the node as soon as another node is eligible. It does not return while the
    /// ban lasts, even if all other nodes fail.
    Ban(ban::Args),
    /// Remove a group's bans and cancel a scheduled move back
    ///
    /// Undoes `baton ban`, and cancels the return that `baton move --for` scheduled.
    #[command(visible_alias = "clear")]
    Unban(ban::UnbanArgs),
    /// List, start and stop resource groups; clear failures
    Group(group::Args),
    /// Restart, reload, rebuild or unmanage a single resource
    Resource(resource::Args),
    /// Move all groups off a node and keep them off
    ///
    /// Waits up to 30 s until the node owns no groups, and then until its open connections have
    /// drained. Ctrl-C stops the waiting, not the standby. The node stays in standby mode until you
    /// run `baton online`.
    #[command(visible_alias = "drain")]
    Standby(standby::Args),
    /// Allow a node in standby mode to run groups again
    ///
    /// Groups without `failback` stay where they are.
    #[command(alias = "unstandby")]
    Online(online::Args),
    /// Suspend or resume automatic failover and recovery
    ///
    /// In maintenance mode, Baton reports failures but does not move groups or restart resources. A
    /// node that loses its lease still stops serving, and its groups have no owner until
    /// maintenance mode is turned off.
    Maintenance(maintenance::Args),
    /// List, add, remove and replace cluster members
    #[command(visible_alias = "voter")]
    Member(member::Args),
    /// Test fence devices, power nodes off or on, confirm a manual fence
    Fence(fence::Args),
    /// Validate a configuration file
    ///
    /// Reports all errors in one run. Also checks DRBD's configuration if a group uses it, and
    /// reports running resources that an agent with this file could not stop. Exits with code 2 if
    /// there are errors; warnings do not change the exit code.
    Check(check::Args),
    /// Change the configuration on all members, or roll it back
    #[command(subcommand)]
    Config(configure::Command),
    /// Preview where groups would run, without changing anything
    ///
    /// Shows the placement, the reasons and the steps for a configuration file. Starts from the
    /// state of the running cluster if the local agent is reachable.
    Plan(plan::Args),
    /// Reload the configuration or binary without moving groups
    ///
    /// Validates the configuration and applies it while the VIPs keep serving. Changes to VIPs,
    /// health checks and groups take effect in the running agent. For a new binary or any other
    /// change, the agent restarts in place. `systemctl reload baton` does the same. In contrast,
    /// `systemctl restart baton` moves the groups.
    Reload(reload::Args),
    /// Like `reload`, but always restart the agent in place
    Restart(reload::Args),
    /// Generate, list and rotate cluster keys
    Key(key::Args),
    /// Generate a new cluster key file (same as `key generate`)
    Keygen(keygen::Args),
    /// Remove the eBPF programs and nftables tables from this machine
    ///
    /// They outlive the agent, and block the VIPs for any other software. Stop all agents on the
    /// machine first. Removing the package runs this command.
    Unload(unload::Args),
    /// Act as DRBD's `fence-peer` handler: exit with 4 if this node may write without its peer,
    /// otherwise with 1
    #[command(hide = true)]
    DrbdFencePeer,
    /// Run the restart helper, which sends heartbeats while the agent reloads
    #[command(hide = true, name = "keeper")]
    RestartHelper,
    /// Remove the BGP routes when the agent no longer holds its lease
    #[command(hide = true)]
    RouteGuard(route_guard::Args),
    /// Run a command and terminate it when the calling process exits
    #[command(hide = true)]
    Supervise(supervise::Args),
    /// Make systemd stop the agent first at shutdown
    #[command(hide = true)]
    ShutdownOrder(shutdown_order::Args),
    /// Write the man pages and shell completions for a package
    #[command(hide = true)]
    PackageFiles(package_files::Args),
}

/// The version with the commit. clap needs a static string.
fn full_version() -> &'static str {
    static VERSION: OnceLock<String> = OnceLock::new();
    VERSION.get_or_init(version::full)
}

/// The command line with its examples, from which the man pages and shell completions are
/// generated.
fn definition() -> clap::Command {
    help::with_examples(Cli::command())
}

/// Parses the arguments. A usage error exits with code 2; `--help` and `--version` exit with code 0.
fn parse() -> Cli {
    // Laying out the help takes time, so it is only done when there is something to print.
    Cli::try_parse().unwrap_or_else(|error| {
        if error.use_stderr() {
            CliError::Usage(error.to_string()).report_as_json();
        }
        help::for_terminal(definition()).try_get_matches().err().unwrap_or(error).exit()
    })
}

/// Parses the arguments of the process and runs the command.
pub fn main(agent: Agent) -> ExitCode {
    if let Some(exit) = pacemaker::run_if_invoked_as_tool().or_else(drbd_fence_peer::run_if_invoked_as_helper) {
        return exit;
    }
    process::set_supervisor_command(supervise::COMMAND);
    let cli = parse();
    if let Command::DrbdFencePeer = cli.command {
        return drbd_fence_peer::run(cli.config.as_deref(), cli.socket.as_deref());
    }
    match dispatch(&cli, agent) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            failure.report_as_json();
            failure.report().into()
        }
    }
}

fn dispatch(cli: &Cli, agent: Agent) -> Result<Exit, CliError> {
    let client = || -> Result<Client, CliError> {
        let path = match &cli.socket {
            Some(path) => path.clone(),
            None => config::socket_of(cli.config.as_deref())?,
        };
        Ok(Client::connect(path)?)
    };
    let file = cli.config.as_deref().unwrap_or(Path::new(config::CONFIG_FILE));
    match &cli.command {
        Command::Agent(args) => agent::run(args, cli.config.as_deref(), agent),
        Command::Status(args) => status::run(args, client()?),
        Command::Top => top::run(client()?),
        Command::Explain(args) => explain::run(args, client()?),
        Command::Events(args) => events::run(args, client()?),
        Command::Timeline(args) => timeline::run(args, client),
        Command::Move(args) => move_group::run(args, file, client()?),
        Command::Ban(args) => ban::run(args, client()?),
        Command::Unban(args) => ban::unban(args, client()?),
        Command::Cluster(args) => cluster::run(args, cli.config.as_deref(), agent, client),
        Command::Standby(args) => standby::run(args, client()?),
        Command::Online(args) => online::run(args, client()?),
        Command::Member(args) => member::run(args, cli.config.as_deref(), client),
        Command::Group(args) => group::run(args, client()?),
        Command::Fence(args) => fence::run(args, cli.config.as_deref(), client),
        Command::Resource(args) => resource::run(args, file, client),
        Command::Maintenance(args) => maintenance::run(args, client()?),
        Command::Reload(args) => reload::run(args, client),
        Command::Unload(args) => unload::run(args, file, client),
        Command::Restart(args) => reload::restart(args, client),
        // Unreachable: `main` handles this command, because it has its own exit codes.
        Command::DrbdFencePeer => Ok(Exit::Error),
        Command::RestartHelper => restart_helper::run(agent),
        Command::RouteGuard(args) => route_guard::run(args),
        Command::Supervise(args) => supervise::run(args),
        Command::ShutdownOrder(args) => shutdown_order::run(args),
        Command::PackageFiles(args) => {
            package_files::run(args).map(|()| Exit::Success).map_err(|error| CliError::Failed(format!("{error:#}")))
        }
        Command::Plan(args) => plan::run(args, file, cli.socket.as_deref()),
        Command::Doctor(args) => doctor::run(args, cli.config.as_deref()),
        Command::Report(args) => report::run(args, cli.config.as_deref(), client()),
        Command::Import(args) => import::run(args, file),
        Command::Cutover(args) => cutover::run(args, client()?),
        Command::Drill(args) => drill::run(args, client),
        Command::Alert(alert::Command::Test) => alert::test(client()?),
        Command::Check(args) => check::run(args, file, agent),
        Command::Config(command) => configure::run(command, file, agent, client),
        Command::Key(args) => key::run(args, cli.config.as_deref(), client),
        Command::Keygen(args) => keygen::run(args),
    }
}

#[cfg(test)]
mod tests;
