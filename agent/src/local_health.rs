//! Problems of this machine that do not stop the agent: an optional listener that cannot be
//! opened, or a data directory that is nearly full. They are logged once and shown in the status.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tracing::{info, warn};

/// The interval between checks of the free space.
const SPACE_INTERVAL: Duration = Duration::from_secs(2);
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
            (None, Some(problem)) => warn!("{problem}"),
            (Some(_), None) => info!(subject, "problem resolved"),
            _ => {}
        }
        problems.extend(problem.map(|problem| (subject, problem)));
    }

    /// All current problems.
    pub fn warnings(&self) -> Vec<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }
}

/// Checks the free space in the data directory until the agent exits.
pub async fn monitor_free_space(health: Arc<LocalHealth>, data_dir: PathBuf) {
    loop {
        let dir = data_dir.clone();
        if let Ok(problem) = tokio::task::spawn_blocking(move || space_problem(&dir)).await {
            health.set("data directory", problem);
        }
        tokio::time::sleep(SPACE_INTERVAL).await;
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
