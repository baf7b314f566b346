//! Tests `config/lxc-ceph.toml` in guests: an LXC container that is stored entirely on a Ceph
//! image.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::{
    ceph_cluster::{CephCluster, Stack, TIMEOUT},
    cluster::wait_for_file_content,
    image::Image,
    kernel::Kernel,
};
use crate::scene::Scene;

/// The shipped example.
const EXAMPLE: &str = include_str!("../../../config/lxc-ceph.toml");
const MONITORS: &str = r#"["192.0.2.11", "192.0.2.12", "192.0.2.13"]"#;
/// The name of the example's container that the test uses.
const NAME: &str = "101";
/// The owner's path to the file in which the container logs its starts and stops.
const LOG: &str = "/var/lib/lxc/ct101/rootfs/tmp/log";
/// The script that creates a busybox container.
const CONTAINER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/containers");
/// Sets up what a Debian system provides: pseudoterminals, and the mount point for a container's
/// root.
const SETUP: &str = "mkdir -p /dev/pts /usr/lib/x86_64-linux-gnu/lxc/rootfs /var/lib/lxc /var/cache/lxc
mount -t devpts devpts /dev/pts";
/// Populates the image as the example describes.
const FILL: &str = "mkfs.ext4 -q /dev/rbd0
mkdir -p /var/lib/lxc/ct101
mount -t ext4 /dev/rbd0 /var/lib/lxc/ct101
/fixture /var/lib/lxc ct101
echo 'lxc.apparmor.profile = unconfined' >>/var/lib/lxc/ct101/config
umount /var/lib/lxc/ct101";

/// Tests a switchover and a power failure.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut image = Image::new(kernel, guest)?;
    for program in ["lxc-start", "lxc-stop", "lxc-info"] {
        image.program(program)?;
    }
    image.file("/fixture", Path::new(CONTAINER_SCRIPT), 0o755);
    let (_, resources) = EXAMPLE.split_once("[[group.resource]]").context("the example has no resources")?;
    ensure!(resources.contains(MONITORS), "the example has different monitor addresses");
    let resources = format!("[[group.resource]]{resources}").replace(MONITORS, "[\"@M\"]").replace("{name}", NAME);
    let stack = Stack { name: "ceph-lxc", resources: &resources, image: "ct101", setup: SETUP, fill: FILL };
    let mut hosts = CephCluster::start(image, &stack)?;

    let first = hosts.wait_until_steady()?;
    wait_for_file_content(&mut hosts.scene, first, LOG, "start", TIMEOUT)?;
    hosts.move_from(first)?;
    let second = hosts.wait_for_other_owner(first)?;
    wait_for_file_content(&mut hosts.scene, second, LOG, "start halt start", TIMEOUT)?;
    println!("  switchover: the container shut down, and started on the other host with its image");

    let second = hosts.wait_until_steady()?;
    hosts.guest(second)?.shell("sync")?;
    hosts.scene.system.kill(second)?;
    let third = hosts.wait_for_other_owner(second)?;
    wait_for_file_content(&mut hosts.scene, third, LOG, "start halt start start", TIMEOUT)?;
    ensure!(!hosts.ceph.blocklist()?.is_empty(), "the powered-off host was not blocklisted");
    println!("  power failure: the other host runs it, with no data lost");
    let Scene { system, lab, .. } = &mut hosts.scene;
    system.start(lab)?;
    hosts.wait_until_steady().map(drop)
}
