//! Runs the scenarios that need QEMU guests. `cargo xtask vm` builds the binaries and calls this
//! one.

#![forbid(unsafe_code)]

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use baton_lab::{
    lock::Exclusive,
    trial::Fault,
    vm::{
        containers, drbd, failover,
        kernel::{Kernel, SERIES},
        kernels::{Binary, Results},
        nfs, steer, storage,
        takeovers::{self, Storage},
    },
};
use clap::{Args, Parser, Subcommand};

#[derive(Parser)]
struct Arguments {
    /// Directory of cached kernels.
    #[arg(long)]
    cache: PathBuf,
    /// Binary that runs as init in the guests.
    #[arg(long)]
    guest: PathBuf,
    /// Download the newest Debian kernels even if some are cached.
    #[arg(long)]
    refresh: bool,
    #[command(subcommand)]
    verb: Scenario,
}

/// The kernels to run on.
#[derive(Args)]
struct KernelSelection {
    /// Kernel series, such as 6.1 (default: all).
    #[arg(long)]
    kernel: Vec<String>,
}

#[derive(Subcommand)]
enum Scenario {
    /// Run test binaries on other kernels.
    Kernels {
        #[command(flatten)]
        on: KernelSelection,
        /// A test binary, as NAME=FILE.
        #[arg(long)]
        test: Vec<String>,
        /// Run only the tests whose name contains this string.
        filter: Option<String>,
    },
    /// Test a switchover between two guests that use SYN cookies.
    Steer {
        #[command(flatten)]
        on: KernelSelection,
        /// Binary that runs the gate and the server in the guests.
        #[arg(long)]
        gate: PathBuf,
    },
    /// Test a DRBD resource on two guests without an agent: role changes, an outdated disk, split
    /// brain and power failure.
    Drbd {
        #[command(flatten)]
        on: KernelSelection,
    },
    /// Test repeated failovers of PostgreSQL on DRBD under load.
    Postgresql {
        #[command(flatten)]
        on: KernelSelection,
        /// Number of failovers.
        #[arg(long, default_value_t = 20)]
        failovers: usize,
    },
    /// Test a `filesystem` resource on an NFS export, in one guest without an agent.
    Nfs {
        #[command(flatten)]
        on: KernelSelection,
    },
    /// Test failovers of a group with a thin LVM volume on a Ceph image.
    Storage {
        #[command(flatten)]
        on: KernelSelection,
    },
    /// Test failovers of the example LXC container on a Ceph image.
    Containers {
        #[command(flatten)]
        on: KernelSelection,
    },
    /// Test failovers of the example libvirt guest on LVM and DRBD.
    Guests {
        #[command(flatten)]
        on: KernelSelection,
    },
    /// Measure the failover time of a group with storage.
    Takeovers {
        #[command(flatten)]
        on: KernelSelection,
        /// Storage that holds the group's data.
        storage: Storage,
        /// Fault to inject on the owner.
        #[arg(long, default_value = "sigkill")]
        fault: Fault,
        /// Number of failovers.
        #[arg(long, default_value_t = 20)]
        times: usize,
    },
    /// Test failovers between agents that run in guests.
    Failover {
        #[command(flatten)]
        on: KernelSelection,
        /// Faults to inject on the owner (default: all).
        fault: Vec<Fault>,
    },
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    match &arguments.verb {
        Scenario::Kernels { on, test, filter } => kernels(&arguments, on, test, filter.clone()),
        Scenario::Steer { on, gate } => {
            for_each_kernel(&arguments, on, |kernel, guest| steer::run(kernel, guest, gate))
        }
        Scenario::Drbd { on } => for_each_kernel(&arguments, on, drbd::run),
        Scenario::Nfs { on } => for_each_kernel(&arguments, on, nfs::run),
        Scenario::Postgresql { on, failovers } => {
            for_each_kernel_exclusive(&arguments, on, |kernel, guest| drbd::postgresql::run(kernel, guest, *failovers))
        }
        Scenario::Storage { on } => for_each_kernel_exclusive(&arguments, on, storage::run),
        Scenario::Containers { on } => for_each_kernel_exclusive(&arguments, on, containers::run),
        Scenario::Guests { on } => for_each_kernel_exclusive(&arguments, on, drbd::guests::run),
        Scenario::Takeovers { on, storage, fault, times } => {
            for_each_kernel_exclusive(&arguments, on, |kernel, guest| {
                takeovers::run(kernel, guest, *storage, *fault, *times)
            })
        }
        Scenario::Failover { on, fault } => {
            let faults = if fault.is_empty() { &failover::FAULTS[..] } else { fault };
            for_each_kernel_exclusive(&arguments, on, |kernel, guest| failover::run(kernel, guest, faults))
        }
    }
}

fn for_each_kernel(
    arguments: &Arguments,
    on: &KernelSelection,
    run: impl Fn(&Kernel, &Path) -> Result<()>,
) -> Result<()> {
    for kernel in selected_kernels(arguments, on)? {
        println!("{}", kernel.release);
        run(&kernel, &arguments.guest)?;
    }
    Ok(())
}

/// Runs a scenario on each kernel while holding the lab's lock, as end-to-end tests do.
fn for_each_kernel_exclusive(
    arguments: &Arguments,
    on: &KernelSelection,
    run: impl Fn(&Kernel, &Path) -> Result<()>,
) -> Result<()> {
    let _lock = Exclusive::take()?;
    for_each_kernel(arguments, on, run)
}

fn kernels(arguments: &Arguments, on: &KernelSelection, tests: &[String], filter: Option<String>) -> Result<()> {
    let binary = |text: &String| {
        let (name, file) = text.split_once('=').with_context(|| format!("{text} is not NAME=FILE"))?;
        Ok(Binary { name: name.into(), file: file.into() })
    };
    let binaries = tests.iter().map(binary).collect::<Result<Vec<_>>>()?;
    let mut results = Results::new(arguments.cache.join("failed"), filter);
    for kernel in selected_kernels(arguments, on)? {
        // On Linux 5.10, agents acknowledge heartbeats in user space instead of BPF.
        let applies = |binary: &&Binary| kernel.series != "5.10" || binary.name != "heartbeats";
        let binaries: Vec<Binary> = binaries.iter().filter(applies).cloned().collect();
        results.run(&kernel, &arguments.guest, &binaries)?;
    }
    println!("{}", results.table());
    results.verdict()
}

/// Returns the kernels of the selected series, or all kernels if none is selected.
fn selected_kernels(arguments: &Arguments, on: &KernelSelection) -> Result<Vec<Kernel>> {
    let all = SERIES.map(|(series, _)| series.to_owned());
    let series = if on.kernel.is_empty() { &all } else { &on.kernel[..] };
    series.iter().map(|series| Kernel::get(&arguments.cache, series, arguments.refresh)).collect()
}
