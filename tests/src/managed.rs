//! Baton as its documentation installs it (docs/getting-started/install.md): every node has booted, and its systemd runs the shipped unit. The
//! arbiter's agent is the lab's own.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    baton::{Baton, configuration_file},
    booted::Booted,
    overlap::Tenure,
    process::Proc,
    system::System,
    topology::{Lab, Machine},
};

/// The unit, as the repository ships it.
pub const UNIT: &str = include_str!("../../config/baton.service");

/// A package that installs the agent.
#[derive(Clone, Debug)]
pub struct Package {
    /// The .deb or .rpm.
    pub file: PathBuf,
    /// The root of a machine that has nothing of Baton's.
    pub root: PathBuf,
}

/// Installs a .deb or .rpm on a machine, in place of an earlier version that it has, and hands back what was said.
pub fn install(booted: &Booted, package: &Path) -> Result<String> {
    let bytes = fs::read(package).with_context(|| format!("cannot read {}", package.display()))?;
    booted.write("/root/package", 0o644, bytes)?;
    // The roots are Debian's, where rpm finds none of what a package needs.
    let installer: &[&str] = if is_rpm(package) { &["rpm", "--upgrade", "--nodeps"] } else { &["dpkg", "--install"] };
    booted.run(&[installer, &["/root/package"]].concat())
}

/// Whether a package is one of Red Hat's kind.
pub fn is_rpm(package: &Path) -> bool {
    package.extension().is_some_and(|extension| extension == "rpm")
}

/// Agents under systemd.
pub struct Managed {
    baton: Baton,
    files: Vec<(String, String)>,
    /// What is started before the agent, as if it were enabled.
    enabled: Vec<String>,
    additions: String,
    package: Option<Package>,
    machines: Vec<(Proc, Booted)>,
}

impl Managed {
    /// The same agents, but under systemd. What `baton` says of HAProxy and of programs is for agents of the lab's own: say it by
    /// [`Baton::with_resources`] and [`Managed::with_file`].
    pub fn new(baton: Baton) -> Self {
        Self {
            baton: baton.managed(),
            files: Vec::new(),
            enabled: Vec::new(),
            additions: String::new(),
            package: None,
            machines: Vec::new(),
        }
    }

    /// A file on every node.
    #[must_use]
    pub fn with_file(mut self, path: &str, text: &str) -> Self {
        self.files.push((path.to_owned(), text.to_owned()));
        self
    }

    /// A unit that runs on every node from its boot on.
    #[must_use]
    pub fn with_enabled(mut self, unit: &str) -> Self {
        self.enabled.push(unit.to_owned());
        self
    }

    /// Further lines of the script of [`Booted::boot`].
    #[must_use]
    pub fn with_additions(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.additions);
        self
    }

    /// The nodes have what this package installs.
    #[must_use]
    pub fn installed_by(mut self, package: Package) -> Self {
        self.package = Some(package);
        self
    }

    /// Puts program and unit in place; neither starts by that.
    fn install(&self, booted: &Booted) -> Result<()> {
        let Some(package) = &self.package else {
            booted.write("/usr/bin/baton", 0o755, fs::read(Baton::program()?)?)?;
            return booted.write("/etc/systemd/system/baton.service", 0o644, UNIT);
        };
        let said = install(booted, &package.file)?;
        ensure!(said.contains("baton cluster init"), "it does not say what comes next:\n{said}");
        ensure!(
            booted.property("baton", "ActiveState")? == "inactive",
            "a machine without a configuration runs an agent"
        );
        Ok(())
    }

    fn boot(&self, lab: &Lab, machine: &Machine) -> Result<(Proc, Booted)> {
        let folder = Baton::folder(lab, machine);
        // The lab reads the tables of the gates there.
        let additions = format!("mount --bind {}/bpf sys/fs/bpf\n{}", folder.display(), self.additions);
        let base = self.package.as_ref().map_or(Path::new("/"), |package| &package.root);
        let (process, booted) = Booted::boot(lab, machine, base, &additions)?;

        self.install(&booted)?;
        booted.write("/etc/baton/cluster.key", 0o600, fs::read(lab.home().path().join("cluster.key"))?)?;
        booted.write("/etc/baton/baton.toml", 0o644, documented(lab, machine)?)?;
        for (path, text) in &self.files {
            booted.write(path, 0o644, text)?;
        }
        booted.run(&["systemctl", "daemon-reload"])?;

        // The lab talks to the agent where one of its own would be.
        let run = folder.join("run");
        fs::remove_dir(&run)?;
        symlink(booted.root().join("run/baton"), run)?;
        for unit in &self.enabled {
            booted.run(&["systemctl", "start", unit])?;
        }
        Ok((process, booted))
    }

    /// Sends a signal to the agent itself.
    fn signal(&self, node: usize, signal: &str) -> Result<()> {
        let (_, machine) = self.machines.get(node).context("that machine has not booted")?;
        machine.run(&["systemctl", "kill", "--kill-whom=main", "--signal", signal, "baton"]).map(drop)
    }
}

/// The configuration with the places that the documentation has.
fn documented(lab: &Lab, machine: &Machine) -> Result<String> {
    let mut text = fs::read_to_string(configuration_file(lab, machine))?;
    let folder = Baton::folder(lab, machine);
    let places = [
        (folder.join("data"), "/var/lib/baton"),
        (folder.join("run"), "/run/baton"),
        (folder.join("bpf"), "/sys/fs/bpf"),
        (lab.home().path().join("cluster.key"), "/etc/baton/cluster.key"),
    ];
    for (place, documented) in places {
        let place = place.to_string_lossy().into_owned();
        ensure!(text.contains(&place), "the configuration does not name {place}");
        text = text.replace(&place, documented);
    }
    Ok(text)
}

impl System for Managed {
    fn name(&self) -> &str {
        "baton"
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

    fn patience(&self) -> Duration {
        self.baton.patience()
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.baton.start(lab)?;
        for (node, machine) in lab.nodes.iter().enumerate() {
            if node == self.machines.len() {
                let booted = self.boot(lab, machine)?;
                self.machines.push(booted);
            }
            self.machines[node].1.run(&["systemctl", "start", "baton"])?;
        }
        Ok(())
    }

    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        self.baton.ready(lab)
    }

    fn settled(&mut self, lab: &Lab) -> Result<bool> {
        self.baton.settled(lab)
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        self.baton.owner(lab)
    }

    /// The whole machine.
    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.machines.get_mut(node).map(|(process, _)| process)
    }

    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        self.baton.arbiter_process()
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        self.baton.planned_move(lab, from, to)
    }

    fn wedge(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("agents under systemd are not frozen in part")
    }

    fn takeovers(&mut self, lab: &Lab) -> Result<u64> {
        self.baton.takeovers(lab)
    }

    fn tenures(&mut self, lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        self.baton.tenures(lab)
    }

    fn logs(&mut self) -> String {
        let journals = self.machines.iter().map(|(process, machine)| {
            format!("--- {}\n{}\n{}\n", process.name(), process.output(), machine.journal("*"))
        });
        journals.collect::<String>() + &self.baton.logs()
    }

    fn stop(&mut self) -> Result<()> {
        for (process, machine) in &mut self.machines {
            // One whose power was cut has nothing to stop.
            if process.is_running() {
                machine.run(&["systemctl", "stop", "baton"])?;
            }
        }
        self.machines.clear();
        self.baton.stop()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        self.signal(node, "KILL")
    }

    fn pause(&mut self, node: usize) -> Result<()> {
        self.signal(node, "STOP")
    }

    fn resume(&mut self, node: usize) -> Result<()> {
        self.signal(node, "CONT")
    }
}
