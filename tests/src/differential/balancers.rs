//! Two booted balancers with their clients and servers, and the work that needs neither Baton nor keepalived.

use std::{fs, path::PathBuf, thread, time::Duration};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_types::ids::Nanos;

use super::{
    Rule,
    clients::{self, Clients, Experience, REQUEST_TIMEOUT},
    files::{CERTIFICATE, Contents, FILES, File, MAP, Node, Part},
    schedule::{Condition, OVERLOAD_TIME, Operation, Runtime, World},
    servers::{self, Servers},
    site::{FIREWALL, Proxy, Site, TCP_PORT, Trait},
};
use crate::{
    booted::Booted,
    booted_site::{BootedSite, NODES},
    chaos::pair::build_network,
    load::proxy,
    safety::Claimants,
    topology::Spec,
    wait,
};

/// How long clients may wait for the service after everything has been repaired.
const RECOVERY: Duration = Duration::from_secs(45);
/// The schedule restarts units more often than people do.
const NO_START_LIMIT: &str = "[Unit]\nStartLimitIntervalSec=0\n";

pub struct Balancers {
    // The clients stop before the machines.
    pub clients: Vec<Clients>,
    pub servers: Servers,
    pub machines: BootedSite,
    pub site: Site,
    /// The unit that keeps the VIPs.
    pub daemon: &'static str,
    pub nodes: [Node; 2],
    pub contents: Contents,
    /// The values that clients may get for the entry of the map that is changed at runtime.
    pub live: Vec<u32>,
    newest_version: u32,
    pub dead_link: Option<usize>,
    /// The time that the lab has needed to boot machines.
    pub boot_time: Duration,
}

impl Balancers {
    /// Boots the machines, and starts their proxies.
    pub fn start(site: &Site, daemon: &'static str) -> Result<Self> {
        let arbiter = daemon == "baton" && site.has(Trait::Arbiter);
        let spec = Spec { arbiter, arbiter_probes: arbiter, backends: 1, ..Spec::standard(daemon) };
        let mut machines = BootedSite::unlocked(spec)?;
        // The run itself checks for two owners, because some faults may cause them.
        machines.scene.claimants = Claimants::Any;
        let lab = &machines.scene.lab;
        build_network(lab, site.network)?;
        let servers = Servers::start(&lab.backends[0].ns)?;
        let ports = [80, if site.proxy == Proxy::Haproxy { TCP_PORT } else { 80 }];
        let mut clients = Vec::new();
        for (_, vip) in site.groups() {
            clients.push(Clients::start(&lab.client()?.ns, vip.parse()?, ports)?);
        }
        let mut balancers = Self {
            clients,
            servers,
            machines,
            site: site.clone(),
            daemon,
            nodes: Default::default(),
            contents: Contents::default(),
            live: vec![0],
            newest_version: 0,
            dead_link: None,
            boot_time: Duration::ZERO,
        };
        for member in 0..balancers.machines.members.len() {
            balancers.install(member)?;
            balancers.lose_power(member)?;
            balancers.boot(member)?;
        }
        Ok(balancers)
    }

    fn install(&mut self, member: usize) -> Result<()> {
        let machine = self.machine(member)?.clone();
        machine.write("/etc/nftables.conf", 0o644, if self.site.has(Trait::Firewall) { FIREWALL } else { "" })?;
        if member < NODES.len() {
            machine.write(
                &format!("/etc/systemd/system/{}.service.d/lab.conf", self.site.proxy.name()),
                0o644,
                NO_START_LIMIT,
            )?;
            FILES.iter().try_for_each(|file| self.write(member, *file, 0))?;
        }
        Ok(())
    }

    pub fn name(&self, member: usize) -> &'static str {
        NODES.get(member).unwrap_or(&"arb")
    }

    pub fn machine(&self, member: usize) -> Result<&Booted> {
        self.machines.members.get(self.name(member)).with_context(|| format!("{} is off", self.name(member)))
    }

    /// Returns the members that are on.
    pub fn running(&self) -> Vec<usize> {
        (0..=NODES.len()).filter(|member| self.machine(*member).is_ok()).collect()
    }

    pub fn running_nodes(&self) -> Vec<usize> {
        self.running().into_iter().filter(|member| *member < NODES.len()).collect()
    }

    pub fn run(&self, member: usize, script: &str) -> Result<String> {
        self.machine(member)?.run(&["sh", "-ec", script])
    }

    /// Returns the directory of the test machine that a member has as `/var/lib/baton`.
    pub fn data_dir(&self, member: usize) -> PathBuf {
        self.machines.scene.lab.dir().path().join(format!("{}.data", self.name(member)))
    }

    /// Waits until a group is served, and returns by which node.
    pub fn owner_of(&self, group: usize) -> Result<usize> {
        let what = format!("{} to serve {}", self.daemon, self.site.groups()[group].0);
        wait::until_some(RECOVERY, &what, || Ok(self.clients[group].server())).context(Rule::Clients)
    }

    pub fn owners(&self) -> Result<Vec<usize>> {
        (0..self.clients.len()).map(|group| self.owner_of(group)).collect()
    }

    /// Waits until all clients are served, and the fate of the connections that are open now is known.
    pub fn await_clients(&self) -> Result<()> {
        let now = clock::now();
        thread::sleep(REQUEST_TIMEOUT);
        self.owners()?;
        let have_renewed = || Ok(self.clients.iter().all(|clients| clients.have_renewed_since(now)));
        wait::until(RECOVERY, "new downloads to begin", have_renewed).context(Rule::Clients)
    }

    pub fn take_experiences(&self, began: Nanos) -> Vec<Experience> {
        self.clients.iter().map(|clients| clients.take_experience(began)).collect()
    }

    /// Performs the part of an operation that is the same with either daemon.
    pub fn perform(&mut self, operation: &Operation, world: World) -> Result<()> {
        let owner = self.owner_of(0)?;
        match operation {
            Operation::Edit(role, part) => self.edit(role.node(owner), *part),
            Operation::EditAndReload(role, part) => {
                self.edit(role.node(owner), *part)?;
                self.reload(role.node(owner))
            }
            Operation::Reload(role) => self.reload(role.node(owner)),
            Operation::Restart(role) => self.restart(role.node(owner)),
            Operation::UpgradeProxy(role) => self.upgrade_proxy(role.node(owner)),
            Operation::Runtime(change) => self.change_at_runtime(*change),
            Operation::Firewall(role) => self.save_and_load_firewall(role.node(owner)),
            Operation::RestartNetwork(role) => self.restart_network(role.node(owner)),
            Operation::Reboot(role) => {
                self.shut_down(role.node(owner))?;
                self.boot(role.node(owner))
            }
            Operation::ToggleBackend => {
                self.servers.toggle_staging();
                Ok(())
            }
            Operation::Overload => self.overload(),
            Operation::Faults(episode) => self.suffer(episode),
            Operation::Begin(Condition::StandbyOff) => self.shut_down(1 - owner),
            Operation::End if world.condition == Some(Condition::StandbyOff) => self.boot(1 - owner),
            Operation::Begin(Condition::DeadLink(role)) => {
                self.dead_link = Some(role.node(owner));
                self.rewire(|_| Ok(()))
            }
            Operation::End => {
                self.dead_link = None;
                self.rewire(|_| Ok(()))
            }
            _ => Ok(()),
        }
    }

    pub fn new_version(&mut self) -> u32 {
        self.newest_version += 1;
        self.newest_version
    }

    pub fn write(&mut self, node: usize, file: File, version: u32) -> Result<()> {
        let text = self.contents.of(&self.site, file, version)?;
        let mode = if file == File::Certificate { 0o600 } else { 0o644 };
        self.nodes[node].written[file as usize] = version;
        self.machine(node)?.write(file.path(self.site.proxy), mode, text)
    }

    /// Gives a node the version that the other one has, if that is newer, and otherwise a new one.
    pub fn edit(&mut self, node: usize, part: Part) -> Result<()> {
        let [own, other] = [node, 1 - node].map(|node| self.nodes[node].written[part.files()[0] as usize]);
        let version = if other > own { other } else { self.new_version() };
        part.files().iter().try_for_each(|file| self.write(node, *file, version))
    }

    pub fn reload(&mut self, node: usize) -> Result<()> {
        let owners = self.owners()?;
        let worker = self.workers(node)?;
        self.run(node, &format!("systemctl reload {}", self.site.proxy.name()))?;
        // systemd only sends a signal.
        wait::until(RECOVERY, "a new worker", || Ok(self.workers(node).is_ok_and(|new| new != worker)))?;
        self.nodes[node].reload();
        if owners.iter().all(|owner| *owner == node) && self.clients.len() == 1 {
            self.live = vec![0];
        } else if self.clients.len() > 1 {
            self.live.push(0);
        }
        Ok(())
    }

    /// Returns something that changes with each reload.
    fn workers(&self, node: usize) -> Result<String> {
        match self.site.proxy {
            Proxy::Haproxy => Ok(format!("{:?}", proxy::worker_at(&self.socket(node)?)?)),
            Proxy::Nginx => self.run(node, "pgrep --newest --exact nginx"),
        }
    }

    fn restart(&mut self, node: usize) -> Result<()> {
        if self.clients.len() > 1 || self.owner_of(0)? == node {
            self.live.push(0);
        }
        self.nodes[node].reload();
        self.run(node, &format!("systemctl restart {}", self.site.proxy.name())).map(drop)
    }

    /// Does what the package does.
    fn upgrade_proxy(&mut self, node: usize) -> Result<()> {
        let program = format!("/usr/sbin/{}", self.site.proxy.name());
        self.run(node, &format!("cp {program} {program}.new; mv {program}.new {program}"))?;
        self.restart(node)
    }

    fn socket(&self, node: usize) -> Result<PathBuf> {
        Ok(self.machine(node)?.root().join("run/haproxy/admin.sock"))
    }

    fn change_at_runtime(&mut self, change: Runtime) -> Result<()> {
        let version = self.new_version();
        if change == Runtime::SetMap {
            self.live = vec![version];
            return proxy::query(&self.socket(self.owner_of(0)?)?, &format!("set map {MAP} /live {version}")).map(drop);
        }
        let certificate = self.contents.of(&self.site, File::Certificate, version)?;
        for node in self.running_nodes() {
            let socket = self.socket(node)?;
            if change == Runtime::AddServer {
                proxy::query(&socket, &format!("add server added/web {}:{}", servers::ADDRESS, servers::port_of(0)))?;
                proxy::query(&socket, "enable server added/web")?;
                self.nodes[node].processes.iter_mut().for_each(|process| process.has_added_server = true);
            } else {
                proxy::query(&socket, &format!("set ssl cert {CERTIFICATE} <<\n{certificate}"))?;
                let response = proxy::query(&socket, &format!("commit ssl cert {CERTIFICATE}"))?;
                ensure!(response.contains("Success"), "HAProxy has refused the certificate: {response}");
                self.nodes[node].processes.iter_mut().for_each(|process| process.runtime_certificate = Some(version));
            }
        }
        Ok(())
    }

    fn save_and_load_firewall(&self, node: usize) -> Result<()> {
        self.run(node, "(echo flush ruleset; nft list ruleset) >/etc/nftables.conf; nft -f /etc/nftables.conf")
            .map(drop)
    }

    fn overload(&self) -> Result<()> {
        let _rush = clients::rush(&self.machines.scene.client()?, self.site.groups()[0].1.parse()?)?;
        thread::sleep(OVERLOAD_TIME);
        Ok(())
    }

    /// Returns the end of the journals.
    pub fn journals(&self, since: Duration) -> String {
        let journal = format!("journalctl --no-pager -o short-precise --since -{}s", since.as_secs() + 2);
        let script = format!("{journal} | grep -v 'unmet condition' | tail -n 600");
        self.running().into_iter().filter_map(|member| self.run(member, &script).ok()).collect()
    }

    pub fn read(&self, member: usize, path: &str) -> Result<String> {
        let file = self.machine(member)?.root().join(path.trim_start_matches('/'));
        fs::read_to_string(file).with_context(|| format!("cannot read {path} on {}", self.name(member)))
    }
}
