//! A group whose storage both nodes reach: a thin volume of LVM on an image of Ceph, in guests with the kernel's own drivers. The
//! owner's machine stands still and goes on, and loses its power.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{
    cluster::{indented, last_failover},
    guest::Guest,
    image::Image,
    kernel::Kernel,
    lvm,
    shared::{LIMIT, Shared, Stack},
};
use crate::{baton::GROUP, scene::Scene, wait};

/// What is on the image, from the bottom up. `@M` is the monitor's address.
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

/// Makes a thin volume with a filesystem.
const PREPARE: &str = "/sbin/lvm vgcreate store /dev/rbd0
/sbin/lvm lvcreate -q -T -L 48M -V 40M -n db store/pool
mkfs.ext4 -q /dev/store/db
/sbin/lvm vgchange -an store";

/// Tells what is in all files.
const SUMS: &str = "find /srv -type f | sort | xargs md5sum";

/// The group, its storage, and what has been written to it.
struct Store {
    on: Shared,
    written: u32,
}

impl Store {
    fn new(kernel: &Kernel, guest: &Path) -> Result<Self> {
        let mut image = Image::new(kernel, guest)?;
        lvm::add(&mut image)?;
        let stack = Stack { name: "storage", resources: RESOURCES, image: "store", setup: lvm::SETUP, fill: PREPARE };
        Ok(Self { on: Shared::start(image, &stack)?, written: 0 })
    }

    /// Writes a file on the owner. When this returns the storage has it.
    fn write(&mut self, owner: usize) -> Result<()> {
        let number = self.written + 1;
        self.on.guest(owner)?.shell(&format!("echo {number} >/srv/{number}; sync"))?;
        self.written = number;
        Ok(())
    }

    /// Whether all that was ever written is there.
    fn verify(&mut self, owner: usize) -> Result<()> {
        let expected: String = (1..=self.written).map(|number| format!("{number}\n")).collect();
        let found = self.on.guest(owner)?.shell("cat $(ls -d /srv/[0-9]* | sort -t/ -k3 -n)")?;
        crate::ensure_safe!(found == expected, "what was written is not there: {found:?} instead of {expected:?}");
        Ok(())
    }
}

/// A planned move; a machine that stands still and goes on; one that loses its power; monitors that are silent; a pool that stays active;
/// and a volume group that somebody else has.
pub fn run(kernel: &Kernel, guest: &Path) -> Result<()> {
    let mut store = Store::new(kernel, guest)?;
    let first = store.on.steady()?;
    store.write(first)?;
    moved(&mut store)?;
    stands_still(&mut store)?;
    loses_power(&mut store)?;
    monitor_silent(&mut store)?;
    pool_stays(&mut store)?;
    elsewhere(&mut store)
}

fn moved(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    store.on.move_from(owner)?;
    let heir = store.on.taken_from(owner)?;
    store.verify(heir)?;
    store.write(heir)?;
    ensure!(store.on.ceph.shut_out()?.is_empty(), "a planned move needs no fence");
    println!("  a planned move: the volumes are active on the other node, with all that was written");
    Ok(())
}

fn stands_still(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    store.write(owner)?;
    // It writes on when it comes back. Once nothing is mounted there, there is no such folder, so it must not be made later.
    store.on.guest(owner)?.shell("mkdir -p /srv/late")?;
    let write = "while echo late >>/srv/late/file; do sync; done; echo ended";
    let writer = store.on.guest(owner)?.start(&["sh", "-c", write])?;
    store.on.guest(owner)?.shell("until [ -s /srv/late/file ]; do :; done")?;
    store.on.scene.system.pause(owner)?;
    let heir = store.on.taken_from(owner)?;
    let shut_out = store.on.ceph.shut_out()?;
    ensure!(!shut_out.is_empty(), "the client of the node that stands still was not shut out");
    store.verify(heir)?;
    store.write(heir)?;
    let before = store.on.guest(heir)?.shell(&format!("sync; {SUMS}"))?;
    store.on.scene.system.resume(owner)?;
    let ended = wait::until(LIMIT, "the late writer to fail", || {
        let job = store.on.guest(owner)?.look(writer)?;
        Ok(!job.running || job.output.contains("ended"))
    });
    ended.with_context(|| store.on.hangs(owner))?;
    let refused = store.on.guest(owner)?.shell("dmesg | grep 'rbd.*result -108' | head -n 3")?;
    ensure!(!refused.is_empty(), "no late write was refused");
    store.on.steady()?;
    let after = store.on.guest(heir)?.shell(&format!("echo 3 >/proc/sys/vm/drop_caches; {SUMS}"))?;
    crate::ensure_safe!(before == after, "the late writes changed the data:\n{before}\n{after}");
    println!("  the owner's machine stands still, then goes on: shut out, taken over, its late writes refused");
    println!("{}", indented(&last_failover(&mut store.on.scene, heir)?));
    Ok(())
}

fn loses_power(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    store.write(owner)?;
    store.on.scene.system.kill(owner)?;
    let heir = store.on.taken_from(owner)?;
    store.verify(heir)?;
    println!(
        "  the owner's power is cut: taken over, with all that was written\n{}",
        indented(&last_failover(&mut store.on.scene, heir)?)
    );
    let Scene { system, lab, .. } = &mut store.on.scene;
    system.start(lab)?;
    Ok(())
}

fn monitor_silent(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    store.on.ceph.monitor().pause()?;
    store.on.move_from(owner)?;
    let told = wait::until_some(LIMIT, "an explanation", || {
        let logs = store.on.scene.system.logs();
        Ok(logs
            .lines()
            .find(|line| line.contains("the monitors accept connections, but the request timed out"))
            .map(str::to_owned))
    });
    store.on.ceph.monitor().resume()?;
    println!("  a monitor that hangs: {}", told?);
    let owner = store.on.steady()?;
    store.verify(owner)
}

fn pool_stays(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    let name = store.on.scene.lab.nodes[owner].name.clone();
    let lvm = |guest: &mut Guest, command: &str, words: &[&str]| {
        let identity = format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{name}\"");
        let done = guest.run_for(&[&["/sbin/lvm", command, "--config", &identity], words].concat(), "", LIMIT)?;
        ensure!(done.success(), "{command} ({}):\n{}{}", done.ending(), done.stdout, done.stderr);
        anyhow::Ok(())
    };
    lvm(store.on.guest(owner)?, "lvcreate", &["-q", "-V", "8M", "-n", "backup", "--thinpool", "pool", "store"])?;
    store.on.told(owner, &["group", "stop", "--no-wait", GROUP])?;
    let told = wait::until_some(LIMIT, "the stop to find the pool in use", || {
        let logs = store.on.scene.system.logs();
        Ok(logs.lines().find(|line| line.contains("pool-tpool is in use by")).map(str::to_owned))
    });
    let told = told.with_context(|| store.on.hangs(owner))?;
    lvm(store.on.guest(owner)?, "lvremove", &["-q", "-f", "store/backup"])?;
    wait::until(LIMIT, "the image to be free", || {
        Ok(store.on.guest(owner)?.shell("ls /sys/bus/rbd/devices")?.is_empty())
    })?;
    drop(store.on.told(owner, &["group", "start", GROUP]));
    let owner = store.on.steady()?;
    store.verify(owner)?;
    println!("  a pool that stays active for another volume: {told}");
    Ok(())
}

fn elsewhere(store: &mut Store) -> Result<()> {
    let owner = store.on.steady()?;
    let name = store.on.scene.lab.nodes[owner].name.clone();
    store.on.told(owner, &["group", "stop", "--no-wait", GROUP])?;
    wait::until(LIMIT, "the image to be free", || {
        Ok(store.on.guest(owner)?.shell("ls /sys/bus/rbd/devices")?.is_empty())
    })?;
    let identity = format!("global/system_id_source=\"lvmlocal\" local/system_id=\"{name}\"");
    let give = format!("/sbin/lvm vgchange --config '{identity}' --yes --systemid stranger store");
    store.on.by_hand(owner, &give)?;
    // It gets an owner, which cannot start it: the order may say so.
    drop(store.on.told(owner, &["group", "start", GROUP]));
    let told = wait::until_some(LIMIT, "a refusal", || {
        // Quotes are escaped inside a quoted log field.
        let logs = store.on.scene.system.logs().replace("\\\"", "\"");
        Ok(logs.lines().find(|line| line.contains("belongs to \"stranger\"")).map(str::to_owned))
    })?;
    println!("  a volume group of somebody else: {told}");
    Ok(())
}
