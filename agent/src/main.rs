//! The `baton` binary. The crates beside it contain all of its logic.

use std::process::ExitCode;

fn main() -> ExitCode {
    baton_host::version::set_commit(env!("BATON_COMMIT"));
    baton_cli::main(baton_cli::Agent {
        run: baton::run,
        preflight: baton::preflight,
        is_unchanged: baton::is_unchanged,
    })
}
