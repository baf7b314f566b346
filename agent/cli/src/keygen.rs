//! `baton key generate` and `baton keygen`: a new cluster key.

use std::{
    io::{self, Write as _},
    path::PathBuf,
};

use super::exit::{CliError, Exit};
use baton_config::ClusterKey;

/// Arguments of `baton keygen`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Key file to create; an existing file is never overwritten
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Writes a new random key, for its owner alone.
pub(super) fn run(args: &Args) -> Result<Exit, CliError> {
    ClusterKey::generate(&args.file)?;
    let file = args.file.display();
    writeln!(
        io::stdout().lock(),
        "created {file} (mode 0600). Copy it to every member of the cluster, for example:\n  scp -p {file} \
         root@lb2:{file}"
    )?;
    Ok(Exit::Success)
}
