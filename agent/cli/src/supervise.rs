//! `baton supervise`: the hidden command that runs a fence agent and terminates it when Baton
//! exits.

use std::ffi::OsString;

use super::exit::{CliError, Exit};
use baton_host::process::{self, ExitReason};

/// The name of the subcommand.
pub(super) const COMMAND: &str = "supervise";

/// Shells report termination by a signal as this value plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Arguments of `baton supervise`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of bytes of standard input to pass to the command
    length: u64,
    /// Command to run
    program: OsString,
    /// Arguments of the command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Runs the command and exits with its status.
pub(super) fn run(args: &Args) -> Result<Exit, CliError> {
    let status = process::supervise(args.length, &args.program, &args.arguments);
    let status = status.map_err(|error| CliError::Failed(format!("{}: {error}", args.program.display())))?;
    std::process::exit(match status {
        ExitReason::Code(code) => code,
        ExitReason::Signal(signal) => SIGNAL_EXIT_BASE + signal,
        ExitReason::Killed | ExitReason::Unknown => SIGNAL_EXIT_BASE,
    })
}
