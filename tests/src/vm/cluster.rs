//! Baton in guests: nodes that each have their own kernel, clock, disks and power.
//!
//! The networks, arbiter, clients and observers belong to a lab whose spec sets `guests`, and the
//! arbiter's agent runs on the host. An agent's files have the same paths in its guest as on the
//! host. They are on the guest's first disk, so they survive a power failure.
//!
//! In the [`System`] implementation, killing a member cuts its machine's power.
//! [`Scene::pause`] pauses its machine.

use std::{
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use baton_telemetry::{event::Event, record::FailoverRecord};
use serde_json::Value;

use super::{
    debian::output,
    guest::{Guest, Spec},
    image::Image,
    network::{Nic, VIRTIO},
};
use crate::{
    baton::{self, Baton, Profile},
    keepalived::Keepalived,
    overlap::Tenure,
    process::Proc,
    scene::Scene,
    sites::Trait,
    system::System,
    topology::{CLIENT_NETWORK, Lab, Machine, backplane_mac, bridge_port},
    wait,
};

/// The kernel modules that the agent needs. An installed system loads them automatically.
const MODULES: [&str; 5] = ["tun", "sch_ingress", "cls_bpf", "tcp_diag", "udp_diag"];
/// The size of the disk for the agent's files.
const OWN_DISK_MIB: u64 = 64;
const SETUP_TIMEOUT: Duration = Duration::from_secs(300);
/// Guests take precedence over other work on the host, because a stall longer than the lease would
/// act as a fault.
const NICE: i8 = -10;
const BUSIEST_THREADS: &str =
    "cat /proc/uptime; cat /proc/[0-9]*/task/*/stat | awk '{ print ($14 + $15) / 100, $2 }' | sort -rn | head -n 8";
/// The minimum time between two readiness checks, because a status query is expensive for a guest.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the timing for tests of behavior rather than speed. The lease is long enough that a
/// stall of a loaded host causes no failover.
pub fn profile() -> Profile {
    Profile::custom(Duration::from_millis(100), Duration::from_millis(1_500))
}

/// Waits until the content of a file in a guest equals `expected`, ignoring differences in
/// whitespace.
pub fn wait_for_file_content(
    scene: &mut Scene,
    node: usize,
    file: &str,
    expected: &str,
    timeout: Duration,
) -> Result<()> {
    let mut last = String::new();
    let done = wait::until(timeout, "the expected file content in a guest", || {
        let guests = scene.system.guests().context("the nodes are not guests")?;
        last = guests.guest(node)?.shell(&format!("cat {file} || true"))?;
        Ok(last.split_whitespace().collect::<Vec<_>>().join(" ") == expected)
    });
    done.with_context(|| format!("the file contains {last:?}; the members' logs:\n{}", scene.system.logs()))
}

/// Waits for the new owner's record of the failover from `old_owner`. Clients are served before it is published.
pub fn last_failover(scene: &mut Scene, old_owner: usize, new_owner: usize) -> Result<FailoverRecord> {
    let Scene { system, lab, .. } = scene;
    let guests = system.guests().context("the nodes are not guests")?;
    wait::until_some(Duration::from_secs(240), "the new owner to record the failover", || {
        let events = guests.command(lab, new_owner, &["events", "--failovers", "--json"])?;
        let Some(last) = events.lines().last() else { return Ok(None) };
        let event: Event = serde_json::from_str(last).context("invalid event")?;
        let record = event.failover().context("the event is not a failover")?;
        Ok((record.from.as_ref() == Some(&lab.nodes[old_owner].name)).then(|| record.clone()))
    })
}

/// Renders a record with indentation, for use within longer output.
pub fn indented(record: &FailoverRecord) -> String {
    record.render().lines().map(|line| format!("    {line}\n")).collect()
}

/// The guests of a lab with their agents, and the arbiter's agent.
pub struct Cluster {
    baton: Baton,
    /// What the guests run in place of the agents.
    keepalived: Option<Keepalived>,
    image: Image,
    initramfs: Option<PathBuf>,
    memory_mib: u32,
    disks_mib: Vec<u64>,
    setup: String,
    nodes: Vec<Option<Node>>,
    last_poll: Option<Instant>,
}

/// A guest, and the job number of its agent.
struct Node {
    guest: Guest,
    agent: Option<usize>,
}

impl Cluster {
    /// Runs the agents of `baton` in guests that boot `image`. Baton's own dependencies are added
    /// to the image.
    pub fn new(baton: Baton, mut image: Image) -> Result<Self> {
        image.modules(&MODULES).binary("/usr/bin/baton", &Baton::binary()?)?.program("ip")?;
        let (disks_mib, setup, nodes) = (Vec::new(), String::new(), Vec::new());
        Ok(Self {
            baton,
            keepalived: None,
            image,
            initramfs: None,
            memory_mib: 512,
            disks_mib,
            setup,
            nodes,
            last_poll: None,
        })
    }

    /// Runs keepalived in place of the agents, as a control.
    pub fn running_keepalived(mut self, keepalived: Keepalived) -> Result<Self> {
        self.image.program("keepalived")?;
        self.keepalived = Some(keepalived);
        Ok(self)
    }

    /// Gives each node additional blank disks of these sizes in MiB, starting at `/dev/vdb`.
    #[must_use]
    pub fn with_disks(mut self, mib: &[u64]) -> Self {
        mib.clone_into(&mut self.disks_mib);
        self
    }

    /// Sets the memory of each guest in MiB.
    #[must_use]
    pub fn with_memory(mut self, mib: u32) -> Self {
        self.memory_mib = mib;
        self
    }

    /// Sets a shell script that runs in a guest after each boot, before its agent starts. `$NODE`
    /// is the node's name.
    #[must_use]
    pub fn with_setup_script(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.setup);
        self
    }

    /// Boots the guests that are not running without starting their agents, so that a test can
    /// prepare them.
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

    /// Returns the guest of a node.
    pub fn guest(&mut self, node: usize) -> Result<&mut Guest> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut);
        Ok(&mut node.context("that node has no guest; boot it first")?.guest)
    }

    /// Runs a `baton` command against the agent in a guest, and returns its standard output.
    pub fn command(&mut self, lab: &Lab, node: usize, arguments: &[&str]) -> Result<String> {
        let file = baton::configuration_file(lab, &lab.nodes[node]);
        let file = file.to_str().context("the path is not valid UTF-8")?;
        self.guest(node)?.run_checked(&[&["baton", "--config", file][..], arguments].concat())
    }

    pub fn agent_is_running(&mut self, node: usize) -> Result<bool> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut).context("that node has no guest")?;
        let agent = node.agent.context("that guest has no agent yet")?;
        Ok(node.guest.job_status(agent)?.running)
    }

    /// Returns the output of the agent in a guest.
    pub fn log(&mut self, node: usize) -> Result<String> {
        let node = self.nodes.get_mut(node).and_then(Option::as_mut).context("that node has no guest")?;
        let agent = node.agent.context("that guest has no agent yet")?;
        Ok(node.guest.job_status(agent)?.output)
    }

    fn boot_one(&mut self, lab: &Lab, machine: &Machine) -> Result<Guest> {
        let mut spec = Spec::new(&machine.name, &self.image.kernel().clone(), self.initramfs(lab)?);
        spec.memory_mib = self.memory_mib;
        spec.nice = NICE;
        spec.nics = nics(lab, machine);
        for (number, mib) in std::iter::once(&OWN_DISK_MIB).chain(&self.disks_mib).enumerate() {
            let disk = lab.dir().path().join(format!("{}.disk{number}", machine.name));
            if !disk.exists() {
                File::create_new(&disk)?.set_len(mib << 20)?;
                if number == 0 {
                    output(Command::new("mkfs.ext4").arg("-q").arg(&disk))?;
                }
            }
            spec.disks.push(disk);
        }
        eprintln!("vm: {} boots {}", machine.name, spec.kernel.release);
        let mut guest = Guest::boot(lab.dir(), &machine.ns, &spec)?;
        guest.shell(&machine_setup_script(lab, machine))?;
        for file in self.baton.files(lab, machine) {
            let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
            guest.write(&file, &text, fs::metadata(&file)?.permissions().mode() & 0o777)?;
        }
        let number = lab.node(&machine.name).unwrap_or_default().to_string();
        let vips = Lab::vips().map(|vip| vip.to_string());
        guest.start(&["/init", "respond", &number, &vips[0], &vips[1]])?;
        let setup = format!("NODE={}\n{}", machine.name, self.setup);
        let done = guest.run_for(&["sh", "-e", "-c", &setup], "", SETUP_TIMEOUT)?;
        if !done.success() {
            bail!("the guest could not be set up ({}):\n{}{}", done.describe_exit(), done.stdout, done.stderr);
        }
        Ok(guest)
    }

    /// Returns the path of the initramfs, which is written on first use.
    fn initramfs(&mut self, lab: &Lab) -> Result<PathBuf> {
        if let Some(file) = &self.initramfs {
            return Ok(file.clone());
        }
        let file = lab.dir().path().join("initramfs");
        self.image.write(&file)?;
        self.initramfs = Some(file.clone());
        Ok(file)
    }

    /// Returns the statuses of all agents that respond, including the arbiter's.
    fn statuses(&mut self, lab: &Lab) -> Result<Vec<Value>> {
        let mut statuses = self.baton.statuses(lab)?;
        for (node, machine) in self.nodes.iter_mut().zip(&lab.nodes) {
            if let Some(node) = node.as_mut().filter(|node| node.agent.is_some())
                && node.is_up()
                && let Ok(response) = node.guest.socket_request(&baton::socket(lab, machine), baton::STATUS_REQUEST)
                && !baton::is_forming(&response)
            {
                statuses.push(baton::parse_status(&response)?);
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

/// Returns a guest's network interfaces, in the order of the lab's networks.
fn nics(lab: &Lab, machine: &Machine) -> Vec<Nic> {
    let mac = |network: &str| match network.strip_prefix("bp").and_then(|number| number.parse().ok()) {
        Some(number) => backplane_mac(number, machine.id),
        None => machine.client_mac,
    };
    let models = [(Trait::E1000e, "e1000e"), (Trait::Vmxnet3, "vmxnet3")];
    let model = models.into_iter().find(|(one, _)| lab.has(*one)).map_or(VIRTIO, |(_, model)| model);
    lab.networks()
        .iter()
        .map(|network| Nic { tap: bridge_port(&machine.name, network), mac: mac(network), model })
        .collect()
}

/// Returns a shell script that names and addresses a guest's interfaces, and mounts the agent's
/// directory.
fn machine_setup_script(lab: &Lab, machine: &Machine) -> String {
    let mut links = String::from("link set lo up\n");
    let mut add_interface = |number: usize, name: &str, addresses: &[String]| {
        links.push_str(&format!("link set eth{number} name {name}\nlink set {name} up\n"));
        addresses.iter().for_each(|address| links.push_str(&format!("address add {address} dev {name}\n")));
    };
    let client_addresses = machine.client_addresses.map(|(v4, v6)| vec![format!("{v4}/24"), format!("{v6}/64 nodad")]);
    add_interface(0, &format!("{CLIENT_NETWORK}0"), &client_addresses.unwrap_or_default());
    for (number, (name, address)) in lab.backplanes().iter().zip(&machine.backplane).enumerate() {
        add_interface(number + 1, name, &[format!("{address}/24")]);
    }
    let dir = Baton::dir(lab, machine);
    let dir = dir.display();
    // Use the absolute path, because busybox's shell has a built-in `ip` with fewer features.
    format!(
        "/usr/bin/ip -batch - <<END\n{links}END\n\
         mkdir -p {dir}\n\
         mount -t ext4 /dev/vda {dir}\n\
         mkdir -p {dir}/data {dir}/run {dir}/bpf\n\
         mount -t bpf bpf {dir}/bpf\n"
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
        if self.keepalived.is_some() { None } else { self.baton.lease() }
    }

    /// A failover with storage runs about twenty commands in sequence, which takes minutes under
    /// emulation on a busy host.
    fn failover_timeout(&self) -> Duration {
        SETUP_TIMEOUT
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.boot(lab)?;
        self.baton.start(lab)?;
        for (node, machine) in self.nodes.iter_mut().flatten().zip(&lab.nodes) {
            if let Some(agent) = node.agent
                && node.guest.job_status(agent)?.running
            {
                continue;
            }
            if let Some(keepalived) = &self.keepalived {
                let text = keepalived.configuration(lab, usize::from(machine.id - 1));
                node.guest.write(std::path::Path::new("/run/keepalived.conf"), &text, 0o644)?;
                let args = ["keepalived", "--dont-fork", "--vrrp", "--log-console", "--use-file=/run/keepalived.conf"];
                node.agent = Some(node.guest.start(&args)?);
                continue;
            }
            let file = baton::configuration_file(lab, machine);
            let args = [
                "baton",
                "--config",
                file.to_str().context("the path is not valid UTF-8")?,
                "agent",
                "--name",
                &machine.name,
            ];
            node.agent = Some(node.guest.start(&args)?);
        }
        Ok(())
    }

    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        if self.last_poll.is_some_and(|last_poll| last_poll.elapsed() < POLL_INTERVAL) {
            return Ok(false);
        }
        self.last_poll = Some(Instant::now());
        if self.keepalived.is_some() {
            // The first node has the higher priority, and preempts the second.
            let states = [self.log(0)?, self.log(1)?].map(|log| Keepalived::last_state(&log));
            return Ok(states == ["MASTER", "BACKUP"].map(|state| Some(state.to_owned())));
        }
        Ok(baton::is_converged(&self.statuses(lab)?, lab.voters().count()))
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

    fn pause(&mut self, _node: usize) -> Result<()> {
        bail!("use `Scene::pause` for a guest, because the wire observer must know about the pause")
    }

    fn hang(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("the hang fault is not supported for agents in guests")
    }

    fn failover_count(&mut self, lab: &Lab) -> Result<u64> {
        baton::newest_epoch(&self.statuses(lab)?)
    }

    /// Returns `None`, because the gate maps are in the guests' kernels.
    fn tenures(&mut self, _lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        Ok(None)
    }

    fn logs(&mut self) -> String {
        let mut logs = self.baton.logs();
        for number in 0..self.nodes.len() {
            let log = self.log(number).unwrap_or_else(|error| format!("{error:#}"));
            logs.push_str(&format!("--- agent of node {number} in its guest\n{log}\n"));
            // An emulated CPU is easily saturated, which explains many failures.
            if let Ok(threads) = self.guest(number).and_then(|guest| guest.run_checked(&["sh", "-c", BUSIEST_THREADS]))
            {
                logs.push_str(&format!("--- uptime of that guest, and the CPU seconds of its threads\n{threads}\n"));
            }
        }
        logs
    }

    fn stop(&mut self) -> Result<()> {
        self.nodes.clear();
        self.baton.stop()
    }
}
