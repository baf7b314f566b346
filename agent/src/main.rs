//! The `baton` binary.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    baton_host::version::set_commit(env!("BATON_COMMIT"));
    baton::main()
}
