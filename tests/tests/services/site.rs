//! The fixture of the service tests: machines that run a shipped example, a client, and fault
//! injection.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    booted::Booted,
    disk::{Disk, Reservation},
    managed::Managed,
    records,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};
use baton_telemetry::record::PhaseName;

use super::{TIMEOUT, example};

/// The VIP is probed less often than usual, because the services have their own clients.
const PROBE_INTERVAL_NS: u64 = 5_000_000;
/// Delays systemd's restart of a killed agent, normally one second, until its group has failed
/// over.
const RESTART_DELAY_FILE: &str = "/etc/systemd/system/baton.service.d/later.conf";
const RESTART_DELAY: &str = "[Service]\nRestartSec=5s\n";
/// The timeout of a client command, so that one that waits for a dead server can be retried.
const CLIENT_TIMEOUT_SECONDS: &str = "20";

pub struct Site {
    pub scene: Scene,
    _reservation: Option<Reservation>,
}

impl Site {
    /// Runs an example on two nodes and an arbiter. `install` adds the example's prerequisites to
    /// each machine, and `disk` is attached to all machines at the given path.
    pub fn open(file: &str, disk: Option<(&Disk, &str)>, install: impl FnOnce(Managed) -> Managed) -> Result<Self> {
        Self::with_spec(Spec::standard(file.trim_end_matches(".toml")), &example::shipped(file)?, disk, install)
    }

    /// Like [`Self::open`], but with another topology and the text of an example.
    pub fn with_spec(
        spec: Spec,
        text: &str,
        disk: Option<(&Disk, &str)>,
        install: impl FnOnce(Managed) -> Managed,
    ) -> Result<Self> {
        // The lease outlasts the stalls of a busy machine, and expires before a killed agent
        // restarts.
        let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
        let agents = Baton::new(profile);
        let plugged = disk.map(|(disk, path)| disk.device_node_script(path)).unwrap_or_default();
        let agents = Managed::new(example::with_group(text, agents)?).with_file(RESTART_DELAY_FILE, RESTART_DELAY);
        let agents = install(agents.with_additions(&plugged));
        let scene = Scene::builder(spec)?.probe_every(PROBE_INTERVAL_NS).start(Box::new(agents))?;
        let reservation = disk.map(|(disk, path)| disk.reserve(&scene.lab, path)).transpose()?;
        Ok(Self { scene, _reservation: reservation })
    }

    /// Waits until the cluster is stable, and returns the owner.
    pub fn owner(&mut self) -> Result<usize> {
        self.scene.wait_until_steady(TIMEOUT)
    }

    /// Returns a handle for running commands on a node.
    pub fn node(&self, node: usize) -> Result<Booted> {
        Booted::of(&self.scene.lab, &self.scene.lab.nodes[node])
    }

    /// Returns a node's name, which is also its host name.
    pub fn name(&self, node: usize) -> &str {
        &self.scene.lab.nodes[node].name
    }

    /// Runs a command on the client and returns its output, or `None` if it fails or times out.
    pub fn run_on_client(&self, arguments: &[&str]) -> Result<Option<String>> {
        let mut command = self.scene.lab.client()?.ns.command("timeout");
        let output = command
            .arg(CLIENT_TIMEOUT_SECONDS)
            .args(arguments)
            .output()
            .with_context(|| format!("cannot run {arguments:?}"))?;
        let stdout = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        Ok(output.status.success().then_some(stdout))
    }

    /// Waits until a command on the client prints `expected`.
    pub fn wait_for_output(&mut self, arguments: &[&str], expected: &str) -> Result<()> {
        let mut last = None;
        let result = wait::until(TIMEOUT, expected, || {
            last = self.run_on_client(arguments)?;
            Ok(last.as_deref() == Some(expected))
        });
        result.with_context(|| format!("{arguments:?} printed {last:?}\n{}", self.scene.system.logs()))
    }

    /// Waits until a command on the client prints the name of `node`.
    pub fn wait_for_node_name(&mut self, arguments: &[&str], node: usize) -> Result<()> {
        let name = self.name(node).to_owned();
        self.wait_for_output(arguments, &name)
    }

    /// Returns the machine that runs commands: the arbiter if there is one, otherwise the first
    /// node.
    fn admin_host(&self) -> Result<&Machine> {
        self.scene.lab.arbiter.as_ref().or(self.scene.lab.nodes.first()).context("the lab has no machines")
    }

    /// Moves the group to the other node and waits until it serves.
    pub fn move_from(&mut self, owner: usize) -> Result<usize> {
        self.move_to(1 - owner)?;
        Ok(1 - owner)
    }

    /// Moves the group to `target` and waits until it serves.
    pub fn move_to(&mut self, target: usize) -> Result<()> {
        let name = self.name(target).to_owned();
        let moved = Baton::move_group(&self.scene.lab, self.admin_host()?, GROUP, &name, &[]);
        moved.with_context(|| self.scene.system.logs())?;
        ensure!(self.owner()? == target, "the group failed back automatically");
        Ok(())
    }

    /// Cuts a node off from all networks, and kills its agent and `program`. systemd restarts the
    /// agent.
    pub fn crash(&mut self, node: usize, program: &str) -> Result<()> {
        let lab = &self.scene.lab;
        lab.network_faults().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.node(node)?.run(&["systemctl", "kill", "--signal=KILL", "baton"])?;
        self.node(node)?.run(&["sh", "-c", "pkill -KILL --exact $0 || true", program]).map(drop)
    }

    /// Kills the owner's agent and returns the next owner. The resources keep running until systemd
    /// starts a new agent, which stops them.
    pub fn kill_agent(&mut self, owner: usize) -> Result<usize> {
        let epoch = self.scene.system.failover_count(&self.scene.lab)?;
        self.scene.system.kill(owner)?;
        let Scene { system, lab, .. } = &mut self.scene;
        wait::until(TIMEOUT, "a takeover", || Ok(system.failover_count(lab)? > epoch))?;
        self.owner()
    }

    /// Simulates a power failure: the node's storage accepts no more writes, its links are cut, and
    /// all its processes are killed.
    pub fn cut_power(&mut self, node: usize, mounted: Option<&str>) -> Result<()> {
        let (lab, root) = (&self.scene.lab, self.node(node)?.root());
        if let Some(dir) = mounted {
            Disk::cut_power(&root.join(dir.trim_start_matches('/')))?;
        }
        lab.network_faults().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.scene.system.process(node).context("the machine is not running")?.kill()
    }

    /// Confirms manually that a node is off.
    pub fn confirm_off(&self, node: usize) -> Result<()> {
        Baton::confirm_fence(&self.scene.lab, self.admin_host()?, self.name(node))
    }

    /// Checks the order in which the owner started the resources, using its flight recorder.
    pub fn assert_start_order(&self, owner: usize, names: &[&str]) -> Result<()> {
        let (lab, machine) = (&self.scene.lab, &self.scene.lab.nodes[owner]);
        // The record appears only when all phases are known, including the first client packet.
        let record = wait::until_some(TIMEOUT, "the record of the start", || {
            Ok(records::of(lab, machine)?.into_iter().rfind(|r| r.at(PhaseName::Started).is_some()))
        })?;
        let started = record.phases.iter().filter(|p| p.phase == PhaseName::ResourceStarted);
        let started: Vec<&str> = started.filter_map(|p| p.detail.strip_prefix("web/")).collect();
        ensure!(started.starts_with(names), "started in this order: {started:?}");
        Ok(())
    }
}
