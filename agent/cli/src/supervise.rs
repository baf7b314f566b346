//! `baton supervise`: between Baton and a fence agent; not for people.

use std::ffi::OsString;

use super::exit::{Exit, Failure};
use baton_host::process::{self, Ended};

/// Its name on the command line.
pub(super) const COMMAND: &str = "supervise";

/// What a shell makes of a signal.
const BY_SIGNAL: i32 = 128;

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

/// Ends as the program does.
pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    let ended = process::supervise(args.length, &args.program, &args.arguments);
    let ended = ended.map_err(|error| Failure::Undone(format!("{}: {error}", args.program.display())))?;
    std::process::exit(match ended {
        Ended::Code(code) => code,
        Ended::Signal(signal) => BY_SIGNAL + signal,
        Ended::Killed | Ended::Unknown => BY_SIGNAL,
    })
}
