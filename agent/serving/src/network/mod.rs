//! This machine's interfaces, backplane links and gate slots.

pub mod description;
pub mod forwarded_flows;
mod forwarding;
pub mod gate_watch;
pub mod link_quality;
pub mod monitor;
pub mod netconsole;
pub mod ports;
pub mod renumbering;
pub mod route_guard;
pub mod slots;
pub mod state;
pub mod steering;
pub mod vip_lifetimes;

use baton_backplane::signature::Signer;
use baton_config::Config;
use baton_netlink::side::Kind;

fn signer(config: &Config, kind: Kind) -> Signer {
    Signer::new(kind, signing_keys(config))
}

pub fn signing_keys(config: &Config) -> Vec<[u8; 32]> {
    let other = config.key.other();
    [&config.key].into_iter().chain(&other).map(|key| key.channel_psk(&config.shared.name)).collect()
}
