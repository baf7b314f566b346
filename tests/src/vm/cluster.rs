//! Baton on guests: nodes with a kernel, a clock, disks and a power switch of their own.
//!
//! Networks, arbiter, clients and observers are the lab's, whose spec says `guests`; the arbiter's agent runs on the host. What
//! an agent reads and writes is at the same paths in its guest as it would be here, on the guest's first disk: it outlives a
//! loss of power. [`System`] has the faults: to kill a member is to cut its machine's power, to pause it pauses the machine.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use baton_telemetry::{event::Event, record::Record};
use serde_json::Value;

use super::{
    debian::output,
    guest::{Guest, Spec},
    image::Image,
    network::Nic,
};
use crate::{
    baton::{self, Baton, Profile},
    overlap::Tenure,
    process::Proc,
    scene::Scene,
    system::System,
    topology::{FRONT, Lab, Machine, backplane_mac, wire_end},
    wait,
};

/// What the agent needs; on an installed system the kernel loads them by itself.
const MODULES: [&str; 4] = ["sch_ingress", "cls_bpf", "tcp_diag", "udp_diag"];
/// The size of an agent's own disk, in MiB.
const OWN_DISK_MIB: u64 = 64;
const SETUP_LIMIT: Duration = Duration::from_secs(300);
/// The machines go before what else the host does: what keeps one from running for longer than a lease is a fault.
const NICE: i8 = -10;
/// Between two looks at whether the agents agree: a question costs a guest much, and there is nothing to wait for but them.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Beats and lease for tests that ask what happens, not how soon: no stall of a host under load becomes a failover that nobody ordered.
pub fn profile() -> Profile {
    Profile::custom(Duration::from_millis(100), Duration::from_millis(1_500))
}

/// Waits until a file of a guest has these words, and no others.
pub fn until_said(scene: &mut Scene, node: usize, file: &str, words: &str, limit: Duration) -> Result<()> {
    let mut last = String::new();
    let done = wait::until(limit, "what was started in a guest", || {
        let guests = scene.system.guests().context("these are guests")?;
        last = guests.guest(node)?.shell(&format!("cat {file} || true"))?;
        Ok(last.split_whitespace().collect::<Vec<_>>().join(" ") == words)
    });
    done.with_context(|| format!("it said {last:?}; the members' logs:\n{}", scene.system.logs()))
}

/// The last takeover, as the new owner has recorded it.
pub fn last_failover(scene: &mut Scene, heir: usize) -> Result<Record> {
    let Scene { system, lab, .. } = scene;
    let words = ["events", "--failovers", "--json"];
    let events = system.guests().context("these are guests")?.command(lab, heir, &words)?;
    let last = events.lines().last().context("the new owner has recorded no takeover")?;
    let event: Event = serde_json::from_str(last).context("an odd event")?;
    event.failover().cloned().context("another kind of event")
}

/// A record as a part of longer output.
pub fn indented(record: &Record) -> String {
    record.render().lines().map(|line| format!("    {line}\n")).collect()
}

/// The guests of a lab, with the agents in them, and the arbiter's agent.
pub struct Cluster {
    baton: Baton,
    image: Image,
    initramfs: Option<PathBuf>,
    memory_mib: u32,
    disks_mib: Vec<u64>,
    setup: String,
    nodes: Vec<Option<Node>>,
    looked: Option<Instant>,
}

/// A guest, and its agent among the guest's programs in the background.
struct Node {
    guest: Guest,
    agent: Option<usize>,
}

impl Cluster {
    /// The agents of `baton` in guests that hold what is in `image`; what Baton itself needs is added.
    pub fn new(baton: Baton, mut image: Image) -> Result<Self> {
        image.modules(&MODULES).binary("/usr/bin/baton", &Baton::program()?)?.program("ip")?;
        let (disks_mib, setup, nodes) = (Vec::new(), String::new(), Vec::new());
        Ok(Self { baton, image, initramfs: None, memory_mib: 512, disks_mib, setup, nodes, looked: None })
    }

    /// Each node has further disks of these sizes in MiB, blank at first: `/dev/vdb`, `/dev/vdc`, …
    #[must_use]
    pub fn with_disks(mut self, mib: &[u64]) -> Self {
        mib.clone_into(&mut self.disks_mib);
        self
    }

    /// The memory of each guest in MiB.
    #[must_use]
    pub fn with_memory(mut self, mib: u32) -> Self {
        self.memory_mib = mib;
        self
    }

    /// Lines of shell that run in a guest each time it has booted, before its agent starts. `$NODE` is its name.
    #[must_use]
    pub fn set_up_by(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.setup);
        self
    }

    /// Boots the guests that do not run, and starts no agent: what must be done before there is one can be done then.
    pub fn boot(&mut self, lab: &Lab) -> Result<()> {
        self.baton.prepare(lab)?;
        self.nodes.resize_with(lab.nodes.len(), || None);
        for (number, machine) in lab.nodes.iter().enumerate() {
            if self.nodes[number].as_mut().is_some_and(Node::is_up) {
                continue;
            }
            self.nodes[number] = None;
            let guest = self.boot_one(lab, machine).with_context(|| format!("cannot bring {} up", machine.name))?;
            self.nodes[number] = Some(Node { guest, agent: None });
        }
        Ok(())
    }

    /// The guest of a node.
    pub fn guest(&mut self, node: usize) -> Result<&mut Guest> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut);
        Ok(&mut node.context("that node has no guest; boot it first")?.guest)
    }

    /// Runs a command of `baton` against the agent in a guest, and returns what it printed.
    pub fn command(&mut self, lab: &Lab, node: usize, arguments: &[&str]) -> Result<String> {
        let file = baton::configuration_file(lab, &lab.nodes[node]);
        let file = file.to_str().context("an odd path")?;
        self.guest(node)?.must(&[&["baton", "--config", file][..], arguments].concat())
    }

    /// Whether the agent in a guest runs.
    pub fn runs(&mut self, node: usize) -> Result<bool> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut).context("that node has no guest")?;
        let agent = node.agent.context("that guest has no agent yet")?;
        Ok(node.guest.look(agent)?.running)
    }

    /// What the agent in a guest has written so far.
    pub fn log(&mut self, node: usize) -> Result<String> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut).context("that node has no guest")?;
        let agent = node.agent.context("that guest has no agent yet")?;
        Ok(node.guest.look(agent)?.output)
    }

    fn boot_one(&mut self, lab: &Lab, machine: &Machine) -> Result<Guest> {
        let mut spec = Spec::new(&machine.name, &self.image.kernel().clone(), self.initramfs(lab)?);
        spec.memory_mib = self.memory_mib;
        spec.nice = NICE;
        spec.nics = nics(lab, machine);
        for (number, mib) in std::iter::once(&OWN_DISK_MIB).chain(&self.disks_mib).enumerate() {
            let disk = lab.home().path().join(format!("{}.disk{number}", machine.name));
            if !disk.exists() {
                File::create_new(&disk)?.set_len(mib << 20)?;
                if number == 0 {
                    output(Command::new("mkfs.ext4").arg("-q").arg(&disk))?;
                }
            }
            spec.disks.push(disk);
        }
        eprintln!("vm: {} boots {}", machine.name, spec.kernel.release);
        let mut guest = Guest::boot(lab.home(), &machine.ns, &spec)?;
        guest.shell(&preparation(lab, machine))?;
        for file in self.baton.files(lab, machine) {
            let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
            guest.write(&file, &text, fs::metadata(&file)?.permissions().mode() & 0o777)?;
        }
        let number = lab.node(&machine.name).unwrap_or_default().to_string();
        let vips = Lab::vips().map(|vip| vip.to_string());
        guest.start(&["/init", "respond", &number, &vips[0], &vips[1]])?;
        let setup = format!("NODE={}\n{}", machine.name, self.setup);
        let done = guest.run_for(&["sh", "-e", "-c", &setup], "", SETUP_LIMIT)?;
        if !done.success() {
            bail!("the guest could not be set up ({}):\n{}{}", done.ending(), done.stdout, done.stderr);
        }
        Ok(guest)
    }

    /// The image, written when the first guest boots.
    fn initramfs(&mut self, lab: &Lab) -> Result<PathBuf> {
        if let Some(file) = &self.initramfs {
            return Ok(file.clone());
        }
        let file = lab.home().path().join("initramfs");
        self.image.write(&file)?;
        self.initramfs = Some(file.clone());
        Ok(file)
    }

    /// The statuses of all agents that answer, the arbiter's among them.
    fn statuses(&mut self, lab: &Lab) -> Result<Vec<Value>> {
        let mut statuses = self.baton.statuses(lab)?;
        for (node, machine) in self.nodes.iter_mut().zip(&lab.nodes) {
            if let Some(node) = node.as_mut().filter(|node| node.agent.is_some())
                && node.is_up()
                && let Ok(answer) = node.guest.ask_socket(&baton::socket(lab, machine), baton::ASK_STATUS)
                && !baton::is_forming(&answer)
            {
                statuses.push(baton::status_in(&answer)?);
            }
        }
        Ok(statuses)
    }
}

impl Node {
    fn is_up(&mut self) -> bool {
        self.guest.machine().is_running()
    }
}

/// The devices of a guest, in the order of the lab's networks.
fn nics(lab: &Lab, machine: &Machine) -> Vec<Nic> {
    let mac = |network: &str| match network.strip_prefix("bp").and_then(|number| number.parse().ok()) {
        Some(number) => backplane_mac(number, machine.id),
        None => machine.front_mac,
    };
    lab.networks().iter().map(|network| Nic { tap: wire_end(&machine.name, network), mac: mac(network) }).collect()
}

/// Lines of shell that make a guest a machine of the lab: devices with their names and addresses, and the agent's folder.
fn preparation(lab: &Lab, machine: &Machine) -> String {
    let mut links = String::from("link set lo up\n");
    let mut device = |number: usize, name: &str, addresses: &[String]| {
        links.push_str(&format!("link set eth{number} name {name}\nlink set {name} up\n"));
        addresses.iter().for_each(|address| links.push_str(&format!("address add {address} dev {name}\n")));
    };
    let front = machine.front.map(|(v4, v6)| vec![format!("{v4}/24"), format!("{v6}/64 nodad")]);
    device(0, &format!("{FRONT}0"), &front.unwrap_or_default());
    for (number, (name, address)) in lab.backplanes().iter().zip(&machine.backplane).enumerate() {
        device(number + 1, name, &[format!("{address}/24")]);
    }
    let folder = Baton::folder(lab, machine);
    let folder = folder.display();
    // By its path: busybox's shell has an `ip` of its own, which knows less.
    format!(
        "/usr/bin/ip -batch - <<END\n{links}END\n\
         mkdir -p {folder}\n\
         mount -t ext4 /dev/vda {folder}\n\
         mkdir -p {folder}/data {folder}/run {folder}/bpf\n\
         mount -t bpf bpf {folder}/bpf\n"
    )
}

impl System for Cluster {
    fn name(&self) -> &str {
        "baton in guests"
    }

    fn profile(&self) -> &str {
        self.baton.profile()
    }

    fn period(&self) -> Duration {
        self.baton.period()
    }

    fn lease(&self) -> Option<Duration> {
        self.baton.lease()
    }

    /// A takeover with storage runs some twenty programs, one after the other: under emulation, beside other work, that takes minutes.
    fn patience(&self) -> Duration {
        SETUP_LIMIT
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.boot(lab)?;
        self.baton.start(lab)?;
        for (node, machine) in self.nodes.iter_mut().flatten().zip(&lab.nodes) {
            if let Some(agent) = node.agent
                && node.guest.look(agent)?.running
            {
                continue;
            }
            let file = baton::configuration_file(lab, machine);
            let words = ["baton", "--config", file.to_str().context("an odd path")?, "agent", "--name", &machine.name];
            node.agent = Some(node.guest.start(&words)?);
        }
        Ok(())
    }

    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        if self.looked.is_some_and(|looked| looked.elapsed() < LOOK_EVERY) {
            return Ok(false);
        }
        self.looked = Some(Instant::now());
        Ok(baton::agreed(&self.statuses(lab)?, lab.voters().count()))
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        Ok(baton::newest_owner(&self.statuses(lab)?, lab))
    }

    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.nodes.get_mut(node)?.as_mut().map(|node| node.guest.machine())
    }

    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        self.baton.arbiter_process()
    }

    fn guests(&mut self) -> Option<&mut Cluster> {
        Some(self)
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        self.command(lab, from, &["move", "--no-wait", baton::GROUP, &lab.nodes[to].name]).map(drop)
    }

    fn wedge(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("threads of an agent in a guest cannot be stopped one by one")
    }

    fn takeovers(&mut self, lab: &Lab) -> Result<u64> {
        baton::newest_epoch(&self.statuses(lab)?)
    }

    /// The tables of the gates are in the guests' kernels.
    fn tenures(&mut self, _lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        Ok(None)
    }

    fn logs(&mut self) -> String {
        let mut logs = self.baton.logs();
        for number in 0..self.nodes.len() {
            let log = self.log(number).unwrap_or_else(|error| format!("{error:#}"));
            logs.push_str(&format!("--- agent of node {number} in its guest\n{log}\n"));
        }
        logs
    }

    fn stop(&mut self) -> Result<()> {
        self.nodes.clear();
        self.baton.stop()
    }
}
