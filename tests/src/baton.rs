//! Baton as a system under test: one agent a voter, one shared configuration, private BPF file systems.

mod answers;
mod configuration;
mod joined;

use std::{
    collections::BTreeSet,
    fs,
    net::IpAddr,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use rustix::mount::{MountFlags, mount};
use serde_json::Value;

pub use self::answers::socket;
use self::{answers::group, configuration::key_file};
pub(crate) use self::{
    answers::{ANSWER_LIMIT, ASK_STATUS, agreed, ask, newest_epoch, newest_owner, status_in},
    configuration::configuration_file,
};
use crate::{
    freeze::Frozen,
    load::proxy,
    overlap::Tenure,
    power,
    process::Proc,
    system::System,
    topology::{Lab, Machine},
    wait,
};

/// The cluster's name in the configuration.
pub const CLUSTER: &str = "lab";
/// The group that holds the lab's VIPs.
pub const GROUP: &str = "web";
/// Threads whose name holds this word go on when the rest of an agent is frozen.
const PULSE: &str = "pulse";
const STOP_LIMIT: Duration = Duration::from_secs(10);

/// Beats and lease of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// Its name in tables.
    pub name: String,
    /// Between two beats.
    pub interval: Duration,
    /// How long a lease lasts.
    pub lease: Duration,
    /// The line of the configuration that sets it.
    line: String,
}

impl Profile {
    /// `default`, `quick` or `fast`.
    pub fn named(name: &str) -> Result<Self> {
        let (interval, lease) = match name {
            "default" => (10, 50),
            "quick" => (4, 16),
            "fast" => (1, 4),
            _ => bail!("no profile is named `{name}`; there are default, quick and fast"),
        };
        let (interval, lease) = (Duration::from_millis(interval), Duration::from_millis(lease));
        Ok(Self { name: name.to_owned(), interval, lease, line: format!("profile = \"{name}\"\n") })
    }

    /// Any other pair of intervals.
    pub fn custom(interval: Duration, lease: Duration) -> Self {
        let (i, l) = (interval.as_millis(), lease.as_millis());
        let line = format!("interval = \"{i}ms\"\nlease = \"{l}ms\"\n");
        Self { name: format!("{i}ms/{l}ms"), interval, lease, line }
    }
}

/// What `baton move` says of a target that will be ready soon: it said why it is not, or was given up while it still made itself ready.
const NOT_YET: [&str; 2] = ["is not ready there", "is still being stopped"];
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

    /// The status of the agent on a voter, over its control socket; `None` while none answers.
    pub fn status(lab: &Lab, machine: &Machine) -> Result<Option<Value>> {
        // One that restarts meanwhile ends the connection without a word.
        let answer = ask(&socket(lab, machine), ASK_STATUS).ok().filter(|answer| !answer.is_empty());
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
        if self.power_switch && self.devices.is_none() {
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

impl System for Baton {
    fn name(&self) -> &str {
        "baton"
    }

    fn profile(&self) -> &str {
        &self.profile.name
    }

    fn period(&self) -> Duration {
        self.profile.interval
    }

    fn lease(&self) -> Option<Duration> {
        Some(self.profile.lease)
    }

    fn patience(&self) -> Duration {
        Duration::from_secs(10)
    }

    fn start(&mut self, lab: &Lab) -> Result<()> {
        self.prepare(lab)?;
        self.frozen = None;
        self.members.resize_with(lab.voters().count(), || None);
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // What runs in guests, or under systemd, is started there.
            let elsewhere = lab.is_guest(machine) || (self.managed && lab.is_node(machine));
            if elsewhere || !Self::is_named(lab, machine)? || member.as_mut().is_some_and(Proc::is_running) {
                continue;
            }
            *member = None;
            let mut command = Command::new(Self::link(lab, machine));
            command.arg("--config").arg(configuration_file(lab, machine)).args(["agent", "--name", &machine.name]);
            // Whoever starts it has switched the machine on.
            power::switch_on(lab, machine)?;
            *member = Some(Proc::spawn(lab.home(), &machine.ns, &format!("baton-{}", machine.name), command)?);
        }
        Ok(())
    }

    /// See [`agreed`].
    fn ready(&mut self, lab: &Lab) -> Result<bool> {
        let mut members = 0;
        for (member, machine) in self.members.iter_mut().zip(lab.voters()) {
            // One that was taken out of the configuration may be dead.
            if !Self::is_named(lab, machine)? {
                continue;
            }
            members += 1;
            if let Some(member) = member.as_mut()
                && !member.is_running()
            {
                let output = member.output();
                // First what it said last: a bench shows the first line alone.
                let last = output.lines().last().unwrap_or("it said nothing");
                bail!("{} ended by itself: {last}\n{output}", member.name());
            }
        }
        Ok(agreed(&self.statuses(lab)?, members))
    }

    fn settled(&mut self, lab: &Lab) -> Result<bool> {
        let drained = |s: &Value| group(s)["draining_on"].is_null();
        Ok(self.ready(lab)? && self.statuses(lab)?.iter().all(drained))
    }

    fn owner(&mut self, lab: &Lab) -> Result<Option<usize>> {
        Ok(newest_owner(&self.statuses(lab)?, lab))
    }

    fn process(&mut self, node: usize) -> Option<&mut Proc> {
        self.members.get_mut(node)?.as_mut()
    }

    fn arbiter_process(&mut self) -> Option<&mut Proc> {
        self.members.iter_mut().flatten().find(|member| member.name() == "baton-arb")
    }

    fn planned_move(&mut self, lab: &Lab, from: usize, to: usize) -> Result<()> {
        let (from, to) = (&lab.nodes[from], &lab.nodes[to]);
        Self::command(lab, from, &["move", "--no-wait", GROUP, &to.name]).map(drop)
    }

    fn wedge(&mut self, _lab: &Lab, node: usize) -> Result<()> {
        let pid = self.process(node).context("no agent runs there")?.pid();
        self.frozen = Some(Frozen::all_but(pid, PULSE)?);
        Ok(())
    }

    fn takeovers(&mut self, lab: &Lab) -> Result<u64> {
        newest_epoch(&self.statuses(lab)?)
    }

    fn tenures(&mut self, lab: &Lab) -> Result<Option<Vec<Tenure>>> {
        self.inspect.map(|inspect| inspect(lab)).transpose()
    }

    fn logs(&mut self) -> String {
        self.members.iter().flatten().map(|m| format!("--- {}\n{}\n", m.name(), m.output())).collect()
    }

    fn kill(&mut self, node: usize) -> Result<()> {
        // A frozen thread belongs to its tracer: let go first, so that the process can end.
        self.frozen = None;
        self.process(node).context("no agent runs there")?.kill()
    }

    fn stop(&mut self) -> Result<()> {
        self.frozen = None;
        for member in self.members.iter_mut().flatten() {
            if member.is_running() {
                member.resume()?;
                member.signal(rustix::process::Signal::TERM)?;
            }
        }
        for member in self.members.iter_mut().flatten() {
            member.terminate(STOP_LIMIT)?;
        }
        self.members.clear();
        Ok(())
    }
}
