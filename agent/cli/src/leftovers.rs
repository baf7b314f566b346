//! Checks whether a new configuration would leave running resources unmanaged.

use super::client::Client;
use baton_api::orphans;
use baton_config::Config;

/// Queries the local agent and returns the problems that prevent a reload with `config`.
pub(super) fn find(config: &Config) -> Vec<String> {
    // Without a responsive agent, no resources are known to run and no reload can happen.
    let status = Client::connect(config.socket()).and_then(|mut agent| agent.status());
    status.map_or_else(|_| Vec::new(), |status| orphans::find(&status, config))
}
