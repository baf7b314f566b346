//! `baton route-guard`: the hidden command that removes the BGP routes of an agent that hangs.

use std::path::PathBuf;

use super::exit::{CliError, Exit};

/// Arguments of `baton route-guard`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    run_dir: PathBuf,
    /// Continue in a new process
    #[arg(long)]
    detach: bool,
}

pub(super) fn run(args: &Args) -> Result<Exit, CliError> {
    let removed = baton_resources::bgp::guard::run(&args.run_dir, args.detach)?;
    if removed > 0 {
        eprintln!("route guard: removed {removed} BGP route(s), because the agent no longer holds its lease");
    }
    Ok(Exit::Success)
}
