//! Tests `config/kvm-hosts.toml` in guests: a libvirt guest on an LVM volume on DRBD. The emulation
//! is nested, so the inner guest consists of a single boot sector.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use super::{
    pair::NAME,
    replicated::{self, Stack, TIMEOUT, wait_for_outdated},
};
use crate::{
    scene::Scene,
    vm::{cluster::wait_for_file_content, image::Image, kernel::Kernel, lvm},
};

/// The shipped example.
const EXAMPLE: &str = include_str!("../../../../config/kvm-hosts.toml");
/// The name of the example's guest that the test uses.
const GUEST: &str = "web1";
/// The script that creates a guest's definition and disk.
const GUEST_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/guests");
/// How long a node must be the only one to respond before it counts as serving.
const SERVED_NS: u64 = 60_000_000;
const QEMU: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/qemu.conf");
/// The file on the owner in which the guest logs its starts and stops.
const GUEST_LOG: &str = "/var/log/web1.log";

/// The binaries and plugins to install, at the paths where they expect each other.
const BINARIES: [&str; 6] = [
    "/usr/sbin/libvirtd",
    "/usr/lib/x86_64-linux-gnu/libvirt/connection-driver/libvirt_driver_qemu.so",
    "/usr/lib/x86_64-linux-gnu/libvirt/storage-file/libvirt_storage_file_fs.so",
    "/usr/bin/virsh",
    "/usr/bin/qemu-system-x86_64",
    "/usr/lib/x86_64-linux-gnu/qemu/accel-tcg-x86_64.so",
];
const FILES: [&str; 2] = ["/usr/share/seabios/bios-256k.bin", "/usr/share/qemu/kvmvapic.bin"];
const CPUS: &str = "/usr/share/libvirt/cpu_map";

/// Sets up the users and directories of a Debian system, and starts libvirtd for root only.
const SETUP: &str = "echo 'root:x:0:0::/root:/bin/sh
libvirt-qemu:x:64055:64055::/:/bin/false' >/etc/passwd
echo 'root:x:0:
libvirt-qemu:x:64055:' >/etc/group
ln -s /bin/env /usr/bin/env
ln -s /run/libvirt /var/run/libvirt
mkdir -p /dev/shm /etc/libvirt /etc/baton/guests /run/libvirt /var/cache/libvirt /var/lib/libvirt /var/log/libvirt
cp /web1.xml /etc/baton/guests/
cat >/etc/libvirt/libvirtd.conf <<END
auth_unix_rw = \"none\"
host_uuid = \"$(cat /proc/sys/kernel/random/uuid)\"
END
libvirtd -d";

/// Populates the disk as the example describes. `--devices` is needed because the backing disk
/// shows the same volume group.
const FILL: &str = "/sbin/lvm vgcreate --devices /dev/drbd0 --setautoactivation n web1 /dev/drbd0
/sbin/lvm lvcreate --devices /dev/drbd0 -q -L 4M -n system web1
dd if=/web1.img of=/dev/web1/system
/sbin/lvm vgchange --devices /dev/drbd0 -an web1";

/// Tests a switchover and a power failure.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    lvm::add(&mut image)?;
    for binary in BINARIES {
        image.binary(binary, Path::new(binary))?;
    }
    for file in FILES {
        image.file(file, Path::new(file), 0o644);
    }
    image.file("/etc/libvirt/qemu.conf", Path::new(QEMU), 0o644).dir(Path::new(CPUS))?;
    let staging = tempfile::tempdir()?;
    create_guest(staging.path())?;
    for file in ["web1.xml", "web1.img"] {
        image.file(&format!("/{file}"), &staging.path().join(file), 0o644);
    }
    let setup = format!("{}{SETUP}", lvm::SETUP);
    let resources = resources()?;
    let stack = Stack {
        name: "drbd-kvm",
        resources: &resources,
        disk_mib: 32,
        memory_mib: 1_024,
        setup: &setup,
        fill: FILL,
        two_nodes: false,
    };
    let mut scene = replicated::start(image, &stack)?.scene;

    let first = scene.wait_until_steady(TIMEOUT)?;
    wait_for_file_content(&mut scene, first, GUEST_LOG, "start 1", TIMEOUT)?;
    let second = change_owner(&mut scene, false)?;
    wait_for_file_content(&mut scene, first, GUEST_LOG, "start 1 halt", TIMEOUT)?;
    wait_for_file_content(&mut scene, second, GUEST_LOG, "start 2", TIMEOUT)?;
    println!("  switchover: the guest shut down, and started on the other host with its disk");
    let third = change_owner(&mut scene, true)?;
    wait_for_file_content(&mut scene, third, GUEST_LOG, "start 1 halt start 3", TIMEOUT)?;
    println!("  power failure: the other host runs it, with no data lost");
    Ok(())
}

/// Creates the guest's disk, and a definition that uses the LVM volume.
fn create_guest(dir: &Path) -> Result<()> {
    let status = Command::new(GUEST_SCRIPT).arg(dir).arg(GUEST).status()?;
    ensure!(status.success(), "cannot create the guest; `cargo xtask setup --vm` installs binutils");
    let (file, place) = (dir.join("web1.xml"), dir.display());
    let text = fs::read_to_string(&file)?
        .replace("<disk type='file'", "<disk type='block'")
        // Disable the cache as the shipped definition does, so that the guest's writes reach both
        // hosts.
        .replace("type='raw'/>", "type='raw' cache='none'/>")
        .replace(&format!("file='{place}/web1.img'"), "dev='/dev/web1/system'")
        .replace(&format!("'{place}/web1.log'"), &format!("'{GUEST_LOG}'"));
    ensure!(!text.contains(&place.to_string()), "the definition still refers to the temporary directory:\n{text}");
    Ok(fs::write(&file, text)?)
}

/// Returns the resources of the example's first guest, with timeouts that allow for emulation.
fn resources() -> Result<String> {
    let (_, groups) = EXAMPLE.split_once("[[group.resource]]").context("the example has no resources")?;
    let (first, _) = groups.split_once("\n# Databases").context("the example has no second group")?;
    Ok(format!("[[group.resource]]{first}")
        .replace("resource = \"{name}\"", &format!("resource = \"{NAME}\""))
        .replace("/dev/drbd_{name}", "/dev/drbd0")
        .replace("{name}", GUEST)
        .replace("kind = \"lvm\"", "kind = \"lvm\"\nmonitor_interval = \"60s\"\nstart_timeout = \"3m\"\nstop_timeout = \"3m\"")
        .replace("kind = \"libvirt\"", "kind = \"libvirt\"\nmonitor_interval = \"60s\"\nmonitor_timeout = \"50s\"\nstart_timeout = \"5m\"\nstop_timeout = \"5m\""))
}

/// Cuts the owner's power or moves the group. Returns the new owner once the replicas are in sync
/// again.
fn change_owner(scene: &mut Scene, power_cut: bool) -> Result<usize> {
    let before = scene.wait_until_steady(TIMEOUT)?;
    let Scene { system, lab, .. } = &mut *scene;
    if power_cut {
        system.kill(before)?;
    } else {
        system.planned_move(lab, before, 1 - before)?;
    }
    let after = scene.wait_for_other_owner(before, SERVED_NS, TIMEOUT);
    let after = after.with_context(|| format!("the members' logs:\n{}", scene.system.logs()))?;
    let Scene { system, lab, .. } = &mut *scene;
    system.start(lab)?;
    scene.wait_until_steady(TIMEOUT)?;
    wait_for_outdated(scene, false)?;
    Ok(after)
}
