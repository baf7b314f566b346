//! The balancers with Baton: their installation, and the work that an operator does with its commands.

use std::{fs, path::PathBuf, thread, time::Duration};

use anyhow::{Context as _, Result, anyhow, ensure};

use super::{
    Rule,
    balancers::Balancers,
    files::{FILES, File, Node, Part, Versions},
    schedule::{Change, Condition, Operation, World},
    servers::Servers,
    site::{Proxy, Site, Trait},
    warnings::{self, Expected},
};
use crate::{
    booted_site::{NODES, TIMEOUT},
    disk::{self, Disk},
    periodic::Periodic,
    wait,
};

const CONFIGURATION: &str = "/etc/baton/baton.toml";
const PASSING_CHECK: &str =
    "\n[[group.resource]]\nname = 'extra'\nkind = 'check'\nscope = 'node'\ncommand = ['/bin/true']\n";
const FAILING_CHECK: &str =
    "\n[[group.resource]]\nname = 'wrong'\nkind = 'check'\nscope = 'node'\ncommand = ['/bin/false']\n";
const DISK_BYTES: u64 = 64 << 20;

/// What the manual says about the result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Success,
    Failure,
    Either,
}

pub struct Cluster {
    // A slow disk must be released before its machine ends.
    slow_disk: Option<Periodic>,
    pub balancers: Balancers,
    _disks: Vec<Disk>,
    filler: Option<PathBuf>,
    /// The version of each file in the newest revision, if Baton manages it.
    pub managed: [Option<u32>; 4],
    /// Whether the cluster may still be recovering from an earlier operation, and so may refuse a command.
    pub is_recovering: bool,
    /// What the status may say once the cluster has recovered.
    pub expected: Expected,
    /// The node on which the operator works.
    host: usize,
    /// The commands since the last observation, with their output.
    pub transcript: String,
}

impl Cluster {
    pub fn start(site: &Site) -> Result<Self> {
        let mut disks = Vec::new();
        let mut balancers = Balancers::start(site, "baton")?;
        for member in balancers.running() {
            let disk = Disk::new("ext4", DISK_BYTES)?;
            disk.mount(&balancers.data_dir(member))?;
            fs::remove_dir(balancers.data_dir(member).join("lost+found"))?;
            disks.push(disk);
            balancers.lose_power(member)?;
            balancers.boot(member)?;
        }
        let mut cluster = Self {
            slow_disk: None,
            balancers,
            _disks: disks,
            filler: None,
            managed: [None; 4],
            is_recovering: true,
            expected: Expected::default(),
            host: 0,
            transcript: String::new(),
        };
        if site.has(Trait::Imported) { cluster.import() } else { cluster.create() }?;
        cluster.balancers.machines.await_status("Health: OK")?;
        let alert = format!("\n[[alert]]\nurl = '{}'\n", Servers::alert_url());
        cluster.apply_configuration(&(cluster.balancers.read(0, CONFIGURATION)? + &alert), Outcome::Success)?;
        for (node, (group, _)) in site.groups().iter().enumerate() {
            cluster.command(&format!("baton move {group} {}", NODES[node]), Outcome::Success)?;
        }
        Ok(cluster)
    }

    fn create(&self) -> Result<()> {
        let Balancers { site, machines, .. } = &self.balancers;
        let vips: String = site.groups().iter().map(|(group, vip)| format!(" --vip {group}={vip}/24")).collect();
        machines.create(&format!("baton cluster init {}{vips} --accept-changes --admin-key", site.member_options()))?;
        for member in self.balancers.running() {
            let text = self.balancers.read(member, CONFIGURATION)?;
            let (head, groups) = text.split_once("\n[[group]]").context("the configuration has no group")?;
            let groups =
                groups.split("\n[[group]]").map(|group| format!("\n[[group]]{group}{}", site.group_sections()));
            self.balancers.machine(member)?.write(
                CONFIGURATION,
                0o600,
                head.to_owned() + &groups.collect::<String>(),
            )?;
            self.balancers.run(member, "systemctl start --no-block baton")?;
        }
        Ok(())
    }

    fn import(&mut self) -> Result<()> {
        let Balancers { site, machines, .. } = &self.balancers;
        for node in 0..NODES.len() {
            let text = site.keepalived_configuration(node, "");
            self.balancers.machine(node)?.write("/etc/keepalived/keepalived.conf", 0o644, text)?;
            self.balancers.run(node, "systemctl enable --now keepalived")?;
        }
        self.balancers.owners()?;
        let haproxy = if site.proxy == Proxy::Haproxy { "--haproxy" } else { "" };
        machines.create(&format!("baton cluster init --trial keepalived {} {haproxy}", site.member_options()))?;
        self.cut_over()
    }

    fn cut_over(&mut self) -> Result<()> {
        self.balancers.machines.await_status("Cutover: ready").context(Rule::Commands)?;
        self.predicted("baton cutover --yes", Outcome::Success).map(drop)
    }

    /// Runs a command on a member, and returns whether it has succeeded.
    pub fn attempt(&mut self, member: usize, command: &str) -> Result<bool> {
        let output =
            self.balancers.run(member, &format!("set +e; timeout 150 {command} 2>&1 </dev/null; echo exit $?"))?;
        self.transcript += &format!("{}# {command}\n{output}", self.balancers.name(member));
        Ok(output.ends_with("exit 0\n"))
    }

    /// Issues a command once, or once more if it came too early.
    fn command(&mut self, command: &str, outcome: Outcome) -> Result<bool> {
        let mut has_succeeded = self.attempt(self.host, command)?;
        if !has_succeeded && outcome == Outcome::Success && self.is_recovering {
            // A fault that appears during a change fails its health gate, and the revert loads the files on disk.
            if self.transcript.contains("have returned to the previous configuration") {
                self.balancers.nodes.iter_mut().for_each(Node::perhaps_reload);
                self.balancers.live.push(0);
                self.expected.required.retain(|codes| *codes != ["resource_warning"]);
            }
            self.await_recovery()?;
            has_succeeded = self.attempt(self.host, command)?;
        }
        let wrong = if has_succeeded { Outcome::Failure } else { Outcome::Success };
        if outcome == wrong {
            return Err(anyhow!("`{command}` should end in {outcome:?}").context(Rule::Commands));
        }
        Ok(has_succeeded)
    }

    /// Like [`Self::command`], after a dry run that must have the same result.
    fn predicted(&mut self, command: &str, outcome: Outcome) -> Result<bool> {
        let was_recovering = self.is_recovering;
        let prediction = self.attempt(self.host, &format!("{} --dry-run", command.replace(" --yes", "")))?;
        let has_succeeded = self.command(command, outcome)?;
        if prediction != has_succeeded && !was_recovering {
            return Err(anyhow!("the dry run of `{command}` had another result").context(Rule::Commands));
        }
        Ok(has_succeeded)
    }

    fn await_recovery(&mut self) -> Result<()> {
        warnings::await_truth(self)?;
        self.is_recovering = false;
        Ok(())
    }

    /// Performs an operation. `number` selects the node on which the operator works.
    pub fn perform(&mut self, operation: &Operation, world: World, number: usize) -> Result<()> {
        let (owner, nodes) = (self.balancers.owner_of(0)?, self.balancers.running_nodes());
        self.host = nodes[number % nodes.len()];
        let usual = if world.has_full_disk() { Outcome::Either } else { Outcome::Success };
        match operation {
            Operation::Move { group } => {
                self.move_group(*group, if world.has_standby() { usual } else { Outcome::Either })
            }
            Operation::Apply(change) => self.apply(*change, usual),
            Operation::Rollback(change) => self.apply_and_roll_back(*change),
            Operation::RotateKey => self.command("baton key rotate", usual).map(drop),
            Operation::Upgrade => self.upgrade(owner, usual),
            Operation::Drill => self.drill(),
            Operation::Replace => self.replace(1 - owner),
            Operation::Migrate => self.migrate(),
            Operation::FollowAdvice => self.follow_advice_about_files(),
            Operation::Begin(Condition::StandbyMode(role)) => {
                self.command(&format!("baton standby {}", NODES[role.node(owner)]), usual).map(drop)
            }
            Operation::Begin(Condition::Ban) => {
                self.command(&format!("baton ban web {}", NODES[owner]), usual)?;
                let has_left = || Ok(self.balancers.clients[0].server() == Some(1 - owner));
                wait::until(TIMEOUT, "the group to leave the node that it is banned from", has_left)
                    .context(Rule::Commands)
            }
            Operation::Begin(Condition::Maintenance) => self.command("baton maintenance on", usual).map(drop),
            Operation::Begin(Condition::SlowDisk(role)) => {
                let (length, period) = (Duration::from_millis(150), Duration::from_millis(250));
                self.slow_disk = Some(Periodic::slow_disk(self.balancers.data_dir(role.node(owner)), length, period));
                Ok(())
            }
            Operation::Begin(Condition::FullDisk(role)) => {
                self.filler = Some(disk::fill(&self.balancers.data_dir(role.node(owner)))?);
                Ok(())
            }
            Operation::End => self.end_condition(world),
            _ => self.balancers.perform(operation, world),
        }
    }

    fn move_group(&mut self, group: usize, outcome: Outcome) -> Result<()> {
        let (name, target) = (self.balancers.site.groups()[group].0, 1 - self.balancers.owner_of(group)?);
        if self.predicted(&format!("baton move {name} {} --no-drain", NODES[target]), outcome)? {
            let has_arrived = || Ok(self.balancers.clients[group].server() == Some(target));
            wait::until(warnings::TRUE_WITHIN, "the target of a move to serve", has_arrived).context(Rule::Commands)?;
        }
        Ok(())
    }

    fn apply_configuration(&mut self, text: &str, outcome: Outcome) -> Result<()> {
        self.balancers.machine(self.host)?.write("/etc/baton/new.toml", 0o600, text)?;
        let command = "baton config apply /etc/baton/new.toml --yes";
        // No dry run can know that a check will fail.
        if outcome == Outcome::Failure { self.command(command, outcome) } else { self.predicted(command, outcome) }
            .map(drop)
    }

    fn apply(&mut self, change: Change, outcome: Outcome) -> Result<()> {
        let text = self.balancers.read(self.host, CONFIGURATION)?;
        match change {
            Change::Check if text.contains(PASSING_CHECK) => {
                self.apply_configuration(&text.replace(PASSING_CHECK, ""), outcome)
            }
            Change::Check => self.apply_configuration(&(text + PASSING_CHECK), outcome),
            Change::FailingCheck => self.apply_configuration(&(text + FAILING_CHECK), Outcome::Failure),
            Change::InvalidFile => {
                self.balancers.machine(self.host)?.write("/run/new", 0o644, "frontend web\n  no-such-keyword\n")?;
                let path = File::Configuration.path(Proxy::Haproxy);
                self.predicted(&format!("baton config apply --yes --file {path}=/run/new"), Outcome::Failure).map(drop)
            }
            Change::Files(part) => self.apply_files(part),
        }
    }

    fn apply_files(&mut self, part: Part) -> Result<()> {
        let (version, mut command) = (self.balancers.new_version(), "baton config apply --yes".to_owned());
        for file in part.files() {
            let text = self.balancers.contents.of(&self.balancers.site, *file, version)?;
            self.balancers.machine(self.host)?.write(&format!("/run/{file:?}"), 0o600, text)?;
            command += &format!(" --file {}=/run/{file:?}", file.path(self.balancers.site.proxy));
        }
        self.predicted(&command, Outcome::Success)?;
        let mut written = self.written();
        for file in part.files() {
            self.managed[*file as usize] = Some(version);
            written.iter_mut().for_each(|node| node[*file as usize] = version);
        }
        self.expect_installed(written)
    }

    fn written(&self) -> [Versions; 2] {
        self.balancers.nodes.each_ref().map(|node| node.written)
    }

    /// Records the files that a revision has given the nodes. Baton reloads only HAProxy.
    fn expect_installed(&mut self, written: [Versions; 2]) -> Result<()> {
        for (node, written) in self.balancers.nodes.iter_mut().zip(written) {
            let has_changed = std::mem::replace(&mut node.written, written) != written;
            if has_changed { node.reload() } else { node.perhaps_reload() }
        }
        self.balancers.live.push(0);
        if self.balancers.site.proxy == Proxy::Nginx {
            self.balancers.running_nodes().into_iter().try_for_each(|node| self.balancers.reload(node))?;
        }
        Ok(())
    }

    fn apply_and_roll_back(&mut self, change: Change) -> Result<()> {
        let (written, managed) = (self.written(), self.managed);
        self.apply(change, Outcome::Success)?;
        self.command("baton config rollback --yes", Outcome::Success)?;
        self.managed = managed;
        if change == Change::Check { Ok(()) } else { self.expect_installed(written) }
    }

    fn upgrade(&mut self, owner: usize, outcome: Outcome) -> Result<()> {
        let mut members = self.balancers.running();
        members.sort_by_key(|member| (*member < NODES.len(), *member == owner));
        for member in members {
            self.balancers.run(member, "cp /usr/bin/baton /usr/bin/baton.new; mv /usr/bin/baton.new /usr/bin/baton")?;
            self.host = member;
            self.command("systemctl reload baton", outcome)?;
        }
        Ok(())
    }

    fn drill(&mut self) -> Result<()> {
        // The moves of this run do not wait for their drain, and a drill is refused until that is over.
        let drains = r#"baton status --json | grep -q '"draining_on": *"' || echo none"#;
        self.balancers.machines.await_output(self.balancers.name(self.host), drains, "none")?;
        // A busy test machine can be slower than promised, which the clients of the run judge by themselves.
        if self.command("baton drill web --yes", Outcome::Either)? {
            return warnings::ensure_none_left(self);
        }
        ensure!(self.transcript.ends_with("exit 1\n"), Rule::Commands);
        Ok(())
    }

    fn replace(&mut self, node: usize) -> Result<()> {
        self.balancers.run(node, "rm -r /etc/baton")?;
        self.balancers.lose_power(node)?;
        for entry in fs::read_dir(self.balancers.data_dir(node))? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        self.balancers.boot(node)?;
        let (machines, host) = (&self.balancers.machines, NODES[1 - node]);
        let replace =
            format!("(baton member replace {} && echo finished) </dev/null >/run/replace.log 2>&1 &", NODES[node]);
        self.balancers.run(1 - node, &replace)?;
        let printed =
            machines.await_output(host, "cat /run/replace.log", "baton cluster join").context(Rule::Commands)?;
        let join = printed.lines().find(|line| line.contains("baton cluster join")).context("no token")?.trim();
        self.host = node;
        self.command(join, Outcome::Success)?;
        self.command("systemctl start baton", Outcome::Success)?;
        self.balancers.machines.await_output(host, "cat /run/replace.log", "finished").context(Rule::Commands)?;
        // The new node gets the managed files, which takes a moment.
        self.await_recovery_with_any_files()?;
        for file in FILES {
            let version = self.managed[file as usize].unwrap_or(self.balancers.nodes[node].written[file as usize]);
            self.balancers.nodes[node].written[file as usize] = version;
        }
        self.balancers.reload(node)
    }

    fn await_recovery_with_any_files(&mut self) -> Result<()> {
        self.expected.allowed.extend(["managed_file_changed", "resource_warning", "runtime_state_differs"]);
        self.expected.required.clear();
        self.is_recovering = true;
        self.await_recovery()?;
        thread::sleep(Duration::from_secs(2));
        Ok(())
    }

    fn migrate(&mut self) -> Result<()> {
        self.predicted("baton cutover --rollback --yes", Outcome::Success)?;
        warnings::ensure_none_left(self)?;
        self.cut_over()
    }

    fn end_condition(&mut self, world: World) -> Result<()> {
        self.slow_disk = None;
        self.filler.take().map(fs::remove_file).transpose()?;
        let code = match world.condition {
            Some(Condition::StandbyMode(_)) => "standby_mode",
            Some(Condition::Ban) => "banned",
            Some(Condition::Maintenance) => "maintenance",
            _ => return self.balancers.perform(&Operation::End, world),
        };
        let problems = warnings::problems(&self.balancers, self.host)?;
        let advice = problems.iter().find(|problem| problem.code == code).and_then(warnings::Problem::advice);
        let command =
            advice.with_context(|| format!("no command ends `{code}`: {problems:?}")).context(Rule::Advice)?;
        self.command(&command, Outcome::Success).context(Rule::Advice).map(drop)
    }

    /// Follows the advice of one warning about files. What the status may say afterward follows from the files.
    fn follow_advice_about_files(&mut self) -> Result<()> {
        let problems = warnings::problems(&self.balancers, self.host)?;
        let is_about_files =
            |problem: &&warnings::Problem| ["resource_warning", "managed_file_changed"].contains(&&*problem.code);
        let Some(problem) = problems.iter().find(is_about_files) else { return Ok(()) };
        let command =
            problem.advice().with_context(|| format!("{problem:?} names no command")).context(Rule::Advice)?;
        let (proxy, mut written) = (self.balancers.site.proxy, self.written());
        let named: Vec<File> = FILES.into_iter().filter(|file| command.contains(file.path(proxy))).collect();
        // The newest version is the right one.
        if let Some(file) = named.first() {
            self.host = usize::from(written[1][*file as usize] > written[0][*file as usize]);
        }
        let confirmation = if named.is_empty() { "" } else { " --yes" };
        self.command(&format!("{command}{confirmation}"), Outcome::Success).context(Rule::Advice)?;
        for file in &named {
            let version = written[self.host][*file as usize];
            self.managed[*file as usize] = Some(version);
            written.iter_mut().for_each(|node| node[*file as usize] = version);
        }
        self.expect_installed(written)?;
        if named.is_empty() {
            self.balancers.nodes.iter_mut().for_each(super::files::Node::reload);
        }
        Ok(())
    }
}
