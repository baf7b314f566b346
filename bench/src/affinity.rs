//! Confines the work of a lab's machine to one CPU.

use std::fs;

use anyhow::{Context, Result};
use baton_lab::topology::Machine;
use rustix::{
    io::Errno,
    process::Pid,
    thread::{CpuSet, sched_setaffinity},
};

/// Restricts all threads of a process to `cpus`. A process or thread that has exited is skipped.
pub fn pin_process(pid: u32, cpus: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return Ok(()) };
    for thread in threads.flatten() {
        let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?).context("invalid thread ID")?;
        match sched_setaffinity(Some(id), &set) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error).with_context(|| format!("cannot set the CPUs of process {pid}")),
        }
    }
    Ok(())
}

/// Moves a machine's processes and its reception of packets to one CPU. Without receive packet
/// steering, a veth interface and its BPF programs run on the sender's CPU.
pub fn pin_machine(machine: &Machine, cpu: usize) -> Result<()> {
    for pid in machine.ns.processes()? {
        pin_process(pid, &[cpu])?;
    }
    // sysfs shows the interfaces of the network namespace that has mounted it.
    let script = format!(
        "mount -t sysfs sysfs /sys\nfor queue in /sys/class/net/*/queues/rx-*; do echo {} >$queue/rps_cpus; done\n",
        mask(cpu)
    );
    let steered = machine.ns.run_with_input("unshare", &["--mount", "sh", "-e"], &script);
    steered.context("cannot enable receive packet steering, which needs CONFIG_RPS")
}

/// Formats the kernel's mask for one CPU: hexadecimal words of 32 bits, separated by commas.
fn mask(cpu: usize) -> String {
    format!("{:x}{}", 1_u32 << (cpu % 32), ",00000000".repeat(cpu / 32))
}
