//! A service on a replicated disk, kept by the whole agent in two guests: what was acknowledged outlives its owner, and at no moment
//! do both sides write.

use std::{collections::BTreeSet, path::Path, time::Instant};

use anyhow::{Context, Result, ensure};
use baton_telemetry::record::Record;

use super::{
    ledger::Writer,
    pair::NAME,
    replicated::{self, LIMIT, Replicated, Stack, until_outdated},
};
use crate::{
    baton::GROUP,
    ipmi::Bmc,
    scene::Scene,
    trial::{self, Fault, Watch},
    vm::{
        cluster::{indented, last_failover, until_said},
        guest::Guest,
        image::Image,
        kernel::Kernel,
        lvm,
    },
    wait,
};

/// What lies right on the replicated disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum On {
    /// The filesystem.
    Disk,
    /// A volume of LVM, and the filesystem on it.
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

/// By its device alone: the disk below it shows the same volume group.
const MAKE_VOLUME: &str = "/sbin/lvm vgcreate --devices /dev/drbd0 store /dev/drbd0
/sbin/lvm lvcreate --devices /dev/drbd0 -q -l 100%FREE -n ledger store
mkfs.ext4 -q /dev/store/ledger
/sbin/lvm vgchange --devices /dev/drbd0 -an store";

/// The kernel asks Baton itself in place of `drbdadm`. Who gets what it missed calls a handler of its own, which only `drbdadm` knows.
const ASKED_AT_ONCE: &str = r#"ln -s baton /usr/bin/baton-drbd-helper
printf /usr/bin/baton-drbd-helper >/sys/module/drbd/parameters/usermode_helper
sed -i 's|^    handlers {|&\n        after-resync-target "echo called >/run/resynced";|' /etc/drbd.conf"#;

/// The cluster, with a client that writes without end.
pub struct Service {
    /// The lab with its observers.
    pub scene: Scene,
    /// The client.
    pub writer: Writer,
    _controllers: Vec<Bmc>,
}

impl Service {
    /// Boots both guests, makes the replicated disk and the filesystem on it, and starts the agents.
    pub fn start(kernel: &Kernel, guest: &Path, on: On) -> Result<Self> {
        Self::of(kernel, guest, on, false)
    }

    /// The same without an arbiter: the two switch each other off by IPMI.
    pub fn start_pair(kernel: &Kernel, guest: &Path) -> Result<Self> {
        Self::of(kernel, guest, On::Disk, true)
    }

    fn of(kernel: &Kernel, guest: &Path, on: On, two_nodes: bool) -> Result<Self> {
        let mut image = Image::new(kernel, guest)?;
        let (resources, setup, fill) = match on {
            On::Disk => (SERVICE.replace("@DEVICE", "/dev/drbd0"), ASKED_AT_ONCE, "mkfs.ext4 -q /dev/drbd0"),
            On::Volume => {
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

    /// The owner, once the cluster is steady and writes go on.
    pub fn steady(&mut self) -> Result<usize> {
        let owner = self.scene.steady(LIMIT)?;
        self.writer.goes_on(LIMIT).with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        Ok(owner)
    }

    /// The replication breaks, and nothing else does: the owner writes on once the log has called the other replica outdated.
    pub fn replication_cut(&mut self) -> Result<()> {
        // A machine that gets no processor for a lease loses the group rightly; twice in a row is no such thing.
        let moved = !self.survives_cut()? && !self.survives_cut()?;
        ensure!(!moved, "the group has moved");
        println!("  replication cut: the owner writes on alone, and the other replica follows when it is mended");
        Ok(())
    }

    /// The standby of a pair dies: its disk freezes the owner's writes until it is switched off, and they go on. It comes back, and follows.
    pub fn standby_dies(&mut self) -> Result<()> {
        let owner = self.steady()?;
        self.scene.system.kill(1 - owner)?;
        let from = Instant::now();
        let done = self.writer.goes_on(LIMIT);
        done.with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        println!("  the standby's power is cut: the owner writes on after {} ms", from.elapsed().as_millis());
        let Scene { system, lab, .. } = &mut self.scene;
        system.start(lab)?;
        until_outdated(&mut self.scene, false)?;
        ensure!(self.steady()? == owner, "the group has moved");
        let writes = self.writer.check(LIMIT)?;
        println!("  it is back as a replica; all {writes} writes are there");
        Ok(())
    }

    /// Whether the owner is the same afterwards.
    fn survives_cut(&mut self) -> Result<bool> {
        let owner = self.steady()?;
        self.scene.lab.wires().cut_between("lb1", "lb2", &["bp0"])?;
        until_outdated(&mut self.scene, true)?;
        self.writer.goes_on(LIMIT)?;
        self.scene.lab.wires().heal()?;
        until_outdated(&mut self.scene, false)?;
        if self.steady()? != owner {
            return Ok(false);
        }
        // What DRBD's own handler wrote.
        until_said(&mut self.scene, 1 - owner, "/run/resynced", "called", LIMIT)?;
        Ok(true)
    }

    /// The standby loses its disk, the owner writes on, and loses its power: the standby has old data. The log does not give it the group, and
    /// when an operator has it do so, by mistake, the standby does not serve it.
    pub fn standby_without_its_disk(&mut self) -> Result<()> {
        let owner = self.steady()?;
        self.guest(1 - owner)?.must(&["drbdadm", "detach", NAME])?;
        self.writer.goes_on(LIMIT)?;
        until_outdated(&mut self.scene, true)?;
        self.scene.system.kill(owner)?;
        self.accept_loss(1 - owner)?;
        let refused = wait::until(LIMIT, "the standby to refuse its old data", || {
            let guests = self.scene.system.guests().context("these are guests")?;
            Ok(guests.log(1 - owner)?.contains("the local disk missed writes while it was detached"))
        });
        refused.with_context(|| format!("the members' logs:\n{}", self.scene.system.logs()))?;
        let Scene { system, lab, .. } = &mut self.scene;
        system.start(lab)?;
        self.writer.goes_on(LIMIT)?;
        // What it refused counts as failures of the standby.
        let Scene { system, lab, .. } = &mut self.scene;
        system.guests().context("these are guests")?.command(lab, 1 - owner, &["group", "cleanup", GROUP])?;
        self.steady()?;
        let writes = self.writer.check(LIMIT)?;
        until_outdated(&mut self.scene, false)?;
        println!(
            "  the standby had lost its disk when the owner died: it waited for the owner, and all {writes} writes are there"
        );
        Ok(())
    }

    /// The owner has written alone, and is lost for good with what it wrote: an operator has the other one serve what it has.
    pub fn owner_lost_for_good(&mut self) -> Result<()> {
        let owner = self.steady()?;
        let replicated = self.writer.acknowledged();
        self.scene.lab.wires().cut_between("lb1", "lb2", &["bp0"])?;
        until_outdated(&mut self.scene, true)?;
        self.writer.goes_on(LIMIT)?;
        self.scene.system.kill(owner)?;
        self.accept_loss(1 - owner)?;
        self.writer.goes_on(LIMIT)?;
        self.writer.check_that(&replicated, LIMIT)?;
        println!("  the owner is lost for good: the other one serves what it has, by order");
        Ok(())
    }

    /// Until the log has heard that the owner is lost, the order is refused.
    fn accept_loss(&mut self, node: usize) -> Result<()> {
        let Scene { system, lab, .. } = &mut self.scene;
        let words = ["group", "accept-loss", GROUP, &lab.nodes[node].name];
        wait::until(LIMIT, "the loss to be accepted", || {
            Ok(system.guests().context("these are guests")?.command(lab, node, &words).is_ok())
        })
    }

    /// The owner is cut off while somebody writes on its own machine: its disk freezes, so that nothing is acknowledged there that the other
    /// node does not have.
    pub fn cut_off_while_written_to(&mut self) -> Result<()> {
        const KNOWN: &str = "/run/acknowledged";
        let owner = self.steady()?;
        let client = self.guest(owner)?.start(&["/init", "ledger-client", KNOWN])?;
        wait::until(LIMIT, "writes on the owner's machine", || {
            Ok(!self.guest(owner)?.shell(&format!("cat {KNOWN} || true"))?.is_empty())
        })?;
        self.survive(Fault::CutOff)?;
        let former = self.guest(owner)?;
        former.kill(client)?;
        let text = former.shell(&format!("cat {KNOWN}"))?;
        let acknowledged: BTreeSet<u64> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        self.writer.check_that(&acknowledged, LIMIT)?;
        println!(
            "  all {} writes that were acknowledged on the node that was cut off are on the other one",
            acknowledged.len()
        );
        Ok(())
    }

    fn guest(&mut self, node: usize) -> Result<&mut Guest> {
        self.scene.system.guests().context("these are guests")?.guest(node)
    }

    /// Something happens to the owner, under load: another node has all that was acknowledged. Returns its record of the takeover.
    pub fn survive(&mut self, fault: Fault) -> Result<Record> {
        let owner = self.steady()?;
        let watch = Watch { steady_limit: LIMIT, ..Watch::default() };
        let outcome = trial::run(&mut self.scene, fault, watch);
        let outcome = outcome.with_context(|| {
            let guest = self.scene.system.guests().and_then(|guests| guests.guest(owner).ok());
            format!("the kernel of the former owner:\n{}", guest.map(Guest::blocked).unwrap_or_default())
        })?;
        let heir = outcome.after.filter(|after| *after != outcome.before);
        let heir = heir.with_context(|| format!("nobody took over: {outcome:?}"))?;
        self.writer.goes_on(LIMIT)?;
        let writes = self.writer.check(LIMIT)?;
        until_outdated(&mut self.scene, false)?;
        let gap = outcome.gap_ns / 1_000_000;
        println!("  {}: all {writes} acknowledged writes are there; gap {gap} ms, under emulation", fault.name());
        let record = last_failover(&mut self.scene, heir)?;
        println!("{}", indented(&record));
        Ok(record)
    }
}
