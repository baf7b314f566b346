//! Tests that need Debian's kernels and run in guests: loading the BPF programs and failing over on
//! each kernel, and features such as the NFS client that the host kernel may lack.
//!
//! The kernels are downloaded once from Debian's archive.

use std::path::Path;

use anyhow::Result;
use baton_lab::{
    lock::Exclusive,
    trial::Fault,
    vm::{devices, failover, kernel::Kernel, nfs, wall_clock, watchdog},
};

const GUEST: &str = env!("CARGO_BIN_EXE_baton-guest");

fn kernel(series: &str) -> Result<Kernel> {
    Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), series)
}

fn survive(series: &str, faults: &[Fault]) -> Result<()> {
    let _lock = Exclusive::take()?;
    failover::run(&kernel(series)?, Path::new(GUEST), faults)
}

#[test]
fn nfs_export_is_mounted_and_unmounted_despite_an_unreachable_server() -> Result<()> {
    let _lock = Exclusive::take()?;
    nfs::run(&kernel("6.1")?, Path::new(GUEST))
}

// Support: platforms, real: Linux 5.10
// Tested: Power loss, with Debian 11's kernel in QEMU.
#[test]
fn linux_5_10_with_userspace_acks_fails_over_after_power_loss() -> Result<()> {
    survive("5.10", &[Fault::Kill])
}

// Support: platforms, real: Linux 6.1
// Tested: Power loss, with Debian 12's kernel in QEMU.
#[test]
fn linux_6_1_fails_over_after_power_loss() -> Result<()> {
    survive("6.1", &[Fault::Kill])
}

// Support: platforms, real: Linux 6.12
// Tested: A paused owner, with Debian 13's kernel in QEMU.
#[test]
fn linux_6_12_fails_over_when_the_owner_is_paused() -> Result<()> {
    survive("6.12", &[Fault::Stop])
}

#[test]
fn the_gate_in_nftables_survives_steps_of_the_wall_clock() -> Result<()> {
    let _lock = Exclusive::take()?;
    wall_clock::run(&kernel("6.1")?, Path::new(GUEST))
}

#[test]
fn watchdog_resets_a_node_whose_agent_is_paused() -> Result<()> {
    let _lock = Exclusive::take()?;
    watchdog::run(&kernel("6.1")?, Path::new(GUEST))
}

#[test]
fn agents_tolerate_changes_to_bonds_teams_bridges_and_vlans() -> Result<()> {
    let _lock = Exclusive::take()?;
    devices::run(&kernel("6.1")?, Path::new(GUEST))
}
