//! Baton as a system under test. Each voter has an agent and a private BPF filesystem, and all
//! share one cluster configuration.

mod configuration;
mod control;
mod joined;
mod preconditions;
mod profile;
mod system;

use std::{
    collections::BTreeSet,
    fs,
    net::IpAddr,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};
use serde_json::Value;

use self::configuration::key_file;
pub(crate) use self::{
    configuration::configuration_file,
    control::{
        RESPONSE_TIMEOUT, STATUS_REQUEST, is_converged, is_forming, newest_epoch, newest_owner, parse_status,
        send_request,
    },
};
pub use self::{control::socket, profile::Profile};
use crate::{
    freeze::FrozenThreads,
    load::proxy,
    power,
    process::Proc,
    topology::{Lab, Machine},
};

/// The cluster's name in the configuration.
pub const CLUSTER: &str = "lab";
/// The group that holds the lab's VIPs.
pub const GROUP: &str = "web";

/// The agents of a lab.
pub struct Baton {
    profile: Profile,
    members: Vec<Option<Proc>>,
    frozen: Option<FrozenThreads>,
    prepared: bool,
    vips: Vec<IpAddr>,
    /// Machines that are missing from the initial configuration.
    unconfigured: BTreeSet<String>,
    /// Machines that have no BPF filesystem.
    no_bpffs: BTreeSet<String>,
    /// Whether the nodes among them use nftables instead.
    uses_nftables: bool,
    /// Whether systemd starts the nodes' agents.
    managed: bool,
    /// Additional lines in the `[[group]]` section.
    group_settings: String,
    /// The group's `drain_timeout`, or `None` for the default.
    drain_seconds: Option<u32>,
    /// Additional lines in the group's HAProxy section, or `None` if it has no HAProxy.
    haproxy: Option<String>,
    /// The group's `[[group.resource]]` sections.
    resources: String,
    /// Additional `[[group]]` sections.
    groups: String,
    /// The names and contents of executable files to create in the lab's directory.
    scripts: Vec<(String, String)>,
    /// Whether `baton cluster init` and `join` create the key and the configuration.
    joined: bool,
    /// Whether the members have `accept_changes = true`.
    accepts_changes: bool,
    /// Whether each member has a copy of the key, instead of one file for all.
    own_key_files: bool,
    /// Whether the cluster consists of two nodes without an arbiter.
    two_nodes: bool,
    /// Whether the cluster has fence devices.
    power_switch: bool,
    /// The `[[fence_device]]` sections that replace the default one of [`crate::power`].
    fence_devices: Option<String>,
    /// The binary that the agents start with, if it is not [`Baton::binary`].
    initial_binary: Option<PathBuf>,
}

impl Baton {
    /// Creates agents that manage the lab's standard VIPs.
    pub fn new(profile: Profile) -> Self {
        Self {
            profile,
            members: Vec::new(),
            frozen: None,
            prepared: false,
            vips: Lab::vips().to_vec(),
            unconfigured: BTreeSet::new(),
            no_bpffs: BTreeSet::new(),
            uses_nftables: false,
            managed: false,
            group_settings: String::new(),
            drain_seconds: None,
            haproxy: None,
            resources: String::new(),
            groups: String::new(),
            scripts: Vec::new(),
            joined: false,
            accepts_changes: false,
            own_key_files: false,
            two_nodes: false,
            power_switch: false,
            fence_devices: None,
            initial_binary: None,
        }
    }

    /// Replaces the group's VIPs. Include [`crate::topology::VIP4`], which the observers monitor.
    #[must_use]
    pub fn with_vips(mut self, vips: Vec<IpAddr>) -> Self {
        self.vips = vips;
        self
    }

    /// Omits a machine from the configuration. Its agent is not started until [`Baton::edit`] adds
    /// it.
    #[must_use]
    pub fn without(mut self, machine: &str) -> Self {
        self.unconfigured.insert(machine.to_owned());
        self
    }

    /// Gives a machine no BPF filesystem. A node is configured to run with an unenforced lease.
    #[must_use]
    pub fn without_bpf(mut self, machine: &str) -> Self {
        self.no_bpffs.insert(machine.to_owned());
        self
    }

    /// Gives a node no BPF filesystem, so that nftables enforces its lease.
    #[must_use]
    pub fn with_nftables_gate(mut self, node: &str) -> Self {
        self.uses_nftables = true;
        self.without_bpf(node)
    }

    /// Prepares the nodes' agents, but leaves starting them to [`crate::managed`].
    #[must_use]
    pub(crate) fn managed(mut self) -> Self {
        self.managed = true;
        self
    }

    /// Creates the key and the configuration with `baton cluster init` and `join`. This requires a
    /// named profile, and a group that has only VIPs.
    #[must_use]
    pub fn joined(mut self) -> Self {
        self.joined = true;
        self
    }

    /// Lets one member change the configuration and the key of all.
    #[must_use]
    pub fn accepting_changes(mut self) -> Self {
        self.accepts_changes = true;
        self
    }

    /// Gives each member its own key file beside its configuration.
    #[must_use]
    pub fn with_own_key_files(mut self) -> Self {
        self.own_key_files = true;
        self
    }

    /// Configures two nodes without an arbiter, which fence each other through [`crate::power`].
    #[must_use]
    pub fn two_nodes(mut self) -> Self {
        self.two_nodes = true;
        self.with_power_switch()
    }

    /// Configures two nodes whose tie-breaker is the network. See [`crate::scene::Builder::with_gateway`].
    #[must_use]
    pub fn network_pair(mut self) -> Self {
        self.two_nodes = true;
        self.profile.line.push_str("tie_breaker = \"network\"\n");
        self
    }

    /// Lets each node fence the others through [`crate::power`].
    #[must_use]
    pub fn with_power_switch(mut self) -> Self {
        self.power_switch = true;
        self
    }

    /// Uses the lab's fence agent with these `[[fence_device]]` sections. `{lab}` is replaced by
    /// the lab's directory.
    #[must_use]
    pub fn with_fence_devices(mut self, devices: &str) -> Self {
        self.fence_devices = Some(devices.to_owned());
        self.with_power_switch()
    }

    /// Configures two nodes without an arbiter, with these `[[fence_device]]` sections.
    #[must_use]
    pub fn two_nodes_with(mut self, devices: String) -> Self {
        self.fence_devices = Some(devices);
        self.two_nodes()
    }

    /// Starts the agents from another binary, such as an older release. A test can upgrade them by
    /// replacing [`Baton::binary_link`].
    #[must_use]
    pub fn with_initial_binary(mut self, program: PathBuf) -> Self {
        self.initial_binary = Some(program);
        self
    }

    /// Adds lines to the `[[group]]` section, such as `failback = true`.
    #[must_use]
    pub fn with_group_settings(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.group_settings);
        self
    }

    /// Sets the group's drain timeout. By default, the flows of a [`crate::probe::Probe`] keep a
    /// drain open for 30 s.
    #[must_use]
    pub fn with_drain_timeout(mut self, seconds: u32) -> Self {
        self.drain_seconds = Some(seconds);
        self
    }

    /// Adds HAProxy to the group, configured by [`proxy::configuration`]. `lines` are appended to
    /// its section.
    #[must_use]
    pub fn with_haproxy(mut self, lines: &str) -> Self {
        self.haproxy = Some(lines.to_owned());
        self
    }

    /// Sets the group's `[[group.resource]]` sections. `{lab}` is replaced by the lab's directory.
    #[must_use]
    pub fn with_resources(mut self, sections: &str) -> Self {
        sections.clone_into(&mut self.resources);
        self
    }

    /// Adds `[[group]]` sections. `{lab}` is replaced by the lab's directory.
    #[must_use]
    pub fn with_groups(mut self, sections: &str) -> Self {
        sections.clone_into(&mut self.groups);
        self
    }

    /// Creates an executable file in the lab's directory.
    #[must_use]
    pub fn with_script(mut self, name: &str, text: &str) -> Self {
        self.scripts.push((name.to_owned(), text.to_owned()));
        self
    }

    /// Returns the path of the `baton` binary: `BATON_BIN` if it is set, or else the binary that was
    /// built with the running executable or lies next to it.
    pub fn binary() -> Result<PathBuf> {
        if let Some(path) = std::env::var_os("BATON_BIN") {
            let path = PathBuf::from(path);
            ensure!(path.is_file(), "BATON_BIN names {}, which is not a file", path.display());
            return Ok(path);
        }
        let beside = std::env::current_exe()?.with_file_name("baton");
        let found = Some(Self::profile_dir().map_or(beside, |dir| dir.join("baton"))).filter(|f| f.is_file());
        found.context("cannot find the `baton` binary; run `cargo build --package baton`, or set BATON_BIN")
    }

    /// Returns the directory, such as `target/debug`, below which cargo has built the running executable.
    pub fn profile_dir() -> Option<PathBuf> {
        let program = std::env::current_exe().ok()?;
        program.ancestors().find(|dir| dir.join(".cargo-lock").exists()).map(PathBuf::from)
    }

    /// Returns the directory of a voter's agent.
    pub fn dir(lab: &Lab, machine: &Machine) -> PathBuf {
        lab.dir().path().join(&machine.name)
    }

    /// Returns the directory of a voter's Raft log.
    pub fn data_dir(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::dir(lab, machine).join("data")
    }

    /// Returns the symbolic link through which a voter's agent starts. A test can point it to
    /// another binary.
    pub fn binary_link(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::dir(lab, machine).join("baton")
    }

    /// Returns the mount point of a voter's private BPF filesystem.
    pub fn bpffs(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::dir(lab, machine).join("bpf")
    }

    /// Builds a `baton` command for the agent on a voter, without running it.
    pub fn build_command(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<Command> {
        let mut command = machine.ns.command(Self::binary()?);
        command.arg("--config").arg(configuration_file(lab, machine)).args(arguments);
        Ok(command)
    }

    /// Runs a `baton` command against the agent on a voter, and returns its standard output.
    pub fn command(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<String> {
        let output = Self::build_command(lab, machine, arguments)?.output().context("cannot run `baton`")?;
        ensure!(
            output.status.success(),
            "`baton {}` on {} failed ({}): {}",
            arguments.join(" "),
            machine.name,
            output.status,
            String::from_utf8_lossy(&output.stderr).trim_end()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Sends one request to an agent's control socket and returns the response.
    pub fn request(lab: &Lab, machine: &Machine, request: &Value) -> Result<Value> {
        let response = control::send_request(&control::socket(lab, machine), &request.to_string())?;
        serde_json::from_str(&response).context("the agent's response is not valid JSON")
    }

    /// Queries an agent's status. Returns `None` if the agent does not respond or has no status
    /// yet.
    pub fn status(lab: &Lab, machine: &Machine) -> Result<Option<Value>> {
        // An agent that restarts during the request closes the connection without a response.
        let response = send_request(&socket(lab, machine), STATUS_REQUEST)
            .ok()
            .filter(|response| !response.is_empty() && !is_forming(response));
        response.map(|response| parse_status(&response)).transpose()
    }

    /// Requests the status as soon as a starting agent accepts connections, and returns the raw
    /// response.
    pub fn first_status_response(lab: &Lab, machine: &Machine, timeout: Duration) -> Result<String> {
        let (socket, start) = (socket(lab, machine), std::time::Instant::now());
        // Sleeping between the attempts would miss the first milliseconds.
        loop {
            let response = send_request(&socket, STATUS_REQUEST);
            if response.is_ok() || start.elapsed() > timeout {
                return response;
            }
        }
    }

    /// Returns the input files of a voter's agent.
    pub(crate) fn files(&self, lab: &Lab, machine: &Machine) -> Vec<PathBuf> {
        let programs = self.scripts.iter().map(|(name, _)| lab.dir().path().join(name));
        [key_file(lab), configuration_file(lab, machine)].into_iter().chain(programs).collect()
    }

    /// Creates the agents' files and mounts. Later calls do nothing.
    pub(crate) fn prepare(&mut self, lab: &Lab) -> Result<()> {
        if self.prepared {
            return Ok(());
        }
        let key = key_file(lab);
        if !self.joined {
            let output =
                Command::new(Self::binary()?).arg("keygen").arg(&key).output().context("cannot run `baton`")?;
            ensure!(output.status.success(), "`baton keygen` failed: {}", String::from_utf8_lossy(&output.stderr));
        }
        if self.power_switch {
            self.scripts.push((power::AGENT.to_owned(), power::agent(lab)));
        }
        for (name, text) in &self.scripts {
            let path = lab.dir().path().join(name);
            fs::create_dir_all(path.parent().context("the path has no parent directory")?)?;
            fs::write(&path, text)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        for machine in lab.voters() {
            let dir = Self::dir(lab, machine);
            for part in ["data", "run", "bpf"] {
                fs::create_dir_all(dir.join(part))?;
            }
            let program = self.initial_binary.clone().map_or_else(Self::binary, Ok)?;
            symlink(program, Self::binary_link(lab, machine))?;
            let bpf = dir.join("bpf");
            if self.haproxy.is_some() && lab.is_node(machine) {
                proxy::configuration(lab, machine)?;
            }
            if self.own_key_files {
                fs::copy(&key, dir.join("cluster.key"))?;
            }
            if !self.joined {
                let key = if self.own_key_files { Path::new("cluster.key") } else { &key };
                fs::write(configuration_file(lab, machine), self.configuration(lab, machine, key))?;
            }
            if lab.is_guest(machine) {
                continue;
            }
            if self.no_bpffs.contains(&machine.name) {
                // A regular file prevents the agent from mounting its own BPF filesystem.
                fs::remove_dir(&bpf)?;
                fs::write(&bpf, "")?;
                continue;
            }
            mount("bpf", &bpf, "bpf", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, c"mode=0700")
                .with_context(|| format!("cannot mount a BPF file system on {}", bpf.display()))?;
        }
        if self.joined {
            joined::form_cluster(lab, &self.profile.name, &self.vips, self.two_nodes)?;
        }
        self.prepared = true;
        Ok(())
    }

    /// Returns the statuses of all agents that respond.
    pub(crate) fn statuses(&self, lab: &Lab) -> Result<Vec<Value>> {
        let all: Result<Vec<_>> = lab.voters().map(|machine| Self::status(lab, machine)).collect();
        Ok(all?.into_iter().flatten().collect())
    }
}
