//! Tests a libvirt guest on two booted machines, each with its own libvirtd and a shared disk
//! directory.
//!
//! The guest is restarted in place, survives a reload, is moved and live-migrated, fails over after
//! a power failure, and never runs twice.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP},
    booted::Booted,
    lock::Exclusive,
    managed::Managed,
    process::Proc,
    scene::Scene,
    topology::{Lab, Spec},
    wait,
};

use super::{TIMEOUT, default_agents};

const FIXTURE_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/guests");
const GUEST: &str = "guest1";
const QEMU: &str = include_str!("../../fixtures/qemu.conf");

/// Disables authentication, so that the other node can connect to libvirtd over the lab's private
/// backplane.
const TCP_LISTENER_SETUP: &str = r#"mkdir -p etc/libvirt
cat >etc/libvirt/libvirtd.conf <<END
auth_tcp = "none"
auth_unix_rw = "none"
host_uuid = "$(cat /proc/sys/kernel/random/uuid)"
END
"#;

/// Provides /dev/net/tun, which libvirt needs for guest interfaces and lab machines do not have by
/// default.
const TUN_SETUP: &str = "mkdir -p dev/net\ntouch dev/net/tun\nmount --bind /dev/net/tun dev/net/tun\n";

/// The features of the test guest.
#[derive(Clone, Copy)]
enum GuestKind {
    Plain,
    /// Moves use live migration.
    Migrates,
    /// The guest has a network interface, and the new owner does not wait for a fence.
    Networked,
}

struct Hosts {
    scene: Scene,
    dir: tempfile::TempDir,
    /// The NBD server, unless the disk is opened as a file.
    _disk: Option<Proc>,
}

impl Hosts {
    fn new(kind: GuestKind) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let (option, fence, migrates) = match kind {
            GuestKind::Plain => (None, "manual", false),
            GuestKind::Migrates => (Some("NBD"), "manual", true),
            GuestKind::Networked => (Some("TAP"), "unsafe", false),
        };
        let made =
            Command::new(FIXTURE_SCRIPT).arg(dir.path()).arg(GUEST).envs(option.map(|name| (name, "1"))).status()?;
        ensure!(made.success(), "cannot create the guest; `cargo xtask setup --vm` installs binutils");
        let path = dir.path().display();
        let mut resource = format!(
            "[[group.resource]]\nname = \"guest\"\nkind = \"libvirt\"\ndomain = \"{GUEST}\"\ndefinition = \"{path}/{GUEST}.xml\"\n"
        );
        if migrates {
            resource += "migrate = \"qemu+tcp://{address}/system\"\n";
        }
        let builder = Scene::builder(Spec::standard("libvirt"))?;
        let disk = migrates.then(|| serve_disk(&builder.lab, dir.path())).transpose()?;
        let agents = Managed::new(
            default_agents().with_group_settings(&format!("fence = [\"{fence}\"]")).with_resources(&resource),
        )
        .with_file("/etc/libvirt/qemu.conf", QEMU)
        .with_enabled("libvirtd-tcp.socket")
        .with_enabled("libvirtd")
        .with_additions(&format!("{TCP_LISTENER_SETUP}{TUN_SETUP}mkdir -p .{path}\nmount --bind {path} .{path}\n"));
        let scene = builder.start(Box::new(agents))?;
        Ok(Self { scene, dir, _disk: disk })
    }

    fn node(&self, node: usize) -> Result<Booted> {
        Booted::of(&self.scene.lab, &self.scene.lab.nodes[node])
    }

    /// Returns the PID of the guest's QEMU process, if it runs on `node`.
    fn qemu_pid(&self, node: usize) -> Result<Option<String>> {
        let node = self.node(node)?;
        let running = node.run(&["virsh", "--quiet", "list", "--name"])?.trim() == GUEST;
        running
            .then(|| Ok(node.run(&["cat", &format!("/run/libvirt/qemu/{GUEST}.pid")])?.trim().to_owned()))
            .transpose()
    }

    /// Returns the state of the guest on a node, as libvirt reports it.
    fn state(&self, node: usize) -> Result<String> {
        self.node(node)?.run(&["virsh", "--quiet", "domstate", GUEST])
    }

    /// Waits until the guest's log consists of exactly these lines.
    fn wait_for_log(&self, lines: &[&str]) -> Result<()> {
        let file = self.dir.path().join(format!("{GUEST}.log"));
        let logged = || fs::read_to_string(&file).unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
        wait::until(TIMEOUT, "the guest", || Ok(logged() == lines))
            .with_context(|| format!("the guest logged {:?}", logged()))
    }

    fn command(&self, words: &[&str]) -> Result<()> {
        let lab = &self.scene.lab;
        Baton::command(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?, words).map(drop)
    }

    fn move_to(&self, node: &str) -> Result<()> {
        let lab = &self.scene.lab;
        Baton::move_group(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?, GROUP, node, &[]).map(drop)
    }
}

/// Exports the guest's disk to both machines over NBD, like network storage.
fn serve_disk(lab: &Lab, dir: &Path) -> Result<Proc> {
    let mut command = Command::new("qemu-storage-daemon");
    let file = |ending: &str| dir.join(format!("{GUEST}.{ending}")).display().to_string();
    command.args(["--blockdev", &format!("driver=file,node-name=disk,filename={}", file("img"))]);
    command.args(["--nbd-server", &format!("addr.type=unix,addr.path={},max-connections=8", file("nbd"))]);
    command.args(["--export", "type=nbd,id=disk,node-name=disk,name=disk,writable=on"]);
    let ns = &lab.arbiter.as_ref().context("the lab has no arbiter")?.ns;
    let disk = Proc::spawn(lab.dir(), ns, "disk", command)?;
    wait::until(TIMEOUT, "the guest's disk", || Ok(Path::new(&file("nbd")).exists()))?;
    Ok(disk)
}

// Support: storage, real: libvirt on NBD
// Tested: Live migration, under emulation.
// Not tested: KVM, live migration on NFS or Ceph.
#[test]
fn guest_is_live_migrated() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut hosts = Hosts::new(GuestKind::Migrates)?;
    let first = hosts.scene.wait_until_steady(TIMEOUT)?;
    hosts.wait_for_log(&["start 1"])?;
    for owner in [first, 1 - first] {
        let name = hosts.scene.lab.nodes[1 - owner].name.clone();
        hosts.move_to(&name)?;
        ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == 1 - owner);
        ensure!(hosts.qemu_pid(owner)?.is_none() && hosts.qemu_pid(1 - owner)?.is_some());
        ensure!(hosts.state(1 - owner)?.starts_with("running"), "{}", hosts.state(1 - owner)?);
    }
    let name = hosts.scene.lab.nodes[1 - first].name.clone();
    let doctor = || hosts.node(first)?.run(&["sh", "-c", "baton doctor --seconds 0 || true"]);
    let expected = format!("live migration to {name}: libvirt responds with host name {name}");
    ensure!(doctor()?.contains(&expected), "not \"{expected}\" in {}", doctor()?);
    // If the other libvirtd is unreachable, the guest is not touched.
    let (before, other) = (hosts.qemu_pid(first)?, hosts.node(1 - first)?);
    other.run(&["nft", "table inet t { chain c { type filter hook input priority 0; tcp dport 16509 reject; }; }"])?;
    ensure!(doctor()?.contains("guests cannot migrate to this node"), "{}", doctor()?);
    let refused =
        hosts.command(&["move", GROUP, &name]).err().context("the move succeeded although libvirtd is unreachable")?;
    ensure!(format!("{refused:#}").contains(&format!("live migration to {name} failed")), "{refused:#}");
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == first && hosts.qemu_pid(first)? == before);
    ensure!(hosts.state(first)?.starts_with("running"), "{}", hosts.state(first)?);
    // The guest was not restarted, and still responds to a shutdown request.
    hosts.wait_for_log(&["start 1"])?;
    hosts.command(&["group", "stop", GROUP])?;
    hosts.wait_for_log(&["start 1", "halt"])?;
    Ok(())
}

#[test]
fn guest_runs_on_one_node_through_crashes_and_moves() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut hosts = Hosts::new(GuestKind::Plain)?;
    let owner = hosts.scene.wait_until_steady(TIMEOUT)?;
    hosts.wait_for_log(&["start 1"])?;
    ensure!(hosts.qemu_pid(1 - owner)?.is_none());

    // A crashed guest is restarted in place.
    let first = hosts.qemu_pid(owner)?.context("the guest is not running on the owner")?;
    hosts.node(owner)?.run(&["kill", "-9", &first])?;
    hosts.wait_for_log(&["start 1", "start 2"])?;
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == owner);

    // After a reload, the new agent adopts the guest.
    let before = hosts.qemu_pid(owner)?;
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    ensure!(
        hosts.scene.wait_until_steady(TIMEOUT)? == owner && hosts.qemu_pid(owner)? == before,
        "the reload restarted or moved the guest"
    );

    // In maintenance mode, a guest that was shut down manually stays off, even across a reload.
    hosts.command(&["maintenance", "on"])?;
    hosts.node(owner)?.run(&["virsh", "shutdown", GUEST])?;
    hosts.wait_for_log(&["start 1", "start 2", "halt"])?;
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    let events = || hosts.node(owner)?.run(&["baton", "events", "--local"]);
    wait::until(TIMEOUT, "the new agent to leave the guest stopped", || {
        Ok(events().is_ok_and(|events| events.contains("no action is taken until maintenance ends")))
    })?;
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == owner && hosts.qemu_pid(owner)?.is_none());
    hosts.command(&["maintenance", "off"])?;
    hosts.wait_for_log(&["start 1", "start 2", "halt", "start 3"])?;
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == owner);

    // In a planned move, the guest stops on the old owner before it starts on the new one.
    let name = hosts.scene.lab.nodes[1 - owner].name.clone();
    hosts.move_to(&name)?;
    hosts.wait_for_log(&["start 1", "start 2", "halt", "start 3", "halt", "start 4"])?;
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == 1 - owner && hosts.qemu_pid(owner)?.is_none());

    // The owner loses power, and an operator confirms that it is off.
    let (dead, lab) = (1 - owner, &hosts.scene.lab);
    lab.network_faults().cut_off(&name, &lab.networks())?;
    hosts.scene.system.process(dead).context("the machine is not running")?.kill()?;
    let lab = &hosts.scene.lab;
    Baton::confirm_fence(lab, lab.arbiter.as_ref().context("the lab has no arbiter")?, &name)?;
    hosts.wait_for_log(&["start 1", "start 2", "halt", "start 3", "halt", "start 4", "start 5"])?;
    ensure!(hosts.qemu_pid(owner)?.is_some());
    Ok(())
}

#[test]
fn a_guest_is_off_the_network_while_its_node_has_no_lease() -> Result<()> {
    let _lock = Exclusive::take()?;
    let mut hosts = Hosts::new(GuestKind::Networked)?;
    let owner = hosts.scene.wait_until_steady(TIMEOUT)?;
    hosts.wait_for_log(&["start 1"])?;
    // Attach the guest to a bridge, as `<interface type='bridge'>` would.
    hosts.node(owner)?.run(&["ip", "link", "add", "bridge0", "type", "bridge"])?;
    hosts.node(owner)?.run(&["ip", "link", "set", "guest0", "master", "bridge0"])?;
    // A reload does not disconnect the guest.
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    ensure!(hosts.scene.wait_until_steady(TIMEOUT)? == owner);
    let journal = || Ok::<_, anyhow::Error>(hosts.node(owner)?.journal("baton.service"));
    wait::until(TIMEOUT, "the new agent to adopt the guest", || Ok(journal()?.contains("adopted running guest")))?;
    let logged = journal()?;
    let disconnections = ["disconnected from the network", "disconnect from the network", "guests and containers"];
    ensure!(!disconnections.iter().any(|words| logged.contains(words)), "{logged}");
    let name = hosts.scene.lab.nodes[1 - owner].name.clone();
    hosts.command(&["standby", &name])?;
    let device = || hosts.node(owner)?.run(&["ip", "-o", "link", "show", "dev", "guest0"]);
    ensure!(device()?.contains(",UP"), "{}", device()?);

    let (lab, wires) = (&hosts.scene.lab, hosts.scene.lab.network_faults());
    let backplanes = lab.backplanes();
    lab.voters().try_for_each(|voter| wires.cut_off(&voter.name, &backplanes.iter().collect::<Vec<_>>()))?;
    wait::until(TIMEOUT, "the guest to be off the network", || {
        let device = device()?;
        Ok(!device.contains(",UP") && device.contains("baton: no lease"))
    })?;
    ensure!(hosts.qemu_pid(owner)?.is_some(), "the guest was stopped");
    wires.heal()?;
    wait::until(TIMEOUT, "the guest to be on the network again", || {
        // The interface may be missing briefly if the guest is restarted.
        let device = device().unwrap_or_default();
        Ok(device.contains(",UP") && !device.contains("baton: no lease"))
    })?;
    Ok(())
}
