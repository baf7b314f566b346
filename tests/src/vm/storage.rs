//! Tests a group on shared storage: a thin LVM volume on a Ceph image, in guests with the real
//! kernel drivers. The scenarios include pausing the owner's machine and cutting its power.
//!
//! Synced data must also survive a move, a hung Ceph monitor, a thin pool that stays active for
//! another volume, and a volume group that belongs to another host. Ceph runs on the host. So does
//! the tool that blocklists clients, because it is too slow to start under emulation.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{
    ceph_cluster::{CephCluster, Stack, TIMEOUT},
    cluster::{indented, last_failover},
    guest::Guest,
    image::Image,
    kernel::Kernel,
    lvm,
};
use crate::{baton::GROUP, scene::Scene, wait};

/// The group's resources, from the bottom up. `@M` is replaced by the monitor's address.
const RESOURCES: &str = r#"
[[group.resource]]
name = "disk"
kind = "rbd"
image = "store"
monitors = ["@M"]
user = "baton"
start_timeout = "20s"

[[group.resource]]
name = "volumes"
kind = "lvm"
vg = "store"
volumes = ["db"]
devices = ["/dev/rbd/rbd/store"]
monitor_interval = "60s"
start_timeout = "3m"
stop_timeout = "3m"

[[group.resource]]
name = "data"
kind = "filesystem"
device = "/dev/store/db"
mount = "/srv"
type = "ext4"
options = "errors=remount-ro"
fsck = "force"
"#;

/// Creates a thin volume with a filesystem.
const PREPARE: &str = "/sbin/lvm vgcreate store /dev/rbd0
/sbin/lvm lvcreate -q -T -L 48M -V 40M -n db store/pool
mkfs.ext4 -q /dev/store/db
/sbin/lvm vgchange -an store";

/// Prints the checksums of all files.
const SUMS: &str = "find /srv -type f | sort | xargs md5sum";

/// Delays packets after they have passed the gate, and lets the queue fill. A guest that is paused
/// next always has ARP replies left to send when it resumes, which is otherwise rare.
const DELAY_OUTPUT: &str = "/usr/bin/tc qdisc add dev front0 root netem delay 100ms; sleep 0.1";
const RESTORE_OUTPUT: &str = "/usr/bin/tc qdisc del dev front0 root";

/// The cluster, and the number of files written to its storage.
struct Store {
    cluster: CephCluster,
    written: u32,
}

impl Store {
    fn new(kernel: &Kernel, guest: &Path) -> Result<Self> {
        let mut image = Image::new(kernel, guest)?;
        lvm::add(&mut image)?;
        image.modules(&["sch_netem"]).program("tc")?;
        let stack = Stack { name: "storage", resources: RESOURCES, image: "store", setup: lvm::SETUP, fill: PREPARE };
        Ok(Self { cluster: CephCluster::start(image, &stack)?, written: 0 })
    }

    /// Writes a file on the owner and syncs it to the storage.
    fn write(&mut self, owner: usize) -> Result<()> {
        let number = self.written + 1;
        self.cluster.guest(owner)?.shell(&format!("echo {number} >/srv/{number}; sync"))?;
        self.written = number;
        Ok(())
    }

    /// Checks that all files written so far are present.
    fn verify(&mut self, owner: usize) -> Result<()> {
        let expected: String = (1..=self.written).map(|number| format!("{number}\n")).collect();
        let found = self.cluster.guest(owner)?.shell("cat $(ls -d /srv/[0-9]* | sort -t/ -k3 -n)")?;
        crate::ensure_safe!(found == expected, "written data is missing: {found:?} instead of {expected:?}");
        Ok(())
    }
}

/// Tests a switchover, a paused owner, a power failure, a hung monitor, a thin pool that stays
/// active, and a volume group that belongs to another host.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut store = Store::new(kernel, guest)?;
    let first = store.cluster.wait_until_steady()?;
    store.write(first)?;
    planned_move(&mut store)?;
    owner_paused(&mut store)?;
    owner_loses_power(&mut store)?;
    monitor_hangs(&mut store)?;
    pool_stays_active(&mut store)?;
    foreign_volume_group(&mut store)
}

fn planned_move(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    store.cluster.move_from(owner)?;
    let new_owner = store.cluster.wait_for_other_owner(owner)?;
    store.verify(new_owner)?;
    store.write(new_owner)?;
    ensure!(store.cluster.ceph.blocklist()?.is_empty(), "a switchover must not fence");
    println!("  switchover: the volumes are active on the other node, with no data lost");
    Ok(())
}

fn owner_paused(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    store.write(owner)?;
    // The writer continues when the guest resumes. Create its directory now, so that its writes
    // fail instead of going to the root filesystem after the unmount.
    store.cluster.guest(owner)?.shell("mkdir -p /srv/late")?;
    let write = "while echo late >>/srv/late/file; do sync; done; echo ended";
    let writer = store.cluster.guest(owner)?.start(&["sh", "-c", write])?;
    store.cluster.guest(owner)?.shell("until [ -s /srv/late/file ]; do :; done")?;
    store.cluster.guest(owner)?.shell(DELAY_OUTPUT)?;
    store.cluster.scene.pause(owner)?;
    let new_owner = store.cluster.wait_for_other_owner(owner)?;
    let blocklist = store.cluster.ceph.blocklist()?;
    ensure!(!blocklist.is_empty(), "the paused node's Ceph client was not blocklisted");
    store.verify(new_owner)?;
    store.write(new_owner)?;
    let before = store.cluster.guest(new_owner)?.shell(&format!("sync; {SUMS}"))?;
    store.cluster.scene.system.resume(owner)?;
    let ended = wait::until(TIMEOUT, "the late writer to fail", || {
        let job = store.cluster.guest(owner)?.job_status(writer)?;
        Ok(!job.running || job.output.contains("ended"))
    });
    ended.with_context(|| store.cluster.hang_diagnostics(owner))?;
    store.cluster.guest(owner)?.shell(RESTORE_OUTPUT)?;
    let refused = store.cluster.guest(owner)?.shell("dmesg | grep 'rbd.*result -108' | head -n 3")?;
    ensure!(!refused.is_empty(), "no late write was refused");
    store.cluster.wait_until_steady()?;
    let after = store.cluster.guest(new_owner)?.shell(&format!("echo 3 >/proc/sys/vm/drop_caches; {SUMS}"))?;
    crate::ensure_safe!(before == after, "the late writes changed the data:\n{before}\n{after}");
    store.cluster.scene.check_safety()?;
    println!("  the owner's machine is paused and resumed: blocklisted, failed over, late writes rejected");
    println!("{}", indented(&last_failover(&mut store.cluster.scene, owner, new_owner)?));
    Ok(())
}

fn owner_loses_power(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    store.write(owner)?;
    store.cluster.scene.system.kill(owner)?;
    let new_owner = store.cluster.wait_for_other_owner(owner)?;
    store.verify(new_owner)?;
    println!(
        "  the owner's power is cut: failed over, with no data lost\n{}",
        indented(&last_failover(&mut store.cluster.scene, owner, new_owner)?)
    );
    let Scene { system, lab, .. } = &mut store.cluster.scene;
    system.start(lab)?;
    Ok(())
}

fn monitor_hangs(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    store.cluster.ceph.monitor().pause()?;
    store.cluster.move_from(owner)?;
    let message = wait::until_some(TIMEOUT, "an explanation", || {
        let logs = store.cluster.scene.system.logs();
        Ok(logs
            .lines()
            .find(|line| line.contains("the monitors accept connections, but the request timed out"))
            .map(str::to_owned))
    });
    store.cluster.ceph.monitor().resume()?;
    println!("  a monitor that hangs: {}", message?);
    let owner = store.cluster.wait_until_steady()?;
    store.verify(owner)
}

fn pool_stays_active(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    let name = store.cluster.scene.lab.nodes[owner].name.clone();
    let lvm = |guest: &mut Guest, command: &str, args: &[&str]| {
        let identity = format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{name}\"");
        let done = guest.run_for(&[&["/sbin/lvm", command, "--config", &identity], args].concat(), "", TIMEOUT)?;
        ensure!(done.success(), "{command} ({}):\n{}{}", done.describe_exit(), done.stdout, done.stderr);
        anyhow::Ok(())
    };
    lvm(store.cluster.guest(owner)?, "lvcreate", &["-q", "-V", "8M", "-n", "backup", "--thinpool", "pool", "store"])?;
    store.cluster.command(owner, &["group", "stop", "--no-wait", GROUP])?;
    let message = wait::until_some(TIMEOUT, "the stop to find the pool in use", || {
        let logs = store.cluster.scene.system.logs();
        Ok(logs.lines().find(|line| line.contains("pool-tpool is in use by")).map(str::to_owned))
    });
    let message = message.with_context(|| store.cluster.hang_diagnostics(owner))?;
    lvm(store.cluster.guest(owner)?, "lvremove", &["-q", "-f", "store/backup"])?;
    wait::until(TIMEOUT, "the image to be free", || {
        Ok(store.cluster.guest(owner)?.shell("ls /sys/bus/rbd/devices")?.is_empty())
    })?;
    drop(store.cluster.command(owner, &["group", "start", GROUP]));
    let owner = store.cluster.wait_until_steady()?;
    store.verify(owner)?;
    println!("  a pool that stays active for another volume: {message}");
    Ok(())
}

fn foreign_volume_group(store: &mut Store) -> Result<()> {
    let owner = store.cluster.wait_until_steady()?;
    let name = store.cluster.scene.lab.nodes[owner].name.clone();
    store.cluster.command(owner, &["group", "stop", "--no-wait", GROUP])?;
    wait::until(TIMEOUT, "the image to be free", || {
        Ok(store.cluster.guest(owner)?.shell("ls /sys/bus/rbd/devices")?.is_empty())
    })?;
    let identity = format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{name}\"");
    let give = format!("/sbin/lvm vgchange --config '{identity}' --yes --systemid stranger store");
    store.cluster.manual_map(owner, &give)?;
    // The group gets an owner that cannot start it, so the command may fail.
    drop(store.cluster.command(owner, &["group", "start", GROUP]));
    let message = wait::until_some(TIMEOUT, "a refusal", || {
        // Quotes are escaped inside a quoted log field.
        let logs = store.cluster.scene.system.logs().replace("\\\"", "\"");
        Ok(logs.lines().find(|line| line.contains("belongs to \"stranger\"")).map(str::to_owned))
    })?;
    println!("  a volume group of another host: {message}");
    Ok(())
}
