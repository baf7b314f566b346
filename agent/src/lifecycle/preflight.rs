//! Checks on this machine that an agent could start with a configuration, without changing
//! anything.
//!
//! A reload runs these checks in the new binary before the old agent exits.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

use baton_backplane::heartbeat;

use baton_cluster::ids::{Role, VoterId};
use baton_config::{Config, Fence};
use baton_host::{causes::causes, process::account};
use baton_kernel::{
    capabilities::{Capabilities, Capability},
    interfaces::Interfaces,
};

/// The environment variable in which a running agent passes its [`Identity`] to the check.
pub const RUNNING_AGENT: &str = "BATON_RUNNING_AGENT";

/// The settings that a reload cannot change: the new agent would not find its state, or the other
/// members would no longer recognize it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    cluster: String,
    id: VoterId,
    role: Option<Role>,
    port: u16,
    /// The public fingerprints of the cluster keys.
    keys: Vec<u32>,
    data_dir: PathBuf,
    run_dir: PathBuf,
    bpffs: PathBuf,
    /// The digest of the shared configuration, which a reload may change.
    #[serde(default)]
    digest: Option<u64>,
    /// The backplane addresses, which a reload may change.
    #[serde(default)]
    links: Option<Vec<IpAddr>>,
}

impl Identity {
    pub fn of(config: &Config) -> Self {
        Self {
            cluster: config.shared.name.clone(),
            id: config.this.id,
            role: config.me().map(|me| me.role),
            port: config.shared.port,
            keys: config.key.fingerprints(&config.shared.name),
            data_dir: config.this.data_dir.clone(),
            run_dir: config.this.run_dir.clone(),
            bpffs: config.this.bpffs.clone(),
            digest: Some(config.digest),
            links: config.me().map(|me| me.links.iter().map(|link| link.address).collect()),
        }
    }

    /// Describes each setting that differs in `new`.
    fn changes(&self, new: &Self) -> Vec<String> {
        let shares_key = self.keys.iter().any(|key| new.keys.contains(key));
        let changes = [
            ("the cluster name", self.cluster != new.cluster),
            ("the id of this member", self.id != new.id),
            ("the role of this member", self.role != new.role),
            ("`port`", self.port != new.port),
            ("the cluster key (use `baton key` to rotate it)", self.cluster == new.cluster && !shares_key),
            ("`data_dir`", self.data_dir != new.data_dir),
            ("`run_dir`", self.run_dir != new.run_dir),
            ("`bpffs`", self.bpffs != new.bpffs),
        ];
        let changed = changes.into_iter().filter(|(_, changed)| *changed);
        changed
            .map(|(what, _)| format!("a reload cannot change {what}; revert the change, or stop and start the agent"))
            .collect()
    }
}

/// Returns what would prevent the start, as far as an unprivileged user can check.
pub fn check_start(config: &Config) -> Vec<String> {
    let mut errors = Vec::new();
    if let Some(group) = &config.this.status_group {
        match account::lookup_group(group) {
            Ok(Some(_)) => {}
            Ok(None) => {
                errors.push(format!("`status_group` {group:?} does not exist; create the group or fix the name"))
            }
            Err(error) => errors.push(format!("cannot look up `status_group` {group:?}: {error}")),
        }
    }
    let mut local = config.shared.groups.values().filter(|group| group.nodes.contains(&config.this.id));
    if local.any(|group| group.fence.contains(&Fence::Watchdog)) && !config.this.watchdog.exists() {
        let path = config.this.watchdog.display();
        errors.push(format!("watchdog device {path} does not exist; load its driver or change `watchdog`"));
    }
    errors.extend(baton_resources::vip::check_virtual_macs(config));
    errors.extend(Interfaces::find(config).err().map(|error| format!("{error:#}")));
    errors
}

/// Returns everything that would prevent a reload.
pub fn check_reload(config: &Config) -> Vec<String> {
    let mut errors = check_start(config);
    if let Ok(interfaces) = Interfaces::find(config) {
        errors.extend(check_kernel(config, &interfaces));
        // The agent can run without a link, but a new address that is missing is probably mistyped.
        if running_agent()
            .is_some_and(|running| running.links.is_some_and(|links| Some(links) != Identity::of(config).links))
        {
            errors.extend(interfaces.missing_links(config));
        }
    }
    errors.extend(running_agent().iter().flat_map(|running| running.changes(&Identity::of(config))));
    errors
}

/// Returns whether a reload leaves the shared configuration unchanged. This is assumed if the
/// running agent is too old to pass its digest.
pub fn is_unchanged(config: &Config) -> bool {
    running_agent().and_then(|running| running.digest).is_none_or(|digest| digest == config.digest)
}

/// An agent of an earlier version passes no identity.
fn running_agent() -> Option<Identity> {
    serde_json::from_str(&std::env::var(RUNNING_AGENT).ok()?).ok()
}

/// The checks that need the agent's privileges.
fn check_kernel(config: &Config, interfaces: &Interfaces) -> Vec<String> {
    let mut errors = Vec::new();
    let links = config.me().iter().flat_map(|me| &me.links).map(|link| link.address).collect::<Vec<_>>();
    for ip in links {
        errors.extend(heartbeat::bind(SocketAddr::new(ip, config.shared.port)).err().map(|error| causes(&error)));
    }
    let mut capabilities = Capabilities::try_quickly(Some(config));
    if capabilities.needs_gate() {
        capabilities.try_programs(Some(config));
    }
    errors.extend(capabilities.ensure_sufficient().err());
    if capabilities.needs_gate() {
        errors.extend(baton_kernel::validate(&interfaces.client_interfaces).err().map(|error| causes(&error)));
        // A running node that has published no table has an earlier version, which needs BPF.
        let has_bpf = Capabilities::published(config).is_none_or(|it| it.has(Capability::Bpf));
        if has_bpf
            && config.socket().exists()
            && let Some(cause) = capabilities.cause(Capability::Bpf)
        {
            errors.push(format!(
                "{cause}; a reload cannot change from eBPF to nftables, so fix this or restart the agent"
            ));
        }
    }
    errors
}
