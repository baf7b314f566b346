//! The kernel, its clock, and what it grants: BPF, realtime, locked memory.

use std::{fs, path::Path, thread};

use super::Finding;
use baton_host::causes::causes;
use baton_host::realtime;
use baton_kernel::{
    Features,
    probe::{self, Obstacle},
};

const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
/// Clocks that are read by a slow device access, at every packet and heartbeat.
const SLOW_CLOCKS: [&str; 3] = ["hpet", "acpi_pm", "jiffies"];

/// `needed`: whether this machine must enforce a lease; an arbiter answers heartbeats without BPF as well.
pub(super) fn findings(needed: bool, bpffs: &Path, wants_realtime: bool) -> Vec<Finding> {
    let mut found = vec![kernel().if_needed(needed), jit(), pins(bpffs).if_needed(needed), clock(), clock_source()];
    if wants_realtime {
        found.push(scheduler());
        found.push(memory());
    }
    found
}

/// The programs themselves are the test of the kernel's BPF.
fn kernel() -> Finding {
    let uname = rustix::system::uname();
    let thing = format!("Linux {}", uname.release().to_string_lossy());
    let newer = "use Linux 5.10 or later";
    match probe::obstacle() {
        Some(Obstacle::Forbidden) => {
            return Finding::bad(
                thing,
                "this process is not permitted to load BPF programs",
                "run this command as root",
            );
        }
        Some(Obstacle::Absent) => {
            let next = "use a kernel built with CONFIG_BPF_SYSCALL and CONFIG_NET_CLS_BPF";
            return Finding::bad(thing, "the kernel was built without BPF networking support", next);
        }
        Some(Obstacle::NoClock) => {
            return Finding::bad(thing, "BPF programs cannot read the clock that leases use", newer);
        }
        None => {}
    }
    match probe::programs() {
        Ok(()) => taken(thing, Features::of_kernel()),
        Err(error) => Finding::bad(thing, format!("cannot load Baton's BPF programs: {}", causes(&error)), newer),
    }
}

/// What a kernel cannot do that takes the gate's programs.
fn taken(thing: String, features: Features) -> Finding {
    if !features.exchange {
        return Finding::doubtful(
            thing,
            "the kernel enforces the lease but cannot answer heartbeats, so switchovers break open connections \
             and reloading the agent moves its groups",
            "use Linux 5.12 or later to avoid these limits",
        );
    }
    let xdp = if features.xdp { "" } else { "; `hook = \"xdp\"` requires Linux 5.18, so tc is used instead" };
    Finding::good(thing, format!("Baton's BPF programs load{xdp}"))
}

fn jit() -> Finding {
    let thing = "net.core.bpf_jit_enable";
    match fs::read_to_string("/proc/sys/net/core/bpf_jit_enable") {
        Ok(text) if text.trim() == "0" => Finding::doubtful(
            thing,
            "the BPF JIT is disabled, which makes packet processing much slower",
            "sysctl -w net.core.bpf_jit_enable=1",
        ),
        // Where the JIT is always on, the setting may be missing.
        _ => Finding::good(thing, "the BPF JIT is enabled"),
    }
}

fn pins(bpffs: &Path) -> Finding {
    let thing = format!("bpffs {}", bpffs.display());
    match probe::is_bpffs(bpffs) {
        Ok(true) => Finding::good(thing, "mounted"),
        Ok(false) => Finding::doubtful(
            &thing,
            "not mounted; the agent mounts it at startup if it has permission",
            format!("mount -t bpf bpf {}", bpffs.display()),
        ),
        Err(error) => Finding::doubtful(
            thing,
            format!("cannot access the directory: {error}; the agent creates and mounts it if it has permission"),
            "check `bpffs` in [this]",
        ),
    }
}

fn clock() -> Finding {
    let thing = "time namespace";
    match probe::clock() {
        Ok(()) => Finding::good(thing, "this process and the kernel use the same clock"),
        Err(error) => Finding::bad(thing, causes(&error), "start the agent outside the time namespace"),
    }
}

fn clock_source() -> Finding {
    let Ok(source) = fs::read_to_string(CLOCK_SOURCE) else {
        return Finding::good("clock source", "not reported by the kernel");
    };
    let source = source.trim();
    let thing = format!("clock source {source}");
    if SLOW_CLOCKS.contains(&source) {
        let cause = "slow; reading it adds about a microsecond to every packet";
        return Finding::doubtful(thing, cause, "use a stable TSC; the kernel log shows why it is not in use");
    }
    Finding::good(thing, "fast")
}

/// Asks for what the pulse thread asks for.
fn scheduler() -> Finding {
    let thing = "real-time scheduling";
    let asked = thread::Builder::new().name("doctor".into()).spawn(|| realtime::become_fifo(realtime::PULSE_PRIORITY));
    let budget = fs::read_to_string("/proc/sys/kernel/sched_rt_runtime_us").unwrap_or_default();
    match asked.map(|thread| thread.join()) {
        Ok(Ok(Ok(()))) if budget.trim() == "0" => Finding::bad(
            thing,
            "kernel.sched_rt_runtime_us is 0, so real-time threads never run",
            "set it to 950000 or -1",
        ),
        Ok(Ok(Ok(()))) => Finding::good(thing, "available"),
        Ok(Ok(Err(error))) => Finding::bad(
            thing,
            causes(&error),
            "run this command as root; with cgroup v1 and CONFIG_RT_GROUP_SCHED, set cpu.rt_runtime_us for the \
             agent's cgroup",
        ),
        Ok(Err(_)) | Err(_) => Finding::bad(thing, "cannot start a test thread", "free some memory"),
    }
}

fn memory() -> Finding {
    let thing = "locked memory";
    match realtime::lock_memory() {
        Ok(()) => Finding::good(thing, "available"),
        Err(error) => Finding::bad(
            thing,
            causes(&error),
            "run this command as root; the systemd unit needs LimitMEMLOCK=infinity",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn what_a_kernel_lacks_is_said_in_plain_words() {
        let of = |exchange, xdp| taken("Linux".into(), Features { exchange, xdp });
        assert_eq!(of(true, true).cause, "Baton's BPF programs load");
        assert!(of(true, false).verdict == Verdict::Good && of(true, false).cause.contains("Linux 5.18"));
        assert!(of(false, false).verdict == Verdict::Doubtful && of(false, false).next.contains("Linux 5.12"));
    }
}
