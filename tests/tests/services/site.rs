//! A site: two machines that run an example as an administrator installs it, a client, and what goes wrong there.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use baton_lab::{
    baton::{Baton, GROUP, Profile},
    booted::Booted,
    disk::{Disk, Reservation},
    gates,
    managed::Managed,
    records,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};
use baton_telemetry::record::PhaseName;

use super::{LIMIT, example};

/// Between two probes of the VIP: the services have clients of their own.
const PROBED_NS: u64 = 5_000_000;
/// systemd starts a killed agent again after a second; here only once another node has its group.
const LATER_FILE: &str = "/etc/systemd/system/baton.service.d/later.conf";
const LATER: &str = "[Service]\nRestartSec=5s\n";
/// How long a program on the client may take, s: one that waits for a dead server is asked again.
const ASK_S: &str = "20";

/// The machines.
pub struct Site {
    pub scene: Scene,
    _reservation: Option<Reservation>,
}

impl Site {
    /// Runs an example on two nodes and an arbiter. `install` puts on each machine what the example presupposes; a disk is there for
    /// all, at its path.
    pub fn open(file: &str, disk: Option<(&Disk, &str)>, install: impl FnOnce(Managed) -> Managed) -> Result<Self> {
        Self::of(Spec::usual(file.trim_end_matches(".toml")), file, disk, install)
    }

    /// The same on other machines.
    pub fn of(
        spec: Spec,
        file: &str,
        disk: Option<(&Disk, &str)>,
        install: impl FnOnce(Managed) -> Managed,
    ) -> Result<Self> {
        // A lease that outlasts the stalls of a busy machine, and is over before a killed agent is back.
        let profile = Profile::custom(Duration::from_millis(50), Duration::from_millis(1_500));
        let agents = Baton::new(profile, gates::INSPECT);
        let plugged = disk.map(|(disk, path)| disk.plugged_as(path)).unwrap_or_default();
        let agents = Managed::new(example::agents(file, agents)?).with_file(LATER_FILE, LATER);
        let agents = install(agents.with_additions(&plugged));
        let scene = Scene::new(spec, Box::new(agents), PROBED_NS)?;
        let reservation = disk.map(|(disk, path)| disk.reserve(&scene.lab, path)).transpose()?;
        Ok(Self { scene, _reservation: reservation })
    }

    /// The node that serves, once all is well.
    pub fn owner(&mut self) -> Result<usize> {
        self.scene.steady(LIMIT)
    }

    /// The way into a node.
    pub fn node(&self, node: usize) -> Result<Booted> {
        Booted::of(&self.scene.lab, &self.scene.lab.nodes[node])
    }

    /// The node's name, which is its host name too.
    pub fn name(&self, node: usize) -> &str {
        &self.scene.lab.nodes[node].name
    }

    /// What a program on the client prints; nothing when it fails, or does not end.
    pub fn ask(&self, words: &[&str]) -> Result<Option<String>> {
        let mut command = self.scene.lab.client()?.ns.command("timeout");
        let output = command.arg(ASK_S).args(words).output().with_context(|| format!("cannot run {words:?}"))?;
        let said = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        Ok(output.status.success().then_some(said))
    }

    /// Waits until a program on the client prints this.
    pub fn answers(&mut self, words: &[&str], expected: &str) -> Result<()> {
        let mut last = None;
        let heard = wait::until(LIMIT, expected, || {
            last = self.ask(words)?;
            Ok(last.as_deref() == Some(expected))
        });
        heard.with_context(|| format!("{words:?} said {last:?}\n{}", self.scene.system.logs()))
    }

    /// Waits until a program on the client prints the name of a node.
    pub fn answers_from(&mut self, words: &[&str], node: usize) -> Result<()> {
        let name = self.name(node).to_owned();
        self.answers(words, &name)
    }

    /// Where orders are given: on the arbiter, or on the first node where there is none.
    fn desk(&self) -> Result<&Machine> {
        self.scene.lab.arbiter.as_ref().or(self.scene.lab.nodes.first()).context("the lab has machines")
    }

    /// A planned move to the other node, until that one serves.
    pub fn move_from(&mut self, owner: usize) -> Result<usize> {
        self.move_to(1 - owner)?;
        Ok(1 - owner)
    }

    /// A planned move to a node, until that one serves.
    pub fn move_to(&mut self, target: usize) -> Result<()> {
        let name = self.name(target).to_owned();
        let moved = Baton::move_group(&self.scene.lab, self.desk()?, &[GROUP, &name]);
        moved.with_context(|| self.scene.system.logs())?;
        ensure!(self.owner()? == target, "the group went back by itself");
        Ok(())
    }

    /// A node is cut off all networks, and its agent is killed together with a program; systemd starts the agent again.
    pub fn crash(&mut self, node: usize, program: &str) -> Result<()> {
        let lab = &self.scene.lab;
        lab.wires().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.node(node)?.run(&["systemctl", "kill", "--signal=KILL", "baton"])?;
        self.node(node)?.run(&["pkill", "-KILL", "--exact", program]).map(drop)
    }

    /// The owner's agent dies, and what it started lives, until systemd has started another agent, which stops it. Returns who serves
    /// then.
    pub fn kill_agent(&mut self, owner: usize) -> Result<usize> {
        let epoch = self.scene.system.takeovers(&self.scene.lab)?;
        self.scene.system.kill(owner)?;
        let Scene { system, lab, .. } = &mut self.scene;
        wait::until(LIMIT, "a takeover", || Ok(system.takeovers(lab)? > epoch))?;
        self.owner()
    }

    /// The power of a node fails. Its storage takes no more writes from that instant, nothing of it runs, and nobody hears it.
    pub fn cut_power(&mut self, node: usize, mounted: Option<&str>) -> Result<()> {
        let (lab, root) = (&self.scene.lab, self.node(node)?.root());
        if let Some(folder) = mounted {
            Disk::cut(&root.join(folder.trim_start_matches('/')))?;
        }
        lab.wires().cut_off(&lab.nodes[node].name, &lab.networks())?;
        self.scene.system.process(node).context("the machine runs")?.kill()
    }

    /// An operator says that a node is off, once the group waits for that. It is refused while the node is heard.
    pub fn confirm_off(&mut self, node: usize) -> Result<()> {
        let name = self.name(node).to_owned();
        wait::until(LIMIT, "the word that a node is off to be taken", || {
            let order = ["fence", "confirm", &name, "--group", GROUP];
            Ok(Baton::command(&self.scene.lab, self.desk()?, &order).is_ok())
        })
    }

    /// Asserts in which order the owner started the group, by its flight record.
    pub fn started_in_order(&self, owner: usize, names: &[&str]) -> Result<()> {
        let (lab, machine) = (&self.scene.lab, &self.scene.lab.nodes[owner]);
        // A record is there once all of it has been told, the first packet of a client included.
        let record = wait::until_some(LIMIT, "the record of the start", || {
            Ok(records::of(lab, machine)?.into_iter().rfind(|r| r.at(PhaseName::Started).is_some()))
        })?;
        let started = record.phases.iter().filter(|p| p.phase == PhaseName::ResourceStarted);
        let started: Vec<&str> = started.filter_map(|p| p.detail.strip_prefix("web/")).collect();
        ensure!(started == names, "started in this order: {started:?}");
        Ok(())
    }
}
