//! The part of the configuration that the tie-breaker needs. The restart helper gets nothing else.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

use crate::fencing::client_networks::{self, ClientNetwork};
use baton_cluster::ids::VoterId;
use baton_config::Config;

/// This type contains keys, so it does not implement `Debug`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Plan {
    pub(super) me: VoterId,
    pub(super) keys: Vec<[u8; 32]>,
    pub(super) data_dir: PathBuf,
    pub(super) run_dir: PathBuf,
    pub(super) is_realtime: bool,
    pub(super) may_lack_gate: bool,
    pub(super) networks: BTreeMap<String, ClientNetwork>,
    pub(super) probe_targets: Vec<IpAddr>,
    pub(super) vips: BTreeSet<IpAddr>,
    /// The known addresses of both nodes. An answer from one of them breaks no tie.
    pub(super) members: BTreeSet<IpAddr>,
}

impl Plan {
    pub fn of(config: &Config) -> Self {
        let links = config.shared.voters.values().flat_map(|member| &member.links);
        Self {
            me: config.this.id,
            keys: crate::network::signing_keys(config),
            data_dir: config.this.data_dir.clone(),
            run_dir: config.this.run_dir.clone(),
            is_realtime: config.this.realtime,
            may_lack_gate: config.this.unenforced_lease,
            networks: client_networks::of(config),
            probe_targets: config.shared.pair_fencing.probe_targets.clone(),
            vips: config.as_written().vip_addresses().collect(),
            members: links.map(|link| link.address).collect(),
        }
    }
}
