//! `baton cluster join`: fetches the key and the configuration from the first member.

use std::{
    io::{self, Write as _},
    path::Path,
};

use super::{
    super::{
        exit::{CliError, Exit},
        fence,
    },
    local_files,
};
use baton_config::with_local_section;
use baton_joining::{client::JoinClient, token::Token};

/// Arguments of `baton cluster join`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Join token printed by `baton cluster init`
    token: Token,
    #[command(flatten)]
    own: local_files::LocalArgs,
    /// Replace an existing key and configuration, and keep the old files as *.old
    #[arg(long)]
    force: bool,
}

/// Joins the cluster. The command can be repeated after an interruption.
pub(crate) fn run(args: &Args, file: &Path) -> Result<Exit, CliError> {
    let (guest, welcome) = JoinClient::request(&args.token, &args.own.hello(file)?, |missing| {
        eprintln!(
            "token accepted; waiting for {} to join (you can press Ctrl-C and run the same command later)",
            missing.join(", ")
        );
    })?;
    let configuration = with_local_section(&welcome.configuration, &welcome.name, &args.own.settings);
    let texts = local_files::validate(file, configuration, &welcome.name, &welcome.key)?;
    local_files::check_metrics_address(&texts.config)?;
    local_files::write(file, &texts, args.force)?;
    guest.confirm()?;
    local_files::report_problems(file)?;
    fence::test_peer_devices(file)?;
    let (name, cluster) = (&texts.config.this.name, &texts.config.shared.name);
    writeln!(
        io::stdout().lock(),
        "This machine has joined cluster {cluster} as {name}. Next, run: {}",
        local_files::start_command(file)
    )?;
    Ok(Exit::Success)
}
