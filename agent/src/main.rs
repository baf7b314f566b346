//! The `baton` program: all it does is in the crates beside it.

use std::process::ExitCode;

fn main() -> ExitCode {
    baton_cli::main(baton_cli::Agent {
        run: baton::run,
        preflight: baton::preflight,
        is_unchanged: baton::is_unchanged,
    })
}
