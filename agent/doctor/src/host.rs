//! Checks the kernel's clock and its support for BPF, real-time scheduling and locked memory.

use std::{fs, path::Path, thread};

use super::Finding;
use baton_host::causes::causes;
use baton_host::realtime;
use baton_kernel::{
    Features,
    probe::{self, BpfProblem},
};

const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
/// Clock sources that are slow to read. The clock is read for every packet and heartbeat.
const SLOW_CLOCKS: [&str; 3] = ["hpet", "acpi_pm", "jiffies"];

/// `needed` is true if this machine must enforce a lease. An arbiter can acknowledge heartbeats
/// without BPF.
pub(super) fn findings(needed: bool, bpffs: &Path, wants_realtime: bool) -> Vec<Finding> {
    let mut found = vec![
        check_kernel().downgrade_unless(needed),
        check_jit(),
        check_bpffs(bpffs).downgrade_unless(needed),
        check_time_namespace(),
        check_clock_source(),
    ];
    if wants_realtime {
        found.push(check_scheduler());
        found.push(check_memory_lock());
    }
    found
}

/// Tests the kernel's BPF support by loading the actual programs.
fn check_kernel() -> Finding {
    let uname = rustix::system::uname();
    let subject = format!("Linux {}", uname.release().to_string_lossy());
    let upgrade_hint = "use Linux 5.10 or later";
    match probe::bpf_problem() {
        Some(BpfProblem::PermissionDenied) => {
            return Finding::bad(
                subject,
                "this process is not permitted to load BPF programs",
                super::privileged_remedy(
                    "grant CAP_BPF and CAP_NET_ADMIN; a container or a security policy may withhold them",
                ),
            );
        }
        Some(BpfProblem::Unsupported) => {
            let remedy = "use a kernel built with CONFIG_BPF_SYSCALL and CONFIG_NET_CLS_BPF";
            return Finding::bad(subject, "the kernel was built without BPF networking support", remedy);
        }
        Some(BpfProblem::NoBootClock) => {
            return Finding::bad(subject, "BPF programs cannot read the clock that leases use", upgrade_hint);
        }
        None => {}
    }
    match probe::load_programs() {
        Ok(()) => check_features(subject, Features::detect()),
        Err(error) => {
            Finding::bad(subject, format!("cannot load Baton's BPF programs: {}", causes(&error)), upgrade_hint)
        }
    }
}

/// Reports the optional features that are missing from a kernel that accepts the gate programs.
fn check_features(subject: String, features: Features) -> Finding {
    if !features.atomic_exchange {
        return Finding::doubtful(
            subject,
            "the kernel enforces the lease but cannot answer heartbeats, so switchovers break open connections \
             and reloading the agent moves its groups",
            "use Linux 5.12 or later to avoid these limits",
        );
    }
    let xdp = if features.xdp { "" } else { "; `hook = \"xdp\"` requires Linux 5.18, so tc is used instead" };
    Finding::good(subject, format!("Baton's BPF programs load{xdp}"))
}

fn check_jit() -> Finding {
    let subject = "net.core.bpf_jit_enable";
    match fs::read_to_string("/proc/sys/net/core/bpf_jit_enable") {
        Ok(text) if text.trim() == "0" => Finding::doubtful(
            subject,
            "the BPF JIT is disabled, which makes packet processing much slower",
            "sysctl -w net.core.bpf_jit_enable=1",
        ),
        // The sysctl may not exist if the JIT is always on.
        _ => Finding::good(subject, "the BPF JIT is enabled"),
    }
}

fn check_bpffs(bpffs: &Path) -> Finding {
    let subject = format!("bpffs {}", bpffs.display());
    match probe::is_bpffs(bpffs) {
        Ok(true) => Finding::good(subject, "mounted"),
        Ok(false) => Finding::doubtful(
            &subject,
            "not mounted; the agent mounts it at startup if it has permission",
            format!("mount -t bpf bpf {}", bpffs.display()),
        ),
        Err(error) => Finding::doubtful(
            subject,
            format!("cannot access the directory: {error}; the agent creates and mounts it if it has permission"),
            "check `bpffs` in [this]",
        ),
    }
}

fn check_time_namespace() -> Finding {
    let subject = "time namespace";
    match probe::check_clock() {
        Ok(()) => Finding::good(subject, "this process and the kernel use the same clock"),
        Err(error) => Finding::bad(subject, causes(&error), "start the agent outside the time namespace"),
    }
}

fn check_clock_source() -> Finding {
    let Ok(source) = fs::read_to_string(CLOCK_SOURCE) else {
        return Finding::good("clock source", "not reported by the kernel");
    };
    let source = source.trim();
    let subject = format!("clock source {source}");
    if SLOW_CLOCKS.contains(&source) {
        let cause = "slow; reading it adds about a microsecond to every packet";
        return Finding::doubtful(subject, cause, "use a stable TSC; the kernel log shows why it is not in use");
    }
    Finding::good(subject, "fast")
}

/// Requests the same priority as the heartbeat thread.
fn check_scheduler() -> Finding {
    let subject = "real-time scheduling";
    let probe =
        thread::Builder::new().name("doctor".into()).spawn(|| realtime::become_fifo(realtime::HEARTBEAT_PRIORITY));
    let budget = fs::read_to_string("/proc/sys/kernel/sched_rt_runtime_us").unwrap_or_default();
    match probe.map(|thread| thread.join()) {
        Ok(Ok(Ok(()))) if budget.trim() == "0" => Finding::bad(
            subject,
            "kernel.sched_rt_runtime_us is 0, so real-time threads never run",
            "set it to 950000 or -1",
        ),
        Ok(Ok(Ok(()))) => Finding::good(subject, "available"),
        Ok(Ok(Err(error))) => Finding::bad(
            subject,
            causes(&error),
            super::privileged_remedy(
                "with cgroup v1 and CONFIG_RT_GROUP_SCHED, set cpu.rt_runtime_us for the \
             agent's cgroup",
            ),
        ),
        Ok(Err(_)) | Err(_) => Finding::bad(subject, "cannot start a test thread", "free some memory"),
    }
}

fn check_memory_lock() -> Finding {
    let subject = "locked memory";
    match realtime::lock_memory() {
        Ok(()) => Finding::good(subject, "available"),
        Err(error) => Finding::bad(
            subject,
            causes(&error),
            super::privileged_remedy("the systemd unit needs LimitMEMLOCK=infinity"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn missing_kernel_features_name_the_required_version() {
        let of = |exchange, xdp| check_features("Linux".into(), Features { atomic_exchange: exchange, xdp });
        assert_eq!(of(true, true).cause, "Baton's BPF programs load");
        assert!(of(true, false).verdict == Verdict::Good && of(true, false).cause.contains("Linux 5.18"));
        assert!(of(false, false).verdict == Verdict::Doubtful && of(false, false).remedy.contains("Linux 5.12"));
    }
}
