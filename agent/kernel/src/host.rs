//! Examines the agent's namespaces, and waits for running BPF programs to finish.

use std::{fs, thread, time::Duration};

use super::error::KernelError;

/// Rejects a time namespace with a boot clock offset, in which the agent and the BPF programs would
/// read different clocks.
pub(crate) fn refuse_time_namespace() -> Result<(), KernelError> {
    // The file is missing if the kernel has no time namespaces.
    let Ok(offsets) = fs::read_to_string("/proc/self/timens_offsets") else {
        return Ok(());
    };
    match boot_offset(&offsets) {
        Some(offset) => Err(KernelError::TimeNamespace { offset }),
        None => Ok(()),
    }
}

/// Parses the boot clock offset, and returns it unless it is zero.
fn boot_offset(offsets: &str) -> Option<String> {
    let line = offsets.lines().find(|line| line.starts_with("boottime"))?;
    let offset: Vec<_> = line.split_whitespace().skip(1).collect();
    offset.iter().any(|part| *part != "0").then(|| offset.join(" s, ") + " ns")
}

pub(crate) fn is_initial_pid_namespace() -> bool {
    // This is PROC_PID_INIT_INO in linux/proc_ns.h.
    fs::read_link("/proc/self/ns/pid").is_ok_and(|namespace| namespace.as_os_str() == "pid:[4026531836]")
}

/// Returns whether systemd has booted a container that has its own network, which then ends with it.
pub(crate) fn is_system_container() -> bool {
    // Only the initial network namespace has this parameter.
    let has_host_network = fs::exists("/proc/sys/net/core/netdev_max_backlog").unwrap_or(true);
    !has_host_network && fs::read("/proc/1/comm").is_ok_and(|name| name == b"systemd\n")
}

/// Waits until all BPF program invocations in progress have returned. The global command of
/// membarrier(2) waits for RCU readers.
pub(crate) fn wait_for_programs() {
    const MEMBARRIER_CMD_GLOBAL: libc::c_int = 1;
    /// Kernels with nohz_full refuse the command. A program runs for only microseconds.
    const FALLBACK_DELAY: Duration = Duration::from_millis(100);
    // SAFETY: The call takes only integers.
    let result = unsafe { libc::syscall(libc::SYS_membarrier, MEMBARRIER_CMD_GLOBAL, 0, 0) };
    if result != 0 {
        thread::sleep(FALLBACK_DELAY);
    }
}

#[cfg(test)]
mod tests {
    use super::boot_offset;

    #[test]
    fn only_a_boot_offset_counts() {
        assert_eq!(boot_offset("monotonic 5 0\nboottime 0 0\n"), None);
        assert_eq!(boot_offset("monotonic  0 0\nboottime   -3 1\n").as_deref(), Some("-3 s, 1 ns"));
        assert_eq!(boot_offset(""), None);
    }
}
