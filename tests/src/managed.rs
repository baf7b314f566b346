//! Baton installed as docs/getting-started/install.md describes. Every node boots systemd and runs
//! the shipped unit. The lab starts the arbiter's agent directly.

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

/// The shipped systemd unit.
pub const UNIT: &str = include_str!("../../config/baton.service");

/// A package that installs the agent.
#[derive(Clone, Debug)]
pub struct Package {
    /// The .deb or .rpm file.
    pub file: PathBuf,
    /// A root filesystem on which Baton is not installed.
    pub root: PathBuf,
}

/// Installs or upgrades a .deb or .rpm on a machine, and returns the installer's output.
pub fn install(booted: &Booted, package: &Path) -> Result<String> {
    let bytes = fs::read(package).with_context(|| format!("cannot read {}", package.display()))?;
    booted.write("/root/package", 0o644, bytes)?;
    // The root filesystems are Debian's, so rpm cannot find the package's dependencies.
    let installer: &[&str] = if is_rpm(package) { &["rpm", "--upgrade", "--nodeps"] } else { &["dpkg", "--install"] };
    booted.run(&[installer, &["/root/package"]].concat())
}

pub fn is_rpm(package: &Path) -> bool {
    package.extension().is_some_and(|extension| extension == "rpm")
}

/// Agents under systemd.
pub struct Managed {
    baton: Baton,
    files: Vec<(String, String)>,
    /// The units to start before the agent, as if they were enabled.
    enabled: Vec<String>,
    additions: String,
    package: Option<Package>,
    machines: Vec<(Proc, Booted)>,
}

impl Managed {
    /// Runs the agents of `baton` under systemd.
    ///
    /// [`Baton::with_haproxy`] and [`Baton::with_script`] apply only to agents that the lab starts
    /// directly. Use [`Baton::with_resources`] and [`Managed::with_file`] instead.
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

    /// Creates a file on every node.
    #[must_use]
    pub fn with_file(mut self, path: &str, text: &str) -> Self {
        self.files.push((path.to_owned(), text.to_owned()));
        self
    }

    /// Starts a unit on every node after it boots.
    #[must_use]
    pub fn with_enabled(mut self, unit: &str) -> Self {
        self.enabled.push(unit.to_owned());
        self
    }

    /// Adds lines to the setup script of [`Booted::boot`].
    #[must_use]
    pub fn with_additions(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.additions);
        self
    }

    /// Installs Baton on the nodes from a package.
    #[must_use]
    pub fn installed_by(mut self, package: Package) -> Self {
        self.package = Some(package);
        self
    }

    /// Installs the binary and the unit without starting the agent.
    fn install(&self, booted: &Booted) -> Result<()> {
        let Some(package) = &self.package else {
            booted.write("/usr/bin/baton", 0o755, fs::read(Baton::binary()?)?)?;
            return booted.write("/etc/systemd/system/baton.service", 0o644, UNIT);
        };
        let output = install(booted, &package.file)?;
        ensure!(
            output.contains("baton cluster init"),
            "the installer's output does not mention the next step:\n{output}"
        );
        ensure!(
            booted.property("baton", "ActiveState")? == "inactive",
            "a machine without a configuration runs an agent"
        );
        Ok(())
    }

    fn boot(&self, lab: &Lab, machine: &Machine) -> Result<(Proc, Booted)> {
        let dir = Baton::dir(lab, machine);
        // The lab reads the gate's maps from this BPF filesystem.
        let additions = format!("mount --bind {}/bpf sys/fs/bpf\n{}", dir.display(), self.additions);
        let base = self.package.as_ref().map_or(Path::new("/"), |package| &package.root);
        let (process, booted) = Booted::boot(lab, machine, base, &additions)?;

        self.install(&booted)?;
        booted.write("/etc/baton/cluster.key", 0o600, fs::read(lab.dir().path().join("cluster.key"))?)?;
        booted.write("/etc/baton/baton.toml", 0o644, documented_configuration(lab, machine)?)?;
        for (path, text) in &self.files {
            booted.write(path, 0o644, text)?;
        }
        booted.run(&["systemctl", "daemon-reload"])?;

        // Link the control socket to the path at which the lab expects it.
        let run = dir.join("run");
        fs::remove_dir(&run)?;
        symlink(booted.root().join("run/baton"), run)?;
        for unit in &self.enabled {
            booted.run(&["systemctl", "start", unit])?;
        }
        Ok((process, booted))
    }

    /// Sends a signal to the agent's main process only.
    fn signal(&self, node: usize, signal: &str) -> Result<()> {
        let (_, machine) = self.machines.get(node).context("that machine has not booted")?;
        machine.run(&["systemctl", "kill", "--kill-whom=main", "--signal", signal, "baton"]).map(drop)
    }
}

/// Returns the machine's configuration with the default paths from the documentation.
fn documented_configuration(lab: &Lab, machine: &Machine) -> Result<String> {
    let mut text = fs::read_to_string(configuration_file(lab, machine))?;
    let dir = Baton::dir(lab, machine);
    let paths = [
        (dir.join("data"), "/var/lib/baton"),
        (dir.join("run"), "/run/baton"),
        (dir.join("bpf"), "/sys/fs/bpf"),
        (lab.dir().path().join("cluster.key"), "/etc/baton/cluster.key"),
    ];
    for (path, documented_configuration) in paths {
        let path = path.to_string_lossy().into_owned();
        ensure!(text.contains(&path), "the configuration does not contain {path}");
        text = text.replace(&path, documented_configuration);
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

    fn failover_timeout(&self) -> Duration {
        self.baton.failover_timeout()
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

    /// Returns the process that represents the whole machine.
    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.machines.get_mut(node).map(|(process, _)| process)
    }

    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        self.baton.arbiter_process()
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        self.baton.planned_move(lab, from, to)
    }

    fn hang(&mut self, _lab: &Lab, _node: usize) -> Result<()> {
        bail!("the hang fault is not supported for agents under systemd")
    }

    fn failover_count(&mut self, lab: &Lab) -> Result<u64> {
        self.baton.failover_count(lab)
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
            // Skip machines whose power has been cut.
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
