//! Publishes the problems of this machine that do not stop the agent, such as a data directory that
//! is nearly full, or network settings that do not fit the VIPs.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use tracing::{info, warn};

use crate::{configuration::active::ConfigStore, node::NodeHandle};
use baton_cluster::{
    health::{Condition, Declaration, catalog},
    ids::Role,
};
use baton_config::Config;
use baton_host::{lock, workers};
use baton_kernel::{
    capabilities::{Capabilities, Capability, Description},
    interfaces::enforce_sysctls,
};
use baton_node::Input;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(2);
/// The number of misplaced VIPs that a warning names.
const NAMED_MAX: usize = 3;
/// The Raft log allocates 4 MiB at a time, and a snapshot or a restart needs some more.
const BYTES_NEEDED: u64 = 10 << 20;
const INODES_NEEDED: u64 = 16;

/// The way into the core's table of conditions for tasks.
pub struct LocalHealth {
    name: Arc<str>,
    node: NodeHandle,
    /// What each source has published last, so that only a change wakes the core.
    published: Mutex<BTreeMap<&'static str, Vec<Condition>>>,
}

impl LocalHealth {
    pub fn new(name: Arc<str>, node: NodeHandle) -> Self {
        Self { name, node, published: Mutex::default() }
    }

    /// Replaces the conditions of a source.
    pub fn publish(&self, source: &'static str, conditions: impl IntoIterator<Item = Condition>) {
        let conditions = Vec::from_iter(conditions);
        let mut published = lock(&self.published);
        let before = published.entry(source).or_default();
        if *before != conditions {
            before.clone_from(&conditions);
            self.node.send(Input::Conditions(source.to_owned(), conditions));
        }
    }

    /// Publishes a problem of this machine, or clears it. The machine's name is added to the text.
    pub fn set(&self, what: &Declaration, problem: Option<String>) {
        self.publish(what.code, problem.map(|text| what.on_machine(&self.name, text)));
    }

    /// Publishes several errors as one problem, or clears it if there are none.
    pub fn set_all(&self, what: &Declaration, errors: impl IntoIterator<Item = String>) {
        self.set(what, errors.into_iter().reduce(|all, next| format!("{all}; {next}")));
    }

    /// Logs each missing capability, and publishes those whose absence clients can notice.
    pub fn report_capabilities(&self, config: &Config, capabilities: &Capabilities) {
        if let Err(error) = capabilities.publish(config) {
            warn!(%error, "cannot record the agent's capabilities for `baton doctor`");
        }
        let mut conditions = Vec::new();
        for (capability, cause) in capabilities.missing() {
            let Description { name, loss, remedy } = capabilities.describe(capability);
            if remedy.is_empty() {
                info!(missing = name, cause, "{loss}");
            } else {
                warn!(missing = name, cause, remedy, "{loss}");
            }
            let is_noticeable = match capability {
                Capability::Bpf => capabilities.has(Capability::Nftables),
                Capability::AtomicExchange | Capability::Realtime => true,
                _ => false,
            };
            if config.me().is_none_or(|me| me.role != Role::Node) {
                continue;
            }
            if capabilities.could_use_bpf() && matches!(capability, Capability::Bpf | Capability::AtomicExchange) {
                let text = format!("the machine supports eBPF, but it failed when the agent started; {loss}");
                let next = format!("Run `systemctl restart baton` on {}, preferably while it owns no group", self.name);
                conditions.push(catalog::BPF_UNUSED.on_machine(&self.name, text).next(next));
            } else if is_noticeable {
                let condition = catalog::CAPABILITY_MISSING.on_machine(&self.name, loss);
                conditions.push(condition.item(name).next("See `baton doctor`"));
            }
        }
        self.publish(catalog::CAPABILITY_MISSING.code, conditions);
    }

    /// Restores the sysctls that the VIPs need, and checks that each VIP fits its interface.
    pub fn check_network(&self, config: &Config) {
        let has_ipv6 = config.shared.vip_addresses().any(|vip| vip.is_ipv6());
        let mut unset = enforce_sysctls(config);
        unset.retain(|(setting, _)| has_ipv6 || !setting.is_for_ipv6());
        let conditions = unset.iter().map(|(setting, error)| {
            // A service that cannot bind reports that itself.
            let what = if setting.is_for_services() { catalog::NONLOCAL_BIND } else { catalog::SYSCTLS };
            what.on_machine(&self.name, format!("{setting}; {error}")).item(setting.name())
        });
        self.publish(catalog::SYSCTLS.code, conditions);
        let mut misplaced = baton_resources::vip::check_virtual_macs(config);
        misplaced.extend(baton_resources::vip::check_local_addresses(config));
        self.set_all(&catalog::VIP_INTERFACE, misplaced.into_iter().take(NAMED_MAX));
    }
}

/// Checks the data directory and the network settings until the agent exits.
pub async fn monitor(health: Arc<LocalHealth>, store: ConfigStore) {
    let mut configs = store.subscribe();
    loop {
        let (health, config) = (Arc::clone(&health), store.config());
        let check = move || {
            health.set(&catalog::DATA_DIRECTORY, space_problem(&config.this.data_dir));
            health.check_network(&config);
        };
        workers::blocking(check).await;
        // A reload may have added a VIP that needs other sysctls.
        tokio::select! {
            () = workers::ticks(INTERVAL) => {}
            Ok(()) = configs.changed() => {}
        }
    }
}

fn space_problem(dir: &Path) -> Option<String> {
    let shown = dir.display();
    let problem = match rustix::fs::statvfs(dir) {
        Err(error) => format!("is not accessible: {error}"),
        Ok(stats) if stats.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) => "is read-only".to_owned(),
        // Filesystems that allocate inodes on demand report a total of zero.
        Ok(stats) if stats.f_files > 0 && stats.f_favail < INODES_NEEDED => "has run out of inodes".to_owned(),
        Ok(stats) => match stats.f_bavail.saturating_mul(stats.f_frsize) {
            free if free < BYTES_NEEDED && stats.f_blocks > 0 => {
                format!("has only {} KiB of free disk space", free >> 10)
            }
            _ => return None,
        },
    };
    Some(format!(
        "data directory {shown} {problem}. The agent exits when the Raft log cannot grow, and then cannot start \
         again; check `df -h {shown}` and `df -i {shown}`"
    ))
}
