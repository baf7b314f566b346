//! The `baton` binary.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    // A build from a source archive can set this variable.
    baton_host::version::set_commit(option_env!("BATON_COMMIT").unwrap_or(baton_commit::checked_out!()));
    baton::main()
}
