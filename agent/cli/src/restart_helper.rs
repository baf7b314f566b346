//! `baton keeper`: the hidden command that runs the restart helper. The agent starts it before a
//! reload.

use super::exit::{CliError, Exit};

/// Sends heartbeats on behalf of the agent.
pub(super) fn run(agent: super::Agent) -> Result<Exit, CliError> {
    baton_restart_helper::run(agent.start_tie_breaker).map_err(CliError::Agent)?;
    Ok(Exit::Success)
}
