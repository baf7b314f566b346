//! The `baton` binary, which connects the command line to the agent.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use baton_cli::Preflight;

fn main() -> ExitCode {
    baton_host::version::set_commit(env!("BATON_COMMIT"));
    baton_cli::main(baton_cli::Agent {
        run: baton::run,
        preflight: |config, depth| match depth {
            Preflight::Unprivileged => baton::check_start(config),
            Preflight::Reload => baton::check_reload(config),
        },
        is_unchanged: baton::is_unchanged,
    })
}
