//! `baton config`: validates the configuration, and changes it on all members.

pub(super) mod candidate;
mod change;
mod edit;
mod files;
mod history;

mod preview;
pub(super) mod session;

use std::path::{Path, PathBuf};

use clap::Subcommand;

pub(super) use self::change::{Change, Options, apply, confirm};
use self::session::Session;
use super::{
    Agent, check,
    client::Client,
    exit::{CliError, Exit},
};
use baton_config as config;
use baton_rollout::document;

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Validate a configuration file (same as `baton check`)
    Check(check::Args),
    /// Apply a configuration to all members
    ///
    /// Shows the difference and its effect, has every member validate it, and asks for
    /// confirmation. The members then install it one at a time, owners last, even if this command is
    /// interrupted. If it fails on one of them, all return to the previous configuration and files.
    /// Every member needs `accept_changes = true` in [this].
    ///
    /// Exits with code 1 if the change was declined or reverted, 2 if a file is invalid, and 3 if a
    /// member refused it.
    Apply(ApplyArgs),
    /// Edit the running configuration and apply it to all members
    ///
    /// Opens a copy without the [this] section in $VISUAL or $EDITOR, and then continues like
    /// `baton config apply`. An edit that is not applied is saved.
    Edit {
        /// Description for `baton config history`
        #[arg(long, short, value_name = "TEXT", default_value = "config edit")]
        message: String,
        #[command(flatten)]
        options: Options,
    },
    /// List the revisions that were applied, and the managed files
    History {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show what a revision changed, or how the file differs from the running configuration
    Diff {
        /// Number of the revision [default: compare the file with the running configuration]
        revision: Option<u64>,
    },
    /// Return to an earlier configuration
    Rollback {
        /// Number of the revision to return to [default: undo the newest one]
        revision: Option<u64>,
        #[command(flatten)]
        options: Options,
    },
    /// Keep a revision that was applied with `--try`
    Confirm,
}

#[derive(Debug, clap::Args)]
pub(super) struct ApplyArgs {
    /// Configuration to apply; each member keeps its own [this] section [default: the agent's file]
    #[arg(value_name = "FILE")]
    source: Option<PathBuf>,
    /// Also install this file on all nodes, and reload the resources that use it
    /// (repeatable). With =SOURCE, the contents come from another local file
    #[arg(long = "file", value_name = "PATH[=SOURCE]")]
    files: Vec<String>,
    /// Stop managing this file, and leave it as it is on each node (repeatable)
    #[arg(long, value_name = "PATH")]
    forget: Vec<PathBuf>,
    /// Description for `baton config history`
    #[arg(long, short, value_name = "TEXT", default_value = "config apply")]
    message: String,
    #[command(flatten)]
    options: Options,
}

pub(super) fn run(
    command: &Command,
    file: &Path,
    agent: Agent,
    connect: impl FnOnce() -> Result<Client, CliError>,
) -> Result<Exit, CliError> {
    let session = || Session::open(connect()?);
    match command {
        Command::Check(args) => check::run(args, file, agent),
        Command::Apply(args) => {
            let mut session = session()?;
            let source = args.source.as_ref().unwrap_or(&session.record.file);
            let mut change = Change::new(read_configuration(source, &session)?, &args.message);
            session.check_admin()?;
            change.forget = args.forget.iter().map(files::absolute).collect::<Result<_, _>>()?;
            files::add(&mut change, &args.files, &session.record.store, args.options.force)
                .map_err(|error| CliError::Usage(format!("{error:#}")))?;
            apply(&mut session, change, &args.options).map_err(|error| files::mention_edits(error, &args.files))
        }
        Command::Edit { message, options } => edit::run(&mut session()?, message, options),
        Command::History { json } => history::list(&session()?, *json),
        Command::Diff { revision } => history::diff(&session()?, *revision),
        Command::Rollback { revision, options } => history::roll_back(&mut session()?, *revision, options),
        Command::Confirm => history::confirm(&mut session()?),
    }
}

/// Returns the shared part of a valid configuration.
fn read_configuration(source: &Path, session: &Session) -> Result<String, CliError> {
    let text = config::read(source)?;
    // Errors are reported with the lines of the operator's own file.
    session.parse(source, &text)?;
    let (configuration, local) = document::split(&text).map_err(CliError::Agent)?;
    if !local.is_empty() && source != session.record.file && local != session.running_parts()?.1 {
        eprintln!("baton: warning: the [this] section of {} is ignored; each member keeps its own", source.display());
    }
    Ok(configuration)
}
