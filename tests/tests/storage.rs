//! Tests shared storage with the kernel's own drivers, in guests. The kernel is downloaded once
//! from Debian's archive.

use std::path::Path;

use anyhow::Result;
use baton_lab::{
    lock::Exclusive,
    vm::{containers, kernel::Kernel, storage},
};

const GUEST: &str = env!("CARGO_BIN_EXE_baton-guest");

fn kernel() -> Result<Kernel> {
    Kernel::for_test(env!("CARGO_TARGET_TMPDIR"), "6.1")
}

// Support: storage, real: Ceph RBD with LVM
// Tested: Switchover, a paused owner and power loss, in QEMU.
#[test]
fn thin_volumes_on_rbd_survive_the_loss_of_the_owner() -> Result<()> {
    let _lock = Exclusive::take()?;
    storage::run(&kernel()?, Path::new(GUEST))
}

// Support: storage, real: LXC on Ceph RBD
// Tested: Switchover and power loss, in QEMU.
#[test]
fn container_moves_with_its_rbd_image() -> Result<()> {
    let _lock = Exclusive::take()?;
    containers::run(&kernel()?, Path::new(GUEST))
}
