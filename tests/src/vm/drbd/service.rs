//! Tests a service on a replicated disk, managed by agents in two guests. Acknowledged writes must
//! survive the loss of the owner, and the two sides must never write concurrently.

use std::{collections::BTreeSet, path::Path, time::Instant};

use anyhow::{Context, Result, ensure};
use baton_telemetry::record::FailoverRecord;

use super::{
    ledger::Writer,
    pair::NAME,
    replicated::{self, Replicated, Stack, TIMEOUT, wait_for_outdated},
};
use crate::{
    baton::GROUP,
    ipmi::Bmc,
    scene::Scene,
    trial::{self, Fault, TrialOptions},
    vm::{
        cluster::{indented, last_failover, wait_for_file_content},
        guest::Guest,
        image::Image,
        kernel::Kernel,
        lvm,
    },
    wait,
};

/// The layer directly on top of the replicated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageLayout {
    /// The filesystem is directly on the disk.
    Disk,
    /// The filesystem is on an LVM volume.
    Volume,
}

const DISK: &str = r#"
[[group.resource]]
name = "disk"
kind = "drbd"
resource = "r0"
"#;

const VOLUME: &str = r#"
[[group.resource]]
name = "volumes"
kind = "lvm"
vg = "store"
devices = ["/dev/drbd0"]
monitor_interval = "60s"
start_timeout = "3m"
stop_timeout = "3m"
"#;

const SERVICE: &str = r#"
[[group.resource]]
name = "data"
kind = "filesystem"
device = "@DEVICE"
mount = "/srv"
type = "ext4"
create = true
fsck = "never"

[[group.resource]]
name = "ledger"
kind = "process"
command = ["/init", "ledger", "/srv/ledger"]
ready = { tcp = "127.0.0.1:7000" }
"#;

/// Creates the volume. `--devices` is needed because the backing disk shows the same volume group.
const MAKE_VOLUME: &str = "/sbin/lvm vgcreate --devices /dev/drbd0 store /dev/drbd0
/sbin/lvm lvcreate --devices /dev/drbd0 -q -l 100%FREE -n ledger store
mkfs.ext4 -q /dev/store/ledger
/sbin/lvm vgchange --devices /dev/drbd0 -an store";

/// Makes the kernel call Baton directly instead of `drbdadm`. Also configures an
/// `after-resync-target` handler, which only `drbdadm` can run.
const DIRECT_HELPER_SETUP: &str = r#"ln -s baton /usr/bin/baton-drbd-helper
printf /usr/bin/baton-drbd-helper >/sys/module/drbd/parameters/usermode_helper
sed -i 's|^    handlers {|&\n        after-resync-target "echo called >/run/resynced";|' /etc/drbd.conf"#;

/// The cluster and a client that writes continuously.
pub struct Service {
    pub scene: Scene,
    pub writer: Writer,
    _controllers: Vec<Bmc>,
}

impl Service {
    /// Boots both guests, creates the replicated disk and its filesystem, and starts the agents.
    pub fn start(kernel: &Kernel, guest: &Path, layout: StorageLayout) -> Result<Self> {
        Self::of(kernel, guest, layout, false)
    }

    /// Starts the service without an arbiter. The two nodes fence each other over IPMI.
    pub fn start_pair(kernel: &Kernel, guest: &Path) -> Result<Self> {
        Self::of(kernel, guest, StorageLayout::Disk, true)
    }

    fn of(kernel: &Kernel, guest: &Path, layout: StorageLayout, two_nodes: bool) -> Result<Self> {
        let mut image = Image::new(kernel, guest)?;
        let (resources, setup, fill) = match layout {
            StorageLayout::Disk => {
                (SERVICE.replace("@DEVICE", "/dev/drbd0"), DIRECT_HELPER_SETUP, "mkfs.ext4 -q /dev/drbd0")
            }
            StorageLayout::Volume => {
                lvm::add(&mut image)?;
                (VOLUME.to_owned() + &SERVICE.replace("@DEVICE", "/dev/store/ledger"), lvm::SETUP, MAKE_VOLUME)
            }
        };
        let resources = DISK.to_owned() + &resources;
        let stack =
            Stack { name: "service", resources: &resources, disk_mib: 32, memory_mib: 384, setup, fill, two_nodes };
        let Replicated { scene, controllers } = replicated::start(image, &stack)?;
        let writer = Writer::start(&scene.lab.client()?.ns);
        Ok(Self { scene, writer, _controllers: controllers })
    }

    /// Waits until the cluster is steady and writes succeed, and returns the owner.
    pub fn wait_until_steady(&mut self) -> Result<usize> {
        let owner = self.scene.wait_until_steady(TIMEOUT)?;
        self.writer
            .wait_for_progress(TIMEOUT)
            .with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        Ok(owner)
    }

    /// Cuts only the replication link. The owner must resume writing once the Raft log marks the
    /// other replica as outdated.
    pub fn replication_cut(&mut self) -> Result<()> {
        // A guest that gets no CPU time for a whole lease rightly loses the group, so allow one
        // retry.
        let moved = !self.survives_cut()? && !self.survives_cut()?;
        ensure!(!moved, "the group has moved");
        println!("  replication cut: the owner keeps writing, and the other replica resynchronizes after the repair");
        Ok(())
    }

    /// Kills the standby of a pair. DRBD suspends the owner's writes until the standby is fenced.
    /// The standby then boots and resynchronizes.
    pub fn standby_dies(&mut self) -> Result<()> {
        let owner = self.wait_until_steady()?;
        self.scene.system.kill(1 - owner)?;
        let from = Instant::now();
        let done = self.writer.wait_for_progress(TIMEOUT);
        done.with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        println!("  the standby's power is cut: the owner resumes writing after {} ms", from.elapsed().as_millis());
        let Scene { system, lab, .. } = &mut self.scene;
        system.start(lab)?;
        wait_for_outdated(&mut self.scene, false)?;
        ensure!(self.wait_until_steady()? == owner, "the group has moved");
        let writes = self.writer.check(TIMEOUT)?;
        println!("  the standby returns as a replica; all {writes} writes are present");
        Ok(())
    }

    /// Cuts and restores the replication link, and returns whether the owner stayed the same.
    fn survives_cut(&mut self) -> Result<bool> {
        let owner = self.wait_until_steady()?;
        self.scene.lab.network_faults().cut_between("lb1", "lb2", &["bp0"])?;
        wait_for_outdated(&mut self.scene, true)?;
        self.writer.wait_for_progress(TIMEOUT)?;
        self.scene.lab.network_faults().heal()?;
        wait_for_outdated(&mut self.scene, false)?;
        if self.wait_until_steady()? != owner {
            return Ok(false);
        }
        // DRBD's `after-resync-target` handler writes this file.
        wait_for_file_content(&mut self.scene, 1 - owner, "/run/resynced", "called", TIMEOUT)?;
        Ok(true)
    }

    /// The standby loses its disk, and the owner writes more data and then loses power. The cluster
    /// must not assign the group to the standby, whose data is stale. If an operator mistakenly
    /// forces that, the standby must still refuse to serve.
    pub fn standby_without_its_disk(&mut self) -> Result<()> {
        let owner = self.wait_until_steady()?;
        self.guest(1 - owner)?.run_checked(&["drbdadm", "detach", NAME])?;
        self.writer.wait_for_progress(TIMEOUT)?;
        wait_for_outdated(&mut self.scene, true)?;
        self.scene.system.kill(owner)?;
        self.accept_loss(1 - owner)?;
        let refused = wait::until(TIMEOUT, "the standby to refuse its old data", || {
            let guests = self.scene.system.guests().context("the nodes are not guests")?;
            Ok(guests.log(1 - owner)?.contains("the local disk missed writes while it was detached"))
        });
        refused.with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        let Scene { system, lab, .. } = &mut self.scene;
        system.start(lab)?;
        self.writer.wait_for_progress(TIMEOUT)?;
        // The refused starts count as failures of the standby.
        let Scene { system, lab, .. } = &mut self.scene;
        system.guests().context("the nodes are not guests")?.command(lab, 1 - owner, &["group", "cleanup", GROUP])?;
        self.wait_until_steady()?;
        let writes = self.writer.check(TIMEOUT)?;
        wait_for_outdated(&mut self.scene, false)?;
        println!(
            "  the standby had lost its disk when the owner died: it waited for the owner, and all {writes} writes are present"
        );
        Ok(())
    }

    /// The owner writes without its replica and is then lost permanently. An operator makes the
    /// other node serve its older data.
    pub fn owner_lost_permanently(&mut self) -> Result<()> {
        let owner = self.wait_until_steady()?;
        let replicated = self.writer.acknowledged();
        self.scene.lab.network_faults().cut_between("lb1", "lb2", &["bp0"])?;
        wait_for_outdated(&mut self.scene, true)?;
        self.writer.wait_for_progress(TIMEOUT)?;
        self.scene.system.kill(owner)?;
        self.accept_loss(1 - owner)?;
        self.writer.wait_for_progress(TIMEOUT)?;
        self.writer.check_contains(&replicated, TIMEOUT)?;
        println!("  the owner is lost permanently: the other node serves its data after `accept-loss`");
        Ok(())
    }

    /// Waits until the Raft log records the owner as lost, and runs `baton group accept-loss`.
    fn accept_loss(&mut self, node: usize) -> Result<()> {
        let Scene { system, lab, .. } = &mut self.scene;
        let guests = system.guests().context("the nodes are not guests")?;
        wait::until(TIMEOUT, "the group to have no owner", || {
            let status: serde_json::Value = serde_json::from_str(&guests.command(lab, node, &["status", "--json"])?)?;
            Ok(status["groups"][0]["owner"].is_null())
        })?;
        guests.command(lab, node, &["group", "accept-loss", GROUP, &lab.nodes[node].name]).map(drop)
    }

    /// Cuts the owner off while a local client writes. DRBD must suspend the writes, so that
    /// nothing is acknowledged that the other node does not have.
    pub fn cut_off_during_local_writes(&mut self) -> Result<()> {
        const KNOWN: &str = "/run/acknowledged";
        let owner = self.wait_until_steady()?;
        let client = self.guest(owner)?.start(&["/init", "ledger-client", KNOWN])?;
        wait::until(TIMEOUT, "writes on the owner's machine", || {
            Ok(!self.guest(owner)?.shell(&format!("cat {KNOWN} || true"))?.is_empty())
        })?;
        self.survive(Fault::CutOff)?;
        let former = self.guest(owner)?;
        former.kill(client)?;
        let text = former.shell(&format!("cat {KNOWN}"))?;
        let acknowledged: BTreeSet<u64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        self.writer.check_contains(&acknowledged, TIMEOUT)?;
        println!(
            "  all {} writes that were acknowledged on the node that was cut off are on the other one",
            acknowledged.len()
        );
        Ok(())
    }

    fn guest(&mut self, node: usize) -> Result<&mut Guest> {
        self.scene.system.guests().context("the nodes are not guests")?.guest(node)
    }

    /// Injects a fault on the owner under load, and checks that the new owner has every
    /// acknowledged write. Returns the new owner's failover record.
    pub fn survive(&mut self, fault: Fault) -> Result<FailoverRecord> {
        let owner = self.wait_until_steady()?;
        let watch = TrialOptions { steady_timeout: TIMEOUT, ..TrialOptions::default() };
        let outcome = trial::run(&mut self.scene, fault, watch);
        let outcome = outcome.with_context(|| {
            let guest = self.scene.system.guests().and_then(|guests| guests.guest(owner).ok());
            format!("the kernel of the former owner:\n{}", guest.map(Guest::blocked_tasks).unwrap_or_default())
        })?;
        let new_owner = outcome.after.filter(|after| *after != outcome.before);
        let new_owner = new_owner.with_context(|| format!("no node took over: {outcome:?}"))?;
        self.writer.wait_for_progress(TIMEOUT)?;
        let writes = self.writer.check(TIMEOUT)?;
        wait_for_outdated(&mut self.scene, false)?;
        let gap = outcome.gap_ns / 1_000_000;
        println!("  {}: all {writes} acknowledged writes are present; gap {gap} ms, under emulation", fault.name());
        let record = last_failover(&mut self.scene, outcome.before, new_owner)?;
        println!("{}", indented(&record));
        Ok(record)
    }
}
