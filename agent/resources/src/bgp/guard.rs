//! The route guard: a process that removes the announced routes if the agent hangs or dies.
//!
//! The routing daemon would otherwise keep attracting traffic that the gate drops. While the agent
//! holds its lease, it keeps moving a deadline in a file. The guard removes the routes when that
//! deadline has passed, and exits. The files are in `run_dir`, and agents and guards of different
//! versions share them.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::IpAddr,
    os::unix::{fs::FileExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::common::save_state;
use baton_host::clock;
use baton_netlink::{RequestSocket, exported};
use baton_types::ids::Nanos;

/// The hidden subcommand that calls [`run`].
pub const COMMAND: &str = "route-guard";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The routes that this node may have announced.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardedRoutes {
    pub table: u32,
    pub vips: BTreeSet<IpAddr>,
    /// Whether the VIPs are local routes instead of addresses.
    pub are_local_routes: bool,
}

/// The files that the agent shares with the guard.
#[derive(Clone, Debug)]
pub struct RouteGuard {
    run_dir: PathBuf,
}

impl RouteGuard {
    pub fn new(run_dir: &Path) -> Self {
        Self { run_dir: run_dir.to_owned() }
    }

    fn path(&self, extension: &str) -> PathBuf {
        self.run_dir.join(format!("{COMMAND}.{extension}"))
    }

    /// Opens the file with the deadline, which a running guard keeps locked.
    fn open(&self) -> io::Result<File> {
        File::options().read(true).write(true).create(true).truncate(false).open(self.path("deadline"))
    }

    fn routes(&self) -> GuardedRoutes {
        fs::read(self.path("json")).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Records the routes of a new configuration, and removes those that it no longer has.
    pub fn set_routes(&self, new: &GuardedRoutes) -> io::Result<()> {
        let old = self.routes();
        if old == *new {
            return Ok(());
        }
        let gone =
            |all: bool| old.vips.iter().copied().filter(|vip| all || !new.vips.contains(vip)).collect::<Vec<_>>();
        let mut socket = RequestSocket::open().map_err(io::Error::other)?;
        exported::remove(&mut socket, old.table, &gone(old.table != new.table)).map_err(io::Error::other)?;
        exported::set_local(&mut socket, &gone(!new.are_local_routes), false).map_err(io::Error::other)?;
        save_state(&self.path("json"), new)
    }

    /// Sets the deadline, which may shorten it.
    pub fn set_deadline(&self, until: Nanos) -> io::Result<()> {
        self.open()?.write_all_at(&until.to_le_bytes(), 0)
    }

    /// Starts a guard unless one is running. This blocks, and must not run on a real-time thread.
    pub fn ensure_running(&self) -> io::Result<()> {
        if self.open()?.try_lock().is_err() {
            return Ok(());
        }
        let status = command(&self.run_dir).arg("--detach").status()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }
}

/// The guard has its own process group, so that a signal to the agent's group does not stop it.
fn command(run_dir: &Path) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("baton").arg(COMMAND).arg(run_dir).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    command
}

fn deadline(file: &File) -> Nanos {
    let mut bytes = [0; 8];
    file.read_exact_at(&mut bytes, 0).map_or(0, |()| Nanos::from_le_bytes(bytes))
}

/// Runs the guard, and returns the number of routes that it removed. With `detach`, it only starts
/// another process for that, which is then not a child of the agent.
pub fn run(run_dir: &Path, detach: bool) -> io::Result<usize> {
    if detach {
        return command(run_dir).spawn().map(|_| 0);
    }
    let guard = RouteGuard::new(run_dir);
    let file = guard.open()?;
    let mut socket = RequestSocket::open().map_err(io::Error::other)?;
    file.lock()?;
    while clock::now() < deadline(&file) {
        std::thread::sleep(CHECK_INTERVAL);
    }
    let GuardedRoutes { table, vips, .. } = guard.routes();
    exported::remove(&mut socket, table, &Vec::from_iter(vips)).map_err(io::Error::other)
}
