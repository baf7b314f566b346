//! The layers of the agent above [`baton_serving`]: its start, its reporting (`observe`), and the operations. See
//! docs/internals/architecture.md.

#![forbid(unsafe_code)]

mod admin;
mod drill;
mod lifecycle;
mod migration;
mod observe;
mod reports;
mod rollout;
mod startup;
#[cfg(test)]
#[path = "../serving/src/components/testing.rs"]
#[expect(dead_code, reason = "the tests of `baton_serving` use the rest")]
mod testing;

use std::process::ExitCode;

use self::lifecycle::preflight::{check_reload, check_start, is_unchanged};
use baton_cli::Preflight;
use baton_serving::{fencing, reachability};

/// Runs the command line, connected to this agent.
pub fn main() -> ExitCode {
    baton_cli::main(baton_cli::Agent {
        run: startup::run,
        preflight: |config, depth| match depth {
            Preflight::Unprivileged => check_start(config),
            Preflight::Reload => check_reload(config),
        },
        is_unchanged,
        test_vips: |config| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(reachability::test_new_vips(None, config)))
        },
        start_tie_breaker: fencing::network::start_caretaker,
    })
}
