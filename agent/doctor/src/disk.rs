//! The data folder: whether its file system keeps the log, and how long a sync takes.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::Instant,
};

use rustix::fs::{fdatasync, statfs};

use super::Finding;
use baton_cluster::ids::Nanos;
use baton_config::{Config, duration};

/// Syncs that are timed.
const SYNCS: usize = 50;
/// As long as an entry of the log.
const BYTES: usize = 200;
/// File systems that forget at a reboot (linux/magic.h).
const VOLATILE: [(u64, &str); 2] = [(0x0102_1994, "tmpfs"), (0x8584_58f6, "ramfs")];
/// File systems on the network: the log of a voter must not hang on other machines (linux/magic.h).
const REMOTE: [(u64, &str); 4] = [(0x6969, "NFS"), (0xff53_4d42, "CIFS"), (0xfe53_4d42, "SMB"), (0x00c3_6400, "Ceph")];

pub(super) fn findings(config: &Config) -> Vec<Finding> {
    let folder = &config.this.data_dir;
    // Before the first start it is not there yet.
    let there = folder.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"));
    let thing = format!("data_dir {}", folder.display());
    let kind = match statfs(there) {
        Ok(stat) => kind(&thing, stat.f_type as u64 & 0xffff_ffff),
        Err(error) => Some(Finding::bad(
            &thing,
            format!("cannot access the directory: {error}"),
            "repair the disk, or set `data_dir` to another directory",
        )),
    };
    kind.into_iter().chain([speed(&thing, there, config.shared.timing.lease_ns)]).collect()
}

fn kind(thing: &str, magic: u64) -> Option<Finding> {
    let named = |list: &[(u64, &'static str)]| list.iter().find(|(m, _)| *m == magic).map(|(_, name)| *name);
    if let Some(name) = named(&VOLATILE) {
        let cause = format!("is on {name}, so the Raft log and this member's votes are lost on reboot");
        return Some(Finding::bad(thing, cause, "move `data_dir` to a persistent disk"));
    }
    let name = named(&REMOTE)?;
    let cause = format!("is on {name}, so this member hangs whenever that file system does");
    Some(Finding::bad(thing, cause, "move `data_dir` to a local disk"))
}

/// Times the sync that a takeover waits for.
fn speed(thing: &str, folder: &Path, lease: Nanos) -> Finding {
    let mut times = match time(folder) {
        Ok(times) => times,
        Err(error) => {
            return Finding::bad(
                thing,
                format!("cannot write a test file: {error}"),
                "run this command as root; repair the disk or free some space",
            );
        }
    };
    times.sort_unstable();
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    let cause = format!(
        "fdatasync takes {} (median), at most {} in {SYNCS} samples",
        duration::show_micros(median),
        duration::show_micros(worst)
    );
    if median >= lease {
        let cause = format!("{cause}; this is longer than the lease, and every failover waits for one sync");
        return Finding::doubtful(thing, cause, "use a disk with a power-loss-protected write cache");
    }
    Finding::good(thing, cause)
}

/// A file that goes with it.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.0));
    }
}

fn time(folder: &Path) -> io::Result<Vec<Nanos>> {
    let scratch = Scratch(folder.join(format!(".baton-doctor-{}", std::process::id())));
    let mut file = File::options().write(true).create_new(true).open(&scratch.0)?;
    let mut times = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let start = Instant::now();
        file.write_all(&[0; BYTES])?;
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
    fn the_file_system_is_judged_by_what_it_keeps() {
        let verdict = |magic| kind("data", magic).map(|f| f.verdict);
        assert_eq!(
            (verdict(0x0102_1994), verdict(0x6969), verdict(0xef53)),
            (Some(Verdict::Bad), Some(Verdict::Bad), None)
        );
    }

    #[test]
    fn syncs_are_timed_and_nothing_stays() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(time(folder.path()).unwrap().len(), SYNCS);
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        let slow = speed("data", folder.path(), 0);
        assert_eq!(slow.verdict, Verdict::Doubtful);
        assert_eq!(speed("data", Path::new("/nowhere"), 1).verdict, Verdict::Bad);
    }
}
