//! Baton as a system under test: one agent a voter, one shared configuration, private BPF file systems.

mod answers;
mod configuration;
mod joined;
mod profile;
mod system;

use std::{
    collections::BTreeSet,
    fs,
    net::IpAddr,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};
use serde_json::Value;

use self::configuration::key_file;
pub use self::{answers::socket, profile::Profile};
pub(crate) use self::{
    answers::{ANSWER_LIMIT, ASK_STATUS, agreed, ask, is_forming, newest_epoch, newest_owner, status_in},
    configuration::configuration_file,
};
use crate::{
    freeze::Frozen,
    load::proxy,
    overlap::Tenure,
    power,
    process::Proc,
    topology::{Lab, Machine},
    wait,
};

/// The cluster's name in the configuration.
pub const CLUSTER: &str = "lab";
/// The group that holds the lab's VIPs.
pub const GROUP: &str = "web";

/// What `baton move` says of a target that will be ready soon: it said why it is not, or was given up while it still made itself ready.
/// The last two are the wording of agents older than 0.2.0.
const NOT_YET: [&str; 4] =
    ["a resource is not ready", "is still stopping", "is not ready there", "is still being stopped"];
const READY_LIMIT: Duration = Duration::from_secs(60);

/// Reads the tenures that the gates of a lab's nodes recorded for the group's slot; a node that never had one has none.
pub type Inspect = fn(&Lab) -> Result<Vec<Tenure>>;

/// The agents of a lab.
pub struct Baton {
    profile: Profile,
    members: Vec<Option<Proc>>,
    frozen: Option<Frozen>,
    inspect: Option<Inspect>,
    mounted: bool,
    vips: Vec<IpAddr>,
    /// Machines that the configuration does not name at first.
    later: BTreeSet<String>,
    /// Machines whose agent finds no BPF file system.
    bare: BTreeSet<String>,
    /// The nodes' agents are started by somebody else.
    managed: bool,
    /// Further lines of the group.
    placement: String,
    /// For so many seconds at most a planned move drains; `None`: as long as by default.
    drain_seconds: Option<u32>,
    /// Further lines of the group's HAProxy, if it has one.
    haproxy: Option<String>,
    /// The group's `[[group.resource]]` sections, as they stand in the file.
    resources: String,
    /// Further `[[group]]` sections.
    groups: String,
    /// Programs in the lab's folder, by name.
    programs: Vec<(String, String)>,
    /// Key and configuration come from `baton cluster init` and `join`.
    joined: bool,
    /// Two machines without an arbiter, whose power [`crate::power`] switches.
    two_nodes: bool,
    /// Whether there are fence devices.
    power_switch: bool,
    /// The sections of other devices that do so.
    devices: Option<String>,
    /// The program that the agents are at first, if not [`Baton::program`].
    first: Option<PathBuf>,
}

impl Baton {
    /// Agents with a profile, for the VIPs that every lab reserves. `inspect` reads what the gates recorded.
    pub fn new(profile: Profile, inspect: Option<Inspect>) -> Self {
        Self {
            profile,
            members: Vec::new(),
            frozen: None,
            inspect,
            mounted: false,
            vips: Lab::vips().to_vec(),
            later: BTreeSet::new(),
            bare: BTreeSet::new(),
            managed: false,
            placement: String::new(),
            drain_seconds: None,
            haproxy: None,
            resources: String::new(),
            groups: String::new(),
            programs: Vec::new(),
            joined: false,
            two_nodes: false,
            power_switch: false,
            devices: None,
            first: None,
        }
    }

    /// The same with other VIPs in the group. The lab's observers look at [`crate::topology::VIP4`], so it should be among them.
    #[must_use]
    pub fn with_vips(mut self, vips: Vec<IpAddr>) -> Self {
        self.vips = vips;
        self
    }

    /// The configuration does not name this machine, and so its agent is not started, until [`Baton::edit`] adds it.
    #[must_use]
    pub fn without(mut self, machine: &str) -> Self {
        self.later.insert(machine.to_owned());
        self
    }

    /// The agent on this machine will find no place for its BPF maps. On a node it is allowed to go on without.
    #[must_use]
    pub fn without_bpf(mut self, machine: &str) -> Self {
        self.bare.insert(machine.to_owned());
        self
    }

    /// All is prepared for the nodes' agents, and somebody else starts them: see [`crate::managed`].
    #[must_use]
    pub(crate) fn managed(mut self) -> Self {
        self.managed = true;
        self
    }

    /// The machines get key and configuration as an operator's do. It works with a named profile, and nothing further in the group.
    #[must_use]
    pub fn joined(mut self) -> Self {
        self.joined = true;
        self
    }

    /// The cluster is two machines without an arbiter; each can switch the other's power ([`crate::power`]).
    #[must_use]
    pub fn two_nodes(mut self) -> Self {
        self.two_nodes = true;
        self.with_power_switch()
    }

    /// Each node can switch the others' power ([`crate::power`]).
    #[must_use]
    pub fn with_power_switch(mut self) -> Self {
        self.power_switch = true;
        self
    }

    /// Uses the lab's fence agent with these `[[fence_device]]` sections. `{lab}` is replaced by the lab's directory.
    #[must_use]
    pub fn with_power_switch_as(mut self, devices: &str) -> Self {
        self.devices = Some(devices.to_owned());
        self.with_power_switch()
    }

    /// The same with fence devices of one's own: sections `[[fence_device]]`.
    #[must_use]
    pub fn two_nodes_with(mut self, devices: String) -> Self {
        self.devices = Some(devices);
        self.two_nodes()
    }

    /// The agents are this program, of another version perhaps, until a test puts another one behind [`Baton::link`].
    #[must_use]
    pub fn begun_with(mut self, program: PathBuf) -> Self {
        self.first = Some(program);
        self
    }

    /// Further lines of the group's configuration, such as `failback = true`.
    #[must_use]
    pub fn placed_by(mut self, lines: &str) -> Self {
        lines.clone_into(&mut self.placement);
        self
    }

    /// A planned move drains for so many seconds at most. Else the flows of a [`crate::probe::Probe`] keep it open for half a minute.
    #[must_use]
    pub fn draining_for(mut self, seconds: u32) -> Self {
        self.drain_seconds = Some(seconds);
        self
    }

    /// The group has a HAProxy, configured as [`proxy::configuration`] writes it; further lines of its table.
    #[must_use]
    pub fn with_haproxy(mut self, lines: &str) -> Self {
        self.haproxy = Some(lines.to_owned());
        self
    }

    /// The group's resources: sections `[[group.resource]]` as they stand in the file. `{lab}` is replaced by the lab's folder.
    #[must_use]
    pub fn with_resources(mut self, sections: &str) -> Self {
        sections.clone_into(&mut self.resources);
        self
    }

    /// Further groups: sections `[[group]]` as they stand in the file. `{lab}` is replaced by the lab's folder.
    #[must_use]
    pub fn with_groups(mut self, sections: &str) -> Self {
        sections.clone_into(&mut self.groups);
        self
    }

    /// An executable file in the lab's folder.
    #[must_use]
    pub fn with_program(mut self, name: &str, text: &str) -> Self {
        self.programs.push((name.to_owned(), text.to_owned()));
        self
    }

    /// The agent's program: `BATON_BIN`, or `baton` beside the folder of the running test.
    pub fn program() -> Result<PathBuf> {
        if let Some(path) = std::env::var_os("BATON_BIN") {
            let path = PathBuf::from(path);
            ensure!(path.is_file(), "BATON_BIN names {}, which is no file", path.display());
            return Ok(path);
        }
        let me = std::env::current_exe()?;
        let folders = me.ancestors().skip(1).take(2);
        let found = folders.map(|f| f.join("baton")).find(|f| f.is_file());
        found.context("there is no `baton` program; run `cargo build --package baton`, or set BATON_BIN")
    }

    /// The folder of a voter's agent.
    pub fn folder(lab: &Lab, machine: &Machine) -> PathBuf {
        lab.home().path().join(&machine.name)
    }

    /// The folder of a voter's log.
    pub fn data(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::folder(lab, machine).join("data")
    }

    /// The symbolic link by which a voter's agent is started: a test can put another program behind it.
    pub fn link(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::folder(lab, machine).join("baton")
    }

    /// The voter's private BPF file system.
    pub fn bpffs(lab: &Lab, machine: &Machine) -> PathBuf {
        Self::folder(lab, machine).join("bpf")
    }

    /// A command of `baton` for the agent on a voter, to be run.
    pub fn order(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<Command> {
        let mut command = machine.ns.command(Self::program()?);
        command.arg("--config").arg(configuration_file(lab, machine)).args(arguments);
        Ok(command)
    }

    /// Runs a command of `baton` against the agent on a voter, and returns what it printed.
    pub fn command(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<String> {
        let output = Self::order(lab, machine, arguments)?.output().context("cannot run `baton`")?;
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

    /// Runs `baton move` with these arguments. What runs there may be late to say that it is ready; then the order is refused, and given
    /// again, as an operator would.
    pub fn move_group(lab: &Lab, machine: &Machine, arguments: &[&str]) -> Result<String> {
        let words = [&["move"], arguments].concat();
        wait::until_some(READY_LIMIT, "the target to be ready", || match Self::command(lab, machine, &words) {
            Err(refused) if NOT_YET.iter().any(|why| format!("{refused:#}").contains(why)) => Ok(None),
            done => done.map(Some),
        })
    }

    /// What the agent on a machine answers to one request on its control socket.
    pub fn ask(lab: &Lab, machine: &Machine, request: &Value) -> Result<Value> {
        let answer = answers::ask(&answers::socket(lab, machine), &request.to_string())?;
        serde_json::from_str(&answer).context("the agent's answer is no JSON")
    }

    /// The status of the agent on a voter, over its control socket; `None` while none answers or has one yet.
    pub fn status(lab: &Lab, machine: &Machine) -> Result<Option<Value>> {
        // One that restarts meanwhile ends the connection without a word.
        let answer =
            ask(&socket(lab, machine), ASK_STATUS).ok().filter(|answer| !answer.is_empty() && !is_forming(answer));
        answer.map(|answer| status_in(&answer)).transpose()
    }

    /// The files that the agent on a voter reads, beside what it writes itself.
    pub(crate) fn files(&self, lab: &Lab, machine: &Machine) -> Vec<PathBuf> {
        let programs = self.programs.iter().map(|(name, _)| lab.home().path().join(name));
        [key_file(lab), configuration_file(lab, machine)].into_iter().chain(programs).collect()
    }

    /// Makes what the agents need, once.
    pub(crate) fn prepare(&mut self, lab: &Lab) -> Result<()> {
        if self.mounted {
            return Ok(());
        }
        let key = key_file(lab);
        if !self.joined {
            let made = Command::new(Self::program()?).arg("keygen").arg(&key).output().context("cannot run `baton`")?;
            ensure!(made.status.success(), "`baton keygen` failed: {}", String::from_utf8_lossy(&made.stderr));
        }
        if self.power_switch {
            self.programs.push((power::AGENT.to_owned(), power::agent(lab)));
        }
        for (name, text) in &self.programs {
            let path = lab.home().path().join(name);
            fs::create_dir_all(path.parent().context("a file in a folder")?)?;
            fs::write(&path, text)?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
        }
        for machine in lab.voters() {
            let folder = Self::folder(lab, machine);
            for part in ["data", "run", "bpf"] {
                fs::create_dir_all(folder.join(part))?;
            }
            let program = self.first.clone().map_or_else(Self::program, Ok)?;
            symlink(program, Self::link(lab, machine))?;
            let bpf = folder.join("bpf");
            if self.haproxy.is_some() && lab.is_node(machine) {
                proxy::configuration(lab, machine)?;
            }
            if !self.joined {
                fs::write(configuration_file(lab, machine), self.configuration(lab, machine, &key))?;
            }
            if lab.is_guest(machine) {
                continue;
            }
            if self.bare.contains(&machine.name) {
                // Nothing can be mounted on a file.
                fs::remove_dir(&bpf)?;
                fs::write(&bpf, "")?;
                continue;
            }
            mount("bpf", &bpf, "bpf", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, c"mode=0700")
                .with_context(|| format!("cannot mount a BPF file system on {}", bpf.display()))?;
        }
        if self.joined {
            joined::form(lab, &self.profile.name, &self.vips)?;
        }
        self.mounted = true;
        Ok(())
    }

    /// The statuses of all voters whose agent answers.
    pub(crate) fn statuses(&self, lab: &Lab) -> Result<Vec<Value>> {
        let all: Result<Vec<_>> = lab.voters().map(|machine| Self::status(lab, machine)).collect();
        Ok(all?.into_iter().flatten().collect())
    }
}
