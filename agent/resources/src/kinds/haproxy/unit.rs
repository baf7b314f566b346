//! Finds and restarts the systemd unit that runs an HAProxy instance.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use tracing::{info, warn};

use super::loading::LOAD_TIMEOUT;
use crate::systemd::{
    CGROUP_ROOTS, SYSTEMCTL,
    bus::{Bus, UnitState},
    find_unit_cgroup,
};
use baton_host::process::{self, Process};

const JOURNALCTL: &str = "/usr/bin/journalctl";
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(15);
/// A failover after `systemctl stop` waits for the reply.
const BUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the main process of a unit. Fails if the unit is not running.
pub fn main_process(unit: &str) -> Result<Process, String> {
    main_process_in(unit, &CGROUP_ROOTS.map(PathBuf::from))
}

fn main_process_in(unit: &str, roots: &[PathBuf]) -> Result<Process, String> {
    let dirs = roots.iter().filter_map(|root| find_unit_cgroup(root, unit));
    let lists = dirs.filter_map(|dir| fs::read_to_string(dir.join("cgroup.procs")).ok());
    let pids: Vec<u32> = lists.flat_map(|l| l.lines().filter_map(|p| p.parse().ok()).collect::<Vec<_>>()).collect();
    let processes = pids.iter().filter_map(|pid| Process::open(*pid).ok());
    let mut roots = processes.filter(|process| process.parent().is_ok_and(|parent| !pids.contains(&parent)));
    roots.next().ok_or_else(|| format!("{unit} is not running; run `systemctl enable --now {unit}`"))
}

/// Returns the unit whose main process is `master`. An HAProxy that only inherited a unit's cgroup,
/// such as Baton's, has none.
pub fn of(master: &Process) -> Option<String> {
    let unit = master.service().filter(|unit| Some(unit) != process::own_service().as_ref())?;
    main_process(&unit).is_ok_and(|main| main.pid() == master.pid()).then_some(unit)
}

/// What systemd is doing with a unit whose main process is ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// It is bringing the unit up again on request, or has already done so.
    Restart,
    /// It has started the unit again because of `Restart=`.
    Recovery,
    /// The process has ended without an error.
    Stop,
    /// The unit has failed, or systemd does not reply.
    Unknown,
}

impl Intent {
    /// `is_replaced` means that the unit is running with another main process.
    fn of(state: &UnitState, is_replaced: bool) -> Self {
        let has_new_run = is_replaced || state.has_begun_run();
        if has_new_run && state.automatic_restarts > 0 {
            Self::Recovery
        } else if has_new_run || state.is_starting() {
            Self::Restart
        } else if !state.is_running() && state.result == "success" {
            Self::Stop
        } else {
            Self::Unknown
        }
    }
}

pub fn intent(unit: &str, old: &Process) -> Intent {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Intent::Unknown;
    };
    let Ok(state) = runtime.block_on(async { Bus::new(None, BUS_TIMEOUT).state(unit).await }) else {
        return Intent::Unknown;
    };
    Intent::of(&state, state.is_running() && old.has_exited() && main_process(unit).is_ok())
}

/// Restarts a unit, and logs a failure.
pub fn restart(unit: &str) {
    systemctl("reset-failed", unit);
    match process::run(Path::new(SYSTEMCTL), &["restart", "--", unit], LOAD_TIMEOUT) {
        Ok(done) if done.success => info!(unit, "systemd unit restarted"),
        Ok(done) => warn!(unit, output = done.output.trim(), "cannot restart systemd unit"),
        Err(error) => warn!(unit, %error, "cannot restart systemd unit"),
    }
}

/// Restarts a unit that has failed. At boot, HAProxy cannot bind a VIP until Baton has set
/// `ip_nonlocal_bind`.
pub fn start_if_failed(unit: &str) {
    if main_process(unit).is_err() && matches!(systemctl("is-active", unit).trim(), "failed" | "activating") {
        restart(unit);
    }
}

pub fn is_disabled(unit: &str) -> bool {
    systemctl("is-enabled", unit).trim() == "disabled"
}

/// Returns HAProxy's last messages about itself, without its access log. They are empty if the journal cannot be read.
pub fn output(unit: &str) -> String {
    let arguments = ["--boot", "--output=cat", "--lines=1000", "_TRANSPORT=stdout", &format!("_SYSTEMD_UNIT={unit}")];
    let journal = process::run(Path::new(JOURNALCTL), &arguments, SYSTEMCTL_TIMEOUT).map(|done| done.output);
    journal.unwrap_or_default().split_inclusive('\n').filter(|line| line.starts_with('[')).collect()
}

fn systemctl(verb: &str, unit: &str) -> String {
    process::run(Path::new(SYSTEMCTL), &[verb, "--", unit], SYSTEMCTL_TIMEOUT)
        .map(|done| done.output)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_never_taken_for_a_stop_or_a_requested_restart() {
        let unit = |active: &str, sub: &str, result: &str, automatic_restarts| UnitState {
            active: active.to_owned(),
            sub: sub.to_owned(),
            result: result.to_owned(),
            automatic_restarts,
            ..UnitState::default()
        };
        let overtaken = |state| UnitState { has_started_meanwhile: true, ..state };
        let restarting = |state| UnitState { job_starts: true, ..state };
        for (state, expected) in [
            (unit("activating", "auto-restart", "signal", 0), Intent::Unknown),
            (overtaken(unit("activating", "auto-restart", "success", 1)), Intent::Recovery),
            (overtaken(restarting(unit("deactivating", "final-sigterm", "success", 1))), Intent::Recovery),
            (unit("activating", "start", "success", 1), Intent::Recovery),
            (unit("active", "running", "success", 1), Intent::Recovery),
            // An earlier crash is counted until the next start.
            (unit("deactivating", "stop-sigterm", "success", 1), Intent::Stop),
            (restarting(unit("deactivating", "stop-sigterm", "success", 1)), Intent::Restart),
            (overtaken(unit("deactivating", "stop-sigterm", "success", 0)), Intent::Restart),
            (unit("activating", "start", "success", 0), Intent::Restart),
            (unit("active", "running", "success", 0), Intent::Restart),
        ] {
            assert_eq!(Intent::of(&state, state.is_running()), expected, "{state:?}");
        }
    }

    #[test]
    fn the_master_of_a_unit_is_the_one_whose_parent_is_outside() {
        let root = tempfile::tempdir().unwrap();
        // This is systemd's cgroup layout for an instance of a template unit.
        let unit = root.path().join("system.slice/system-haproxy.slice/haproxy@web.service");
        fs::create_dir_all(&unit).unwrap();
        let roots = [root.path().join("nowhere"), root.path().to_owned()];
        assert!(main_process_in("haproxy@web.service", &roots).unwrap_err().contains("is not running"));
        let me = std::process::id();
        let mut child = std::process::Command::new("/bin/sleep").arg("60").spawn().unwrap();
        fs::write(unit.join("cgroup.procs"), format!("{}\n{me}\n", child.id())).unwrap();
        let found = main_process_in("haproxy@web.service", &roots).unwrap().pid();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, me);
    }
}
