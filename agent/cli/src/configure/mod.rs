//! `baton config`: validates the configuration, and changes it on all members.

mod change;
mod history;
mod outcome;
mod preview;
pub(super) mod session;

use std::path::{Path, PathBuf};

use clap::Subcommand;

pub(super) use self::change::{Options, apply};
use self::session::Session;
use super::{
    Agent, check,
    client::Client,
    exit::{CliError, Exit},
};
use baton_config as config;
use baton_rollout::{
    bundle::{Bundle, CarriedFile},
    document,
};

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Validate a configuration file (same as `baton check`)
    Check(check::Args),
    /// Apply a configuration to all members
    ///
    /// Shows the difference and its effect, has every member validate it, and asks for
    /// confirmation. The members then install it one at a time, even if this command is
    /// interrupted. If one of them cannot, all return to the previous configuration. Every member
    /// needs `accept_changes = true` in [this].
    ///
    /// Exits with code 1 if the change was declined or reverted or has left a group down, 2 if the
    /// file is invalid, and 3 if a member refused it.
    Apply(ApplyArgs),
    /// List the revisions that were applied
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
    /// Also install this text file on all members, and reload the resources that use it
    /// (repeatable). With =SOURCE, the contents come from another local file
    #[arg(long = "file", value_name = "PATH[=SOURCE]")]
    files: Vec<String>,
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
            let bundle = read_bundle(args, &session)?;
            apply(&mut session, bundle, &args.message, &args.options)
        }
        Command::History { json } => history::list(&session()?, *json),
        Command::Diff { revision } => history::diff(&mut session()?, *revision),
        Command::Rollback { revision, options } => history::roll_back(&mut session()?, *revision, options),
        Command::Confirm => history::confirm(&mut session()?),
    }
}

fn read_bundle(args: &ApplyArgs, session: &Session) -> Result<Bundle, CliError> {
    let source = args.source.as_ref().unwrap_or(&session.record.file);
    let text = config::read(source)?;
    // Errors are reported with the lines of the operator's own file.
    session.parse(source, &text)?;
    let (configuration, local) = document::split(&text).map_err(CliError::Agent)?;
    if !local.is_empty() && local != session.local_section()? {
        eprintln!("baton: warning: the [this] section of {} is ignored; each member keeps its own", source.display());
    }
    let carry = |given: &String| {
        let (path, source) = given.split_once('=').unwrap_or((given, given));
        let file = CarriedFile::read(Path::new(source)).map_err(|error| CliError::Usage(format!("{error:#}")))?;
        Ok((std::path::absolute(path)?, file))
    };
    Ok(Bundle { configuration, files: args.files.iter().map(carry).collect::<Result<_, CliError>>()? })
}
