//! Reports the agent's capabilities, and checks the kernel's settings.

use std::{fs, path::Path};

use super::Finding;
use baton_kernel::capabilities::{Capabilities, Capability, Description};

const CLOCK_SOURCE: &str = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
/// Clock sources that are slow to read. The clock is read for every packet and heartbeat.
const SLOW_CLOCKS: [&str; 3] = ["hpet", "acpi_pm", "jiffies"];

pub(super) fn findings(capabilities: &Capabilities, bpffs: &Path) -> Vec<Finding> {
    let mut found: Vec<_> = capabilities.tried().map(|capability| describe(capabilities, capability)).collect();
    if capabilities.has(Capability::Bpf) {
        found.push(Finding::good(format!("bpffs {}", bpffs.display()), "the programs can be pinned there"));
        found.push(check_jit());
    }
    found.push(check_clock_source());
    found
}

fn describe(capabilities: &Capabilities, capability: Capability) -> Finding {
    let Description { name, loss, remedy } = capabilities.describe(capability);
    let (subject, success) = match capability {
        Capability::Bpf => {
            (format!("Linux {}", rustix::system::uname().release().to_string_lossy()), "Baton's BPF programs load")
        }
        Capability::BootClock => (name.to_owned(), "the agent and the kernel use the same clock"),
        _ => (name.to_owned(), "available"),
    };
    let Some(cause) = capabilities.cause(capability) else { return Finding::good(subject, success) };
    let text = format!("{loss} ({cause})");
    if capabilities.prevents_start(capability) {
        Finding::bad(subject, text, super::privileged_remedy(remedy))
    } else if remedy.is_empty() {
        Finding::good(subject, format!("not available, so {loss}"))
    } else {
        Finding::doubtful(subject, text, super::privileged_remedy(remedy))
    }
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
