//! Checks that the data directory is on a persistent local file system, and measures its sync
//! latency.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Instant,
};

use rustix::fs::{fdatasync, statfs};

use super::Finding;
use baton_config::{Config, duration};
use baton_types::ids::Nanos;

const SYNC_SAMPLES: usize = 50;
/// The approximate size of a Raft log entry.
const ENTRY_BYTES: usize = 200;
/// File systems that lose their contents on reboot (linux/magic.h).
const VOLATILE: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
/// Network file systems (linux/magic.h). A voter's Raft log must not depend on other machines.
const REMOTE: [(u64, &str); 4] = [(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB"), (0x00c3_6400, "Ceph")];

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let dir = &config.this.data_dir;
    // The directory does not exist before the first start.
    let existing_dir = dir.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"));
    let subject = format!("data_dir {}", dir.display());
    let kind = match statfs(existing_dir) {
        Ok(stat) => kind(&subject, stat.f_type as u64 & 0xffff_ffff),
        Err(error) => Some(Finding::bad(
            &subject,
            format!("cannot access the directory: {error}"),
            "repair the disk, or set `data_dir` to another directory",
        )),
    };
    kind.into_iter().chain([check_sync_latency(&subject, existing_dir, config.shared.timing.lease_ns)]).collect()
}

fn kind(subject: &str, magic: u64) -> Option<Finding> {
    let lookup = |list: &[(u64, &'static str)]| list.iter().find(|(m, _)| *m == magic).map(|(_, name)| *name);
    if let Some(name) = lookup(&VOLATILE) {
        let cause = format!("is on {name}, so the Raft log and this member's votes are lost on reboot");
        return Some(Finding::bad(subject, cause, "move `data_dir` to a persistent disk"));
    }
    let name = lookup(&REMOTE)?;
    let cause = format!("is on {name}, so this member hangs whenever that file system does");
    Some(Finding::bad(subject, cause, "move `data_dir` to a local disk"))
}

/// Measures `fdatasync`, which every failover waits for.
fn check_sync_latency(subject: &str, dir: &Path, lease: Nanos) -> Finding {
    let mut times = match time_syncs(dir) {
        Ok(times) => times,
        Err(error) => {
            return Finding::bad(
                subject,
                format!("cannot write a test file: {error}"),
                super::privileged_remedy("repair the disk or free some space"),
            );
        }
    };
    times.sort_unstable();
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    let cause = format!(
        "fdatasync takes {} (median), at most {} in {SYNC_SAMPLES} samples",
        duration::show_micros(median),
        duration::show_micros(worst)
    );
    if median >= lease {
        let cause = format!("{cause}; this is longer than the lease, and every failover waits for one sync");
        return Finding::doubtful(subject, cause, "use a disk with a power-loss-protected write cache");
    }
    Finding::good(subject, cause)
}

/// A file that is removed on drop.
struct TempFile(PathBuf);

impl Drop for TempFile {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.0));
    }
}

fn time_syncs(dir: &Path) -> io::Result<Vec<Nanos>> {
    let scratch = TempFile(dir.join(format!(".baton-doctor-{}", std::process::id())));
    let mut file = File::options().write(true).create_new(true).open(&scratch.0)?;
    let mut times = Vec::with_capacity(SYNC_SAMPLES);
    for _ in 0..SYNC_SAMPLES {
        let start = Instant::now();
        file.write_all(&[0; ENTRY_BYTES])?;
        fdatasync(&file)?;
        times.push(u64::try_from(start.elapsed().as_nanos()).unwrap_or(Nanos::MAX));
    }
    Ok(times)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn volatile_and_remote_file_systems_fail() {
        let verdict = |magic| kind("data", magic).map(|f| f.verdict);
        assert_eq!(
            (verdict(0x0102_1994), verdict(0x6969), verdict(0xef53)),
            (Some(Verdict::Bad), Some(Verdict::Bad), None)
        );
    }

    #[test]
    fn timing_syncs_leaves_no_file_behind() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(time_syncs(dir.path()).unwrap().len(), SYNC_SAMPLES);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        let slow = check_sync_latency("data", dir.path(), 0);
        assert_eq!(slow.verdict, Verdict::Doubtful);
        assert_eq!(check_sync_latency("data", Path::new("/nowhere"), 1).verdict, Verdict::Bad);
    }
}
