//! Tests the `drbd` resource kind with the real driver, in guests that run Debian's kernel. The
//! kernel is downloaded once from Debian's archive.

use std::path::Path;

use anyhow::Result;
use baton_lab::{
    lock::Exclusive,
    trial::Fault,
    vm::{
        drbd::{
            self,
            service::{Service, StorageLayout},
        },
        kernel::Kernel,
    },
};

fn kernel() -> Result<Kernel> {
    Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), "6.1")
}

#[test]
fn roles_change_and_outdated_split_brain_and_dead_peers_are_distinguished() -> Result<()> {
    let _lock = Exclusive::take()?;
    drbd::run(&kernel()?, Path::new(env!("CARGO_BIN_EXE_baton-guest")))
}

// Support: storage, real: DRBD 8.4
// Tested: Switchover, power loss, a lost disk and a cut replication link, in QEMU.
// Not tested: The kernel module of DRBD 9.
#[test]
fn acknowledged_writes_survive_the_loss_of_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut service = Service::start(&kernel()?, Path::new(env!("CARGO_BIN_EXE_baton-guest")), StorageLayout::Disk)?;
    service.replication_cut()?;
    service.survive(Fault::Kill)?;
    service.standby_without_its_disk()?;
    service.cut_off_during_local_writes()?;
    service.survive(Fault::Move)?;
    service.owner_lost_permanently()
}

#[test]
fn two_machines_that_replicate_a_disk_lose_no_acknowledged_write() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut service = Service::start_pair(&kernel()?, Path::new(env!("CARGO_BIN_EXE_baton-guest")))?;
    service.standby_dies()?;
    service.survive(Fault::Kill)?;
    service.survive(Fault::Move).map(drop)
}

#[test]
fn lvm_volumes_move_with_their_replicated_disk() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut service = Service::start(&kernel()?, Path::new(env!("CARGO_BIN_EXE_baton-guest")), StorageLayout::Volume)?;
    service.survive(Fault::Kill)?;
    service.survive(Fault::CutOff)?;
    service.survive(Fault::Move).map(drop)
}

// Support: storage, real: libvirt on DRBD
// Tested: Switchover and power loss, under emulation.
// Not tested: KVM.
#[test]
#[ignore = "nested QEMU takes minutes; run `cargo xtask vm guests`"]
fn libvirt_guest_moves_with_its_replicated_volume() -> Result<()> {
    let _lock = Exclusive::take()?;
    drbd::guests::run(&kernel()?, Path::new(env!("CARGO_BIN_EXE_baton-guest")))
}
