//! On which CPUs the agent's real-time threads and its children run.
//!
//! Linux wakes a real-time thread on the CPU where it last ran, even if another one is idle. A service that is bound
//! to that CPU cannot move away, and is interrupted each time.

use std::{fs, sync::Mutex};

use rustix::{
    process::{Pid, getpid},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};

use crate::{lock, realtime};

/// The CPUs that each service is bound to, by a name that its caller chooses.
static BOUND: Mutex<Vec<(String, CpuSet)>> = Mutex::new(Vec::new());

/// Returns the CPUs that a service gets by default, which are those of process 1.
fn default_cpus() -> Option<CpuSet> {
    sched_getaffinity(Some(Pid::INIT)).ok()
}

/// Runs `spawn` so that its child gets the default CPUs instead of those of this thread.
pub(crate) fn with_default_cpus<T>(spawn: impl FnOnce() -> T) -> T {
    let Some((own, default)) = sched_getaffinity(None).ok().zip(default_cpus()).filter(|(own, all)| own != all) else {
        return spawn();
    };
    // The cgroup may allow none of these CPUs, and the child then keeps the agent's.
    sched_setaffinity(None, &default).ok();
    let child = spawn();
    sched_setaffinity(None, &own).ok();
    child
}

/// Keeps the real-time threads away from the CPUs that the threads of a process are bound to, if the agent has
/// another one. `None` ends that. Call this periodically, because both sides may start new threads.
pub fn avoid(service: &str, process: Option<u32>) {
    // The main thread is never restricted, so it shows what the operator has allowed.
    let Ok(allowed) = sched_getaffinity(Some(getpid())) else { return };
    let of_threads = process.into_iter().flat_map(threads).filter_map(|thread| sched_getaffinity(Some(thread)).ok());
    let mut bound = lock(&BOUND);
    let was_restricted = !bound.is_empty();
    bound.retain(|(name, _)| name != service);
    bound.extend(of_threads.filter(|cpus| is_bound(cpus, &allowed)).map(|cpus| (service.to_owned(), cpus)));
    if !was_restricted && bound.is_empty() {
        return;
    }
    let free = free_cpus(&allowed, bound.iter().map(|(_, cpus)| cpus));
    for thread in threads(std::process::id()).filter(|thread| *thread != getpid()) {
        let wanted = if realtime::priority_of(thread) > 0 { &free } else { &allowed };
        if sched_getaffinity(Some(thread)).is_ok_and(|cpus| cpus != *wanted) {
            // The thread may just have exited.
            sched_setaffinity(Some(thread), wanted).ok();
        }
    }
}

fn threads(process: u32) -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

fn numbers(cpus: &CpuSet) -> impl Iterator<Item = usize> {
    (0..CpuSet::MAX_CPU).filter(|cpu| cpus.is_set(*cpu))
}

fn is_bound(cpus: &CpuSet, allowed: &CpuSet) -> bool {
    cpus != allowed && numbers(allowed).any(|cpu| !cpus.is_set(cpu))
}

/// Returns the allowed CPUs that nothing is bound to, or all of them if there is none.
fn free_cpus<'a>(allowed: &CpuSet, bound: impl Iterator<Item = &'a CpuSet>) -> CpuSet {
    let mut free = *allowed;
    bound.flat_map(numbers).for_each(|cpu| free.unset(cpu));
    if free.count() == 0 { *allowed } else { free }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(cpus: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        cpus.iter().for_each(|cpu| set.set(*cpu));
        set
    }

    #[test]
    fn the_agent_yields_bound_cpus_unless_it_has_no_other() {
        let free = |allowed: &[usize], threads: &[&[usize]]| {
            let bound: Vec<_> = threads.iter().map(|it| set(it)).filter(|it| is_bound(it, &set(allowed))).collect();
            numbers(&free_cpus(&set(allowed), bound.iter())).collect::<Vec<_>>()
        };
        assert_eq!(free(&[0, 1, 2, 3], &[&[2], &[3], &[0, 1, 2, 3]]), [0, 1]);
        assert_eq!(free(&[0, 1], &[&[0], &[1]]), [0, 1]);
        assert_eq!(free(&[0, 1], &[&[0, 1, 2, 3]]), [0, 1]);
        assert_eq!(free(&[1], &[&[1]]), [1]);
    }
}
