//! Replicated databases under faults, with a client that records every confirmed write. Baton's
//! nodes are prepared with the commands of the manual.

mod engine;
mod peers;
mod samples;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

pub use self::{engine::Engine, peers::PeerTiming, writer::Writer};
use crate::{
    baton::{Baton, GROUP, Profile},
    booted::Booted,
    example,
    managed::Managed,
    process::Proc,
    scene::Scene,
    topology::{Spec, VIP4},
    wait,
};

pub const TIMEOUT: Duration = Duration::from_secs(120);
const HOSTS: &str = "127.0.0.1 localhost\n10.77.0.1 lb1\n10.77.0.2 lb2\n10.77.0.3 lb3\n";
const PREPARE_UNIT: &str = "[Service]\nType=oneshot\nExecStart=/bin/sh -e /root/prepare.sh\n";
/// Asking the servers takes CPU time that they need.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns a timing that holds while several databases share two CPUs.
pub fn patient_profile() -> Profile {
    Profile::custom(Duration::from_millis(100), Duration::from_millis(1_500))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    /// A planned move.
    Move,
    /// The primary's server is killed.
    Crash,
    /// The primary's server is stopped with SIGSTOP.
    Freeze,
    /// The primary's machine loses its links and its processes. Unsynced writes survive.
    PowerCut,
    /// The primary's machine loses all its links.
    Partition,
    /// The replica's machine loses power.
    ReplicaLost,
}

/// How a site differs from the manual.
#[derive(Default)]
pub struct Variation<'a> {
    /// Shell commands that follow the manual's on each node.
    pub commands: &'a str,
    /// Further parameters of the resource agent, in TOML.
    pub parameters: &'a str,
    /// Further lines for the setup script of [`Booted::boot`].
    pub additions: &'a str,
    /// Whether the third machine runs the database too, instead of being an arbiter.
    pub has_three_nodes: bool,
}

/// A database on two nodes, with a third machine for the quorum.
pub struct DatabaseSite {
    pub writer: Writer,
    /// The machines of Patroni or Sentinel, if one of them takes the place of Baton.
    peer_machines: Vec<Proc>,
    pub scene: Scene,
    pub engine: Engine,
}

impl DatabaseSite {
    /// Runs the shipped example of a database.
    pub fn with_baton(engine: Engine, profile: Profile) -> Result<Self> {
        Self::with_variation(engine, profile, &Variation::default())
    }

    pub fn with_variation(engine: Engine, profile: Profile, variation: &Variation<'_>) -> Result<Self> {
        const TABLE: &str = "[group.resource.parameters]";
        let mut group = engine.example()?.replace(TABLE, &format!("{TABLE}\n{}", variation.parameters));
        let mut spec = Spec::standard("database");
        if variation.has_three_nodes {
            spec = Spec { nodes: 3, arbiter: false, ..spec };
            group = group.replace("lb1 lb2", "lb1 lb2 lb3");
        }
        let agents = Managed::new(example::with_group(&group, Baton::new(profile).accepting_changes())?)
            .with_additions(&format!("{}\n{}", engine::additions()?, variation.additions))
            .with_file("/etc/hosts", HOSTS)
            .with_file("/etc/systemd/system/baton.service.d/off.conf", "[Service]\nRestart=no\n")
            .with_file("/root/prepare.sh", &format!("{}\n{}", engine.preparation()?, variation.commands))
            .with_file("/etc/systemd/system/prepare.service", PREPARE_UNIT)
            .with_enabled("prepare");
        let scene = Scene::builder(spec)?.without_probe().start(Box::new(agents))?;
        let writer = Writer::start(scene.client()?, engine, vec![VIP4]);
        Ok(Self { writer, peer_machines: Vec::new(), scene, engine })
    }

    /// Runs a shell script on a node.
    pub fn run(&self, node: usize, script: &str) -> Result<String> {
        Booted::of(&self.scene.lab, &self.scene.lab.nodes[node])?.run(&["sh", "-ec", script])
    }

    /// Executes statements as the administrator of a node's server.
    pub fn sql(&self, node: usize, statements: &str) -> Result<String> {
        Ok(self.run(node, &self.engine.as_administrator(statements))?.trim().to_owned())
    }

    /// Waits until every replica has exactly the rows that the primary has now.
    pub fn compare_servers(&self, primary: usize) -> Result<()> {
        let read = |node: usize| self.writer.read(self.scene.lab.nodes[node].client_addresses.context("no address")?.0);
        (0..self.scene.lab.nodes.len()).filter(|node| *node != primary).try_for_each(|replica| {
            wait::until(TIMEOUT, "equal contents on both servers", || {
                let expected = read(primary)?;
                std::thread::sleep(POLL_INTERVAL);
                Ok(read(replica)?.range(..=expected.last().context("the primary is empty")?).eq(&expected))
            })
        })
    }

    /// Runs a command of Baton on the third machine.
    pub fn baton(&self, arguments: &[&str]) -> Result<String> {
        Baton::command(&self.scene.lab, self.scene.lab.voters().nth(2).context("the lab has two members")?, arguments)
    }

    /// Adds the logs to an error.
    pub fn with_logs<T>(&mut self, result: Result<T>) -> Result<T> {
        result.with_context(|| {
            let tail = "tail -n 15 /run/baton/web@*.log /var/log/postgresql/* /var/log/mysql/* /var/log/redis/* 2>/dev/null || true; \
                journalctl -o cat -n 50 -u 'peer*' || true; ps -eo pid,stat,etimes,comm; timeout 5 baton status || true";
            [self.run(0, tail), self.run(1, tail), self.baton(&["status"])].map(Result::unwrap_or_default).join("\n---\n")
        })
    }

    /// Waits until writes are confirmed and the replica could take over. Returns the primary.
    pub fn wait_for_redundancy(&mut self) -> Result<usize> {
        let primary = wait::until_some(TIMEOUT, "a primary with a current replica", || {
            std::thread::sleep(POLL_INTERVAL);
            if !self.peer_machines.is_empty() {
                return Ok(peers::redundant_primary(self));
            }
            // One cheap query comes first, because most of the time it shows that the pair is not ready.
            if !self.baton(&["status"]).is_ok_and(|status| status.contains("Health: OK")) {
                return Ok(None);
            }
            let Scene { system, lab, .. } = &mut self.scene;
            if system.ready(lab)? { system.owner(lab) } else { Ok(None) }
        })?;
        self.writer.wait_for_confirmations(TIMEOUT).map(|()| primary)
    }

    pub fn inject(&self, fault: Fault, primary: usize) -> Result<()> {
        let (lab, server) = (&self.scene.lab, self.engine.process_name());
        match fault {
            Fault::Move if self.peer_machines.is_empty() => self.run(primary, &format!("baton move {GROUP}")).map(drop),
            Fault::Move => peers::switch_over(self, primary),
            Fault::Crash => self.run(primary, &format!("pkill -KILL -x {server}")).map(drop),
            Fault::Freeze => self.run(primary, &format!("pkill -STOP -x {server}")).map(drop),
            Fault::Partition => lab.network_faults().cut_off(&lab.nodes[primary].name, &lab.networks()),
            Fault::ReplicaLost => self.inject(Fault::PowerCut, 1 - primary),
            Fault::PowerCut => {
                self.inject(Fault::Partition, primary)?;
                let script = format!(
                    "systemctl kill -s KILL 'baton*' 'peer*'; pkill -KILL -x {server} || true; \
                    while systemctl -q is-active baton peer; do sleep 0.05; done; rm -rf /run/baton/web@* /run/redis/* /run/mysqld/*"
                );
                self.run(primary, &script).map(drop)
            }
        }
    }

    /// Ends all network faults, and starts what a machine starts when it boots.
    pub fn restore(&self, node: usize) -> Result<()> {
        self.scene.lab.network_faults().heal()?;
        let units = if self.peer_machines.is_empty() { "baton" } else { "peer peer-server" };
        self.run(node, &format!("pkill -CONT -x {} || true; systemctl start {units}", self.engine.process_name()))
            .map(drop)
    }

    /// Injects a fault and repairs it. Returns the longest time without a write, or `None` if the
    /// writes did not resume within `limit`.
    pub fn trial(&mut self, fault: Fault, limit: Duration) -> Result<Option<Duration>> {
        let (primary, began) = (self.wait_for_redundancy()?, Instant::now());
        self.inject(fault, primary)?;
        let has_resumed = self.writer.wait_for_writes(limit).is_ok();
        self.restore(if fault == Fault::ReplicaLost { 1 - primary } else { primary })?;
        if self.peer_machines.is_empty() && matches!(fault, Fault::Crash | Fault::Freeze) {
            self.baton(&["group", "cleanup", GROUP])?;
        }
        self.wait_for_redundancy()?;
        Ok(has_resumed.then(|| self.writer.longest_gap(began)))
    }

    /// Deletes the data that was set aside on a node, and returns the paths.
    pub fn take_diverged(&self, node: usize) -> Result<String> {
        self.run(node, "find /var/lib -maxdepth 3 -name '*.diverged-*' -prune -print -exec rm -r {} +")
    }
}
