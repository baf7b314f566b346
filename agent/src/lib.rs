//! The Baton agent. docs/internals/architecture.md shows its components and their channels.

#![forbid(unsafe_code)]

mod admin;
mod components;
mod drains;
mod drill;
mod executor;
mod fencing;
mod groups;
mod health;
mod lifecycle;
mod migration;
mod network;
mod node;
mod observe;
mod peer_calls;
mod peer_message;
mod reachability;
mod recovery;
mod rollout;
mod stacks;
mod startup;

use std::process::ExitCode;

pub use self::executor::{StackTiming, measure_stack};
use self::startup::preflight::{check_reload, check_start, is_unchanged};
use baton_cli::Preflight;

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

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_input() {
        baton_parsers::replay();
    }
}
