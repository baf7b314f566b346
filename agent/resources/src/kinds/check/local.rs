//! Probes of this machine: an interface, a process or a file.
//!
//! They run on blocking threads, because a kernel lock or an unresponsive disk can stall any of
//! them.

use std::{fs, io, path::Path, time::Duration};

use crate::{ResourceInfo, blocking_calls::BlockingCalls, filesystem::access_test};
use baton_host::tasks::spawn_blocking;
use baton_netlink::{RequestSocket, link};

/// Checks that a network interface can carry traffic.
pub(super) async fn link(interface: &str) -> Result<(), String> {
    let interface = interface.to_owned();
    run_blocking(move || {
        let found = RequestSocket::open().and_then(|mut requests| link::by_name(&mut requests, &interface));
        let found = found.map_err(|error| error.to_string())?;
        found.problem().map_or(Ok(()), |reason| Err(reason.to_owned()))
    })
    .await
}

/// Checks that a process with this name is running. The name is the one that `ps -o comm` shows.
pub(super) async fn process(name: &str) -> Result<(), String> {
    let name = name.to_owned();
    run_blocking(move || {
        let all = fs::read_dir("/proc").map_err(|error| format!("cannot read /proc: {error}"))?;
        let runs = |pid: &Path| {
            // A zombie, or a process that has exited since the directory was read, does not count.
            let zombie = || fs::read_to_string(pid.join("stat")).is_ok_and(|stat| stat.contains(") Z "));
            fs::read_to_string(pid.join("comm")).is_ok_and(|comm| comm.trim_end() == name) && !zombie()
        };
        let is_process = |pid: &Path| pid.file_name().is_some_and(|n| n.to_string_lossy().parse::<u32>().is_ok());
        let mut paths = all.flatten().map(|entry| entry.path()).filter(|path| is_process(path));
        if paths.any(|pid| runs(&pid)) { Ok(()) } else { Err("no such process".to_owned()) }
    })
    .await
}

/// Checks that a file exists.
pub(super) async fn file(path: &Path) -> Result<(), String> {
    let path = path.to_owned();
    run_blocking(move || fs::metadata(&path).map(drop).map_err(|error: io::Error| error.to_string())).await
}

/// Checks that a service could write to a directory. A hung disk blocks only one thread.
pub(super) async fn writable(
    calls: &BlockingCalls,
    dir: &Path,
    check: &ResourceInfo,
    timeout: Duration,
) -> Result<(), String> {
    /// The test runs as root, which can still write when the disk is full for everyone else.
    const FREE_BYTES_MIN: u64 = 16 << 20;
    let dir = dir.to_owned();
    let name = format!(".baton-{}", check.file_stem());
    let test = move || {
        let space = rustix::fs::statvfs(&dir).map_err(|error| error.to_string())?;
        if space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN {
            return Err(format!("the disk is full (less than {} MiB are free)", FREE_BYTES_MIN >> 20));
        }
        access_test::check_access(&dir, Some(&name))
    };
    calls.run("the write test", tokio::time::Instant::now() + timeout, test).await.map_err(|hung| hung.to_string())?
}

async fn run_blocking(probe: impl FnOnce() -> Result<(), String> + Send + 'static) -> Result<(), String> {
    spawn_blocking(probe).await.unwrap_or_else(|error| Err(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::tests::block_on;

    #[test]
    fn local_probes_pass_for_existing_targets_and_report_missing_ones() {
        block_on(async {
            let me = fs::read_to_string("/proc/self/comm").unwrap();
            process(me.trim_end()).await.unwrap();
            assert_eq!(process("no such process").await.unwrap_err(), "no such process");
            file(Path::new("/proc/self/stat")).await.unwrap();
            assert!(file(Path::new("/nonexistent/file")).await.unwrap_err().contains("No such file"));
            assert!(link("nonexistent").await.unwrap_err().contains("interface nonexistent"));
        });
    }
}
