//! `baton cluster join`: this machine gets key and configuration from the first one.

use std::{
    io::{self, Write as _},
    path::Path,
};

use super::{
    super::{
        exit::{Exit, Failure},
        fence,
    },
    place,
};
use baton_config::with_own;
use baton_joining::{guest::Guest, token::Token};

/// Arguments of `baton cluster join`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Join token printed by `baton cluster init`
    token: Token,
    #[command(flatten)]
    own: place::Own,
    /// Replace an existing key and configuration, and keep the old files as *.old
    #[arg(long)]
    force: bool,
}

/// Joins. Repeated, it goes on where it stopped.
pub(crate) fn run(args: &Args, file: &Path) -> Result<Exit, Failure> {
    let (guest, welcome) = Guest::ask(&args.token, &args.own.hello(file)?, |missing| {
        eprintln!(
            "token accepted; waiting for {} to join (you can press Ctrl-C and run the same command later)",
            missing.join(", ")
        );
    })?;
    let configuration = with_own(&welcome.configuration, &welcome.name, &args.own.settings);
    let texts = place::checked(file, configuration, &welcome.name, &welcome.key)?;
    place::metrics(&texts.config)?;
    place::write(file, &texts, args.force)?;
    guest.done()?;
    place::examine(file)?;
    fence::try_those_of_others(file)?;
    let (name, cluster) = (&texts.config.this.name, &texts.config.shared.name);
    writeln!(
        io::stdout().lock(),
        "This machine has joined cluster {cluster} as {name}. Next, run: {}",
        place::start(file)
    )?;
    Ok(Exit::Done)
}
