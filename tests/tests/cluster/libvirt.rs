//! A guest of libvirt on two machines that have booted, each with a libvirt of its own, and its disk in a folder that both reach: it is
//! restarted where it was killed, outlives the agent, moves, also as it runs, follows a power cut, and never runs twice.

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

use super::{LIMIT, MILLISECOND, usual};

const MAKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/guests");
const GUEST: &str = "guest1";
const QEMU: &str = include_str!("../../fixtures/qemu.conf");

/// Lets the other node's libvirt be asked over the backplane, which is the lab's alone.
const LISTENS: &str = r#"mkdir -p etc/libvirt
cat >etc/libvirt/libvirtd.conf <<END
auth_tcp = "none"
auth_unix_rw = "none"
host_uuid = "$(cat /proc/sys/kernel/random/uuid)"
END
"#;

/// What libvirt makes guests' network devices with, which no machine of the lab has by itself.
const TUN: &str = "mkdir -p dev/net\ntouch dev/net/tun\nmount --bind /dev/net/tun dev/net/tun\n";

/// What a guest is to be good for.
#[derive(Clone, Copy)]
enum Kind {
    Plain,
    /// Moves take it along as it runs.
    Migrates,
    /// It has a network card, and the next owner does not wait for the one before it.
    Plugged,
}

struct Hosts {
    scene: Scene,
    folder: tempfile::TempDir,
    /// Serves the disk, if it is not opened as a file.
    _disk: Option<Proc>,
}

impl Hosts {
    fn new(kind: Kind) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let (option, fence, migrates) = match kind {
            Kind::Plain => (None, "manual", false),
            Kind::Migrates => (Some("NBD"), "manual", true),
            Kind::Plugged => (Some("TAP"), "unsafe", false),
        };
        let made = Command::new(MAKE).arg(folder.path()).arg(GUEST).envs(option.map(|name| (name, "1"))).status()?;
        ensure!(made.success(), "the guest cannot be made; `cargo xtask setup --vm` installs binutils");
        let path = folder.path().display();
        let mut resource = format!(
            "[[group.resource]]\nname = \"guest\"\nkind = \"libvirt\"\ndomain = \"{GUEST}\"\ndefinition = \"{path}/{GUEST}.xml\"\n"
        );
        if migrates {
            resource += "migrate = \"qemu+tcp://{address}/system\"\n";
        }
        let lab = Lab::new(Spec::usual("libvirt"))?;
        let disk = migrates.then(|| serve(&lab, folder.path())).transpose()?;
        let agents = Managed::new(usual().placed_by(&format!("fence = [\"{fence}\"]")).with_resources(&resource))
            .with_file("/etc/libvirt/qemu.conf", QEMU)
            .with_enabled("libvirtd-tcp.socket")
            .with_enabled("libvirtd")
            .with_additions(&format!("{LISTENS}{TUN}mkdir -p .{path}\nmount --bind {path} .{path}\n"));
        let scene = Scene::around(lab, Box::new(agents), MILLISECOND)?;
        Ok(Self { scene, folder, _disk: disk })
    }

    fn node(&self, node: usize) -> Result<Booted> {
        Booted::of(&self.scene.lab, &self.scene.lab.nodes[node])
    }

    /// The number of the guest's QEMU, if it runs on a node.
    fn qemu(&self, node: usize) -> Result<Option<String>> {
        let node = self.node(node)?;
        let running = node.run(&["virsh", "--quiet", "list", "--name"])?.trim() == GUEST;
        running
            .then(|| Ok(node.run(&["cat", &format!("/run/libvirt/qemu/{GUEST}.pid")])?.trim().to_owned()))
            .transpose()
    }

    /// What libvirt says of the guest on a node.
    fn state(&self, node: usize) -> Result<String> {
        self.node(node)?.run(&["virsh", "--quiet", "domstate", GUEST])
    }

    /// Waits until the guest has written so much, and nothing else.
    fn said(&self, lines: &[&str]) -> Result<()> {
        let file = self.folder.path().join(format!("{GUEST}.log"));
        let said = || fs::read_to_string(&file).unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>();
        wait::until(LIMIT, "the guest", || Ok(said() == lines)).with_context(|| format!("it said {:?}", said()))
    }

    fn order(&self, words: &[&str]) -> Result<()> {
        let lab = &self.scene.lab;
        Baton::command(lab, lab.arbiter.as_ref().context("the lab has an arbiter")?, words).map(drop)
    }

    fn move_to(&self, node: &str) -> Result<()> {
        let lab = &self.scene.lab;
        Baton::move_group(lab, lab.arbiter.as_ref().context("the lab has an arbiter")?, &[GROUP, node]).map(drop)
    }
}

/// Serves the guest's disk to both machines, as a storage of the network would.
fn serve(lab: &Lab, folder: &Path) -> Result<Proc> {
    let mut command = Command::new("qemu-storage-daemon");
    let file = |ending: &str| folder.join(format!("{GUEST}.{ending}")).display().to_string();
    command.args(["--blockdev", &format!("driver=file,node-name=disk,filename={}", file("img"))]);
    command.args(["--nbd-server", &format!("addr.type=unix,addr.path={},max-connections=8", file("nbd"))]);
    command.args(["--export", "type=nbd,id=disk,node-name=disk,name=disk,writable=on"]);
    let ns = &lab.arbiter.as_ref().context("the lab has an arbiter")?.ns;
    let disk = Proc::spawn(lab.home(), ns, "disk", command)?;
    wait::until(LIMIT, "the guest's disk", || Ok(Path::new(&file("nbd")).exists()))?;
    Ok(disk)
}

#[test]
fn a_guest_moves_as_it_runs() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut hosts = Hosts::new(Kind::Migrates)?;
    let first = hosts.scene.steady(LIMIT)?;
    hosts.said(&["start 1"])?;
    for owner in [first, 1 - first] {
        let name = hosts.scene.lab.nodes[1 - owner].name.clone();
        hosts.move_to(&name)?;
        ensure!(hosts.scene.steady(LIMIT)? == 1 - owner);
        ensure!(hosts.qemu(owner)?.is_none() && hosts.qemu(1 - owner)?.is_some());
        ensure!(hosts.state(1 - owner)?.starts_with("running"), "{}", hosts.state(1 - owner)?);
    }
    let name = hosts.scene.lab.nodes[1 - first].name.clone();
    let way = || hosts.node(first)?.run(&["sh", "-c", "baton doctor --seconds 0 || true"]);
    let answers = format!("live migration to {name}: libvirt responds with host name {name}");
    ensure!(way()?.contains(&answers), "not \"{answers}\" in {}", way()?);
    // Where the other libvirt cannot be reached, nothing happens to it.
    let (before, other) = (hosts.qemu(first)?, hosts.node(1 - first)?);
    other.run(&["nft", "table inet t { chain c { type filter hook input priority 0; tcp dport 16509 reject; }; }"])?;
    ensure!(way()?.contains("guests cannot migrate to this node"), "{}", way()?);
    let refused = hosts.order(&["move", GROUP, &name]).err().context("it moved without a way")?;
    ensure!(format!("{refused:#}").contains(&format!("live migration to {name} failed")), "{refused:#}");
    ensure!(hosts.scene.steady(LIMIT)? == first && hosts.qemu(first)? == before);
    ensure!(hosts.state(first)?.starts_with("running"), "{}", hosts.state(first)?);
    // It has not noticed anything, and is well: it does as it is asked.
    hosts.said(&["start 1"])?;
    hosts.order(&["group", "stop", GROUP])?;
    hosts.said(&["start 1", "halt"])?;
    Ok(())
}

#[test]
fn a_guest_runs_on_one_node_through_deaths_and_moves() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut hosts = Hosts::new(Kind::Plain)?;
    let owner = hosts.scene.steady(LIMIT)?;
    hosts.said(&["start 1"])?;
    ensure!(hosts.qemu(1 - owner)?.is_none());

    // A death is mended in place.
    let first = hosts.qemu(owner)?.context("it runs on the owner")?;
    hosts.node(owner)?.run(&["kill", "-9", &first])?;
    hosts.said(&["start 1", "start 2"])?;
    ensure!(hosts.scene.steady(LIMIT)? == owner);

    // The next agent adopts it.
    let before = hosts.qemu(owner)?;
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    ensure!(hosts.scene.steady(LIMIT)? == owner && hosts.qemu(owner)? == before, "a restart of the agent touched it");

    // In maintenance one that was shut down by hand stays so, and the next agent leaves it alone as well.
    hosts.order(&["maintenance", "on"])?;
    hosts.node(owner)?.run(&["virsh", "shutdown", GUEST])?;
    hosts.said(&["start 1", "start 2", "halt"])?;
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    let events = || hosts.node(owner)?.run(&["baton", "events", "--local"]);
    wait::until(LIMIT, "the next agent to leave it alone", || {
        Ok(events().is_ok_and(|events| events.contains("no action is taken until maintenance ends")))
    })?;
    ensure!(hosts.scene.steady(LIMIT)? == owner && hosts.qemu(owner)?.is_none());
    hosts.order(&["maintenance", "off"])?;
    hosts.said(&["start 1", "start 2", "halt", "start 3"])?;
    ensure!(hosts.scene.steady(LIMIT)? == owner);

    // A planned move: it shuts down here before it starts there.
    let name = hosts.scene.lab.nodes[1 - owner].name.clone();
    hosts.move_to(&name)?;
    hosts.said(&["start 1", "start 2", "halt", "start 3", "halt", "start 4"])?;
    ensure!(hosts.scene.steady(LIMIT)? == 1 - owner && hosts.qemu(owner)?.is_none());

    // The owner's power fails, and an operator says so.
    let (dead, lab) = (1 - owner, &hosts.scene.lab);
    lab.wires().cut_off(&name, &lab.networks())?;
    hosts.scene.system.process(dead).context("the machine runs")?.kill()?;
    wait::until(LIMIT, "the word that a node is off to be taken", || {
        Ok(hosts.order(&["fence", "confirm", &name, "--group", GROUP]).is_ok())
    })?;
    hosts.said(&["start 1", "start 2", "halt", "start 3", "halt", "start 4", "start 5"])?;
    ensure!(hosts.qemu(owner)?.is_some());
    Ok(())
}

#[test]
fn a_guest_is_off_the_network_while_its_node_has_no_lease() -> Result<()> {
    let _one = Exclusive::take()?;
    let mut hosts = Hosts::new(Kind::Plugged)?;
    let owner = hosts.scene.steady(LIMIT)?;
    hosts.said(&["start 1"])?;
    // As `<interface type='bridge'>` would have it.
    hosts.node(owner)?.run(&["ip", "link", "add", "bridge0", "type", "bridge"])?;
    hosts.node(owner)?.run(&["ip", "link", "set", "guest0", "master", "bridge0"])?;
    // A new agent does not touch it.
    hosts.node(owner)?.run(&["baton", "restart", "--within", "60s"])?;
    ensure!(hosts.scene.steady(LIMIT)? == owner);
    let journal = || Ok::<_, anyhow::Error>(hosts.node(owner)?.journal("baton.service"));
    wait::until(LIMIT, "the new agent to find it", || Ok(journal()?.contains("adopted running guest")))?;
    let logged = journal()?;
    let disconnections = ["disconnected from the network", "disconnect from the network", "guests and containers"];
    ensure!(!disconnections.iter().any(|words| logged.contains(words)), "{logged}");
    let name = hosts.scene.lab.nodes[1 - owner].name.clone();
    hosts.order(&["standby", &name])?;
    let device = || hosts.node(owner)?.run(&["ip", "-o", "link", "show", "dev", "guest0"]);
    ensure!(device()?.contains(",UP"), "{}", device()?);

    let (lab, wires) = (&hosts.scene.lab, hosts.scene.lab.wires());
    let backplanes = lab.backplanes();
    lab.voters().try_for_each(|voter| wires.cut_off(&voter.name, &backplanes.iter().collect::<Vec<_>>()))?;
    wait::until(LIMIT, "the guest to be off the network", || {
        let device = device()?;
        Ok(!device.contains(",UP") && device.contains("baton: no lease"))
    })?;
    ensure!(hosts.qemu(owner)?.is_some(), "it runs on");
    wires.heal()?;
    wait::until(LIMIT, "the guest to be on the network again", || {
        // It may be another guest by now.
        let device = device().unwrap_or_default();
        Ok(device.contains(",UP") && !device.contains("baton: no lease"))
    })?;
    Ok(())
}
