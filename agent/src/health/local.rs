//! Problems of this machine that do not stop the agent: an optional listener that cannot be
//! opened, a data directory that is nearly full, or network settings that do not fit the VIPs.
//! They are logged once and shown in the status.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tracing::{info, warn};

use crate::lifecycle::active_config::ConfigStore;
use baton_config::Config;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(2);
/// The number of misplaced VIPs that a warning names.
const NAMED_MAX: usize = 3;
/// The Raft log allocates 4 MiB at a time, and a snapshot or a restart needs some more.
const BYTES_NEEDED: u64 = 10 << 20;
const INODES_NEEDED: u64 = 16;

/// The current problems, by subject.
#[derive(Debug, Default)]
pub struct LocalHealth(Mutex<BTreeMap<&'static str, String>>);

impl LocalHealth {
    /// Records the current problem with a subject, or that it has none.
    pub fn set(&self, subject: &'static str, problem: Option<String>) {
        let mut problems = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (problems.remove(subject), &problem) {
            (None, Some(problem)) => warn!(subject, %problem, "local problem detected"),
            (Some(_), None) => info!(subject, "local problem resolved"),
            _ => {}
        }
        problems.extend(problem.map(|problem| (subject, problem)));
    }

    /// Restores the sysctls that the VIPs need, and checks that each VIP fits its interface.
    pub fn check_network(&self, config: &Config) {
        let joined = |problems: Vec<String>| (!problems.is_empty()).then(|| problems.join("; "));
        self.set("sysctls", joined(baton_kernel::interfaces::enforce_sysctls(config)));
        self.set(
            "VIP interfaces",
            joined(baton_resources::vip::check_local_addresses(config).into_iter().take(NAMED_MAX).collect()),
        );
    }

    /// All current problems.
    pub fn warnings(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

/// Checks the data directory and the network settings until the agent exits.
pub async fn monitor(health: Arc<LocalHealth>, store: ConfigStore) {
    let mut configs = store.subscribe();
    loop {
        let (health, config) = (Arc::clone(&health), store.config());
        let check = move || {
            health.set("data directory", space_problem(&config.this.data_dir));
            health.check_network(&config);
        };
        drop(tokio::task::spawn_blocking(check).await);
        // A reload may have added a VIP that needs other sysctls.
        drop(tokio::time::timeout(INTERVAL, configs.changed()).await);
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
