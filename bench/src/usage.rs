//! What the processes of a lab's machine use: CPU time, memory, wake-ups and frames.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_lab::topology::Machine;

#[derive(Clone, Copy, serde::Serialize)]
pub struct Usage {
    pub cpu_percent: f64,
    pub resident_mib: f64,
    /// Per second. Unlike the CPU time, these do not depend on the test machine.
    pub wakeups: f64,
    pub realtime_wakeups: f64,
    pub frames: f64,
}

/// The totals of one daemon and its machine.
#[derive(Default)]
pub struct Reading {
    at: u64,
    cpu_ns: u64,
    resident_kib: u64,
    wakeups: u64,
    realtime_wakeups: u64,
    frames: u64,
}

impl Reading {
    /// Reads all processes of a machine, which must run nothing but the daemon.
    pub fn take(machine: &Machine) -> Result<Self> {
        let processes: BTreeSet<u32> = machine.ns.processes()?.into_iter().collect();
        let first = processes.first().with_context(|| format!("nothing runs on {}", machine.name))?;
        let mut reading = Self { at: clock::now(), frames: sent_frames(*first)?, ..Self::default() };
        for pid in processes {
            reading.cpu_ns += cpu_time_ns(pid)?;
            reading.resident_kib += field(&fs::read_to_string(format!("/proc/{pid}/status"))?, "VmRSS:");
            for thread in fs::read_dir(format!("/proc/{pid}/task"))?.flatten() {
                let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
                let wakeups = field(&status, "voluntary_ctxt_switches:");
                reading.wakeups += wakeups;
                if is_realtime(&fs::read_to_string(thread.path().join("stat")).unwrap_or_default()) {
                    reading.realtime_wakeups += wakeups;
                }
            }
        }
        Ok(reading)
    }

    pub fn usage_since(&self, before: &Self) -> Usage {
        // A thread that exits takes its wake-ups with it.
        let rate = |of: fn(&Self) -> u64| of(self).saturating_sub(of(before)) as f64 / (self.at - before.at) as f64;
        Usage {
            cpu_percent: 100.0 * rate(|it| it.cpu_ns),
            resident_mib: self.resident_kib as f64 / 1024.0,
            wakeups: 1e9 * rate(|it| it.wakeups),
            realtime_wakeups: 1e9 * rate(|it| it.realtime_wakeups),
            frames: 1e9 * rate(|it| it.frames),
        }
    }
}

fn field(status: &str, name: &str) -> u64 {
    status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

fn is_realtime(stat: &str) -> bool {
    /// The position of `rt_priority`, counted from the state.
    const PRIORITY: usize = 37;
    stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(PRIORITY)).is_some_and(|it| it != "0")
}

/// Returns how many frames a process's machine has sent on its backplane links. The lab's observers use the others.
fn sent_frames(pid: u32) -> Result<u64> {
    const SENT_FRAMES_COLUMN: usize = 9;
    let table = fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
    let rows = table.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim().starts_with("bp"));
    Ok(rows.filter_map(|(_, row)| row.split_whitespace().nth(SENT_FRAMES_COLUMN)?.parse::<u64>().ok()).sum())
}

/// Reads the CPU clock of a process. /proc/PID/stat rounds the same time to ticks of 10 ms.
fn cpu_time_ns(pid: u32) -> Result<u64> {
    let pid = libc::pid_t::try_from(pid)?;
    let (mut id, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: Both calls write only to the local variable that they are given.
    let has_succeeded =
        unsafe { libc::clock_getcpuclockid(pid, &raw mut id) == 0 && libc::clock_gettime(id, &raw mut time) == 0 };
    ensure!(has_succeeded, "cannot read the CPU clock of process {pid}");
    Ok(u64::try_from(time.tv_sec * 1_000_000_000 + time.tv_nsec)?)
}
