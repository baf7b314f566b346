//! The soak test: real agents at the default timing, under faults that last for minutes and under
//! ordinary operations, judged by the safety invariants and by [`crate::oracle`].

mod schedule;

use std::{
    fs,
    os::unix::fs::symlink,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_cluster::ids::MILLISECOND;
use baton_host::clock;

pub use self::schedule::Topology;
use self::schedule::{Episode, Fault, Operation};
use crate::{
    baton::{Baton, GROUP, Profile},
    chaos::commands,
    disk::{Disk, FrozenFilesystem},
    oracle::Oracles,
    periodic::Periodic,
    power,
    scene::Scene,
    topology::{Machine, Spec},
    wait,
};

/// How long the cluster may take to become healthy again after an episode.
const RECOVERY: Duration = Duration::from_secs(90);
/// How long a command may wait for a member with a fault before it is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of lines of each agent's log that a failure shows.
const LOG_LINES: usize = 60;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The shape of the cluster.
    pub topology: Topology,
    /// The seed of the schedule. In a pair, an odd seed gives the nodes a gateway to probe.
    pub seed: u64,
    /// The first episode to run, from 1.
    pub from: usize,
    /// No episode begins after this time.
    pub time: Duration,
    /// The length of the longest faults.
    pub longest_fault: Duration,
}

/// The totals of a run without a failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// The number of episodes.
    pub episodes: usize,
    /// The number of operations that succeeded.
    pub operations: usize,
    /// The number of operations that were refused or timed out, which a fault may justify.
    pub refused: usize,
    /// The longest time for which the client was not served.
    pub longest_outage: Duration,
}

/// Runs episodes until the time is up or one fails.
pub fn run(plan: Plan) -> Result<Summary> {
    let mut soak = Soak::start(plan)?;
    let began = Instant::now();
    for episode in schedule::episodes(plan.topology, plan.seed, plan.longest_fault).skip(plan.from.saturating_sub(1)) {
        if began.elapsed() >= plan.time {
            break;
        }
        let outage = soak.episode(&episode).map_err(|error| {
            eprintln!("{}", soak.logs());
            // The cause comes first, because summaries show only the start of an error.
            let summary = format!("{error:#}, in {episode:?} of {plan:?}");
            error.context(summary)
        })?;
        eprintln!(
            "{:?} {:3}: outage {outage:5.2?} in {:.0?} of {:?}",
            plan.topology, episode.number, episode.length, episode.faults
        );
        soak.summary.episodes += 1;
        soak.summary.longest_outage = soak.summary.longest_outage.max(outage);
    }
    Ok(soak.summary)
}

/// The faults that end when they are dropped.
#[derive(Default)]
struct Active {
    periodic: Vec<Periodic>,
    halted: Vec<FrozenFilesystem>,
    /// The positions of the voters that do not count as healthy.
    failed: Vec<usize>,
    /// The nodes whose `baton online` failed. Their `baton standby` may still take effect.
    standby: Vec<Machine>,
}

struct Soak {
    oracles: Oracles,
    scene: Scene,
    _disks: Vec<Disk>,
    voters: Vec<Machine>,
    topology: Topology,
    summary: Summary,
}

impl Soak {
    fn start(Plan { topology, seed, .. }: Plan) -> Result<Self> {
        let usual = Spec::standard("soak");
        let baton = Baton::new(Profile::named("default")?).with_drain_timeout(1).accepting_changes();
        let (spec, baton) = match topology {
            Topology::Three => (usual, baton),
            Topology::Five => (Spec { nodes: 3, spare: true, ..usual }, baton),
            Topology::Pair => (Spec { arbiter: false, ..usual }, baton.two_nodes()),
        };
        let builder = Scene::builder(spec)?;
        if topology == Topology::Pair && seed % 2 == 1 {
            builder.lab.add_gateway()?;
        }
        let disks = Disk::for_raft_logs(&builder.lab)?;
        let mut scene = builder.probe_every(10 * MILLISECOND).start(Box::new(baton))?;
        scene.wait_until_steady(RECOVERY)?;
        let (oracles, voters) = (Oracles::start(&scene.lab)?, scene.lab.voters().cloned().collect());
        Ok(Self { oracles, scene, _disks: disks, voters, topology, summary: Summary::default() })
    }

    /// Runs one episode, and returns its longest outage.
    fn episode(&mut self, episode: &Episode) -> Result<Duration> {
        let owner = self.scene.wait_for_single_owner(RECOVERY)?;
        let (from, began) = (clock::now(), Instant::now());
        let mut active = Active::default();
        for (fault, offset) in &episode.faults {
            self.inject(*fault, (owner + offset) % self.voters.len(), &mut active)?;
        }
        thread::sleep(episode.first_pause);
        for (operation, choice) in &episode.operations {
            match self.operate(*operation, *choice, &mut active)? {
                true => self.summary.operations += 1,
                false => self.summary.refused += 1,
            }
            thread::sleep(episode.length / 4);
        }
        thread::sleep(episode.length.saturating_sub(began.elapsed()));
        // A short episode must not end a failover that would have exceeded the bound.
        let bound = self.topology.bound();
        let served = || {
            self.oracles.client.attempts(clock::now() - 200 * MILLISECOND, u64::MAX).iter().any(|(_, by)| by.is_some())
        };
        wait::until(2 * bound, "the client to be served during the fault", || Ok(served()))?;
        self.repair(active)?;

        let now = clock::now();
        self.scene.check_safety()?;
        self.oracles.check_honesty(from)?;
        // No node can serve while the whole test machine is stalled.
        let outage =
            self.oracles.check_liveness(from, bound + Duration::from_nanos(self.scene.stall.worst(from, now)))?;
        self.oracles.forget(from);
        self.scene.wire.forget(from);
        self.scene.stall.forget(from);
        Ok(outage)
    }

    fn inject(&mut self, fault: Fault, voter: usize, active: &mut Active) -> Result<()> {
        let Scene { lab, system, .. } = &mut self.scene;
        let (machine, wires, backplanes) = (&self.voters[voter], lab.network_faults(), lab.backplanes());
        let milliseconds = Duration::from_millis;
        match fault {
            Fault::Dead => {
                wires.cut_off(&machine.name, &lab.networks())?;
                system.kill(voter)?;
                power::record_power_failure(lab, machine)?;
            }
            Fault::Killed => system.kill(voter)?,
            Fault::Paused => system.pause(voter)?,
            Fault::Isolated => wires.cut_off(&machine.name, &backplanes)?,
            Fault::DropOutbound => wires.drop_outbound(&machine.name, &backplanes)?,
            Fault::DropInbound => wires.drop_inbound(&machine.name, &backplanes)?,
            Fault::DiskHangs => active.halted.push(FrozenFilesystem::new(&Baton::data_dir(lab, machine))?),
            Fault::Stalls => {
                let pid = system.process(voter).context("no agent is running on that machine")?.pid();
                active.periodic.push(Periodic::stall(pid, milliseconds(20), milliseconds(70))?);
            }
            Fault::SlowDisk => {
                active.periodic.push(Periodic::slow_disk(
                    Baton::data_dir(lab, machine),
                    milliseconds(150),
                    milliseconds(250),
                ));
            }
        }
        if !matches!(fault, Fault::Stalls | Fault::SlowDisk) {
            active.failed.push(voter);
        }
        Ok(())
    }

    /// Performs an operation on a healthy machine. Returns whether it succeeded.
    fn operate(&self, operation: Operation, choice: usize, active: &mut Active) -> Result<bool> {
        let Active { failed, standby, .. } = active;
        let lab = &self.scene.lab;
        let healthy =
            self.voters.iter().enumerate().filter(|(voter, _)| !failed.contains(voter)).map(|(_, machine)| machine);
        let needs_node = matches!(operation, Operation::Standby | Operation::Move);
        let candidates: Vec<&Machine> = healthy.filter(|machine| !needs_node || lab.is_node(machine)).collect();
        let machine = candidates[choice % candidates.len()];
        let run = |arguments: &[&str]| Baton::command(lab, machine, arguments).is_ok();
        Ok(match operation {
            Operation::Reload => run(&["restart"]),
            Operation::Move => run(&["move", "--no-drain", GROUP, &machine.name]),
            // A node on standby is not eligible, so this waits until the failover is over.
            Operation::Standby => {
                let served = || {
                    self.oracles
                        .client
                        .attempts(clock::now() - 100 * MILLISECOND, u64::MAX)
                        .iter()
                        .all(|(_, by)| by.is_some())
                };
                thread::sleep(Duration::from_millis(200));
                wait::until(2 * self.topology.bound(), "the client to be served", || Ok(served()))?;
                let accepted = run(&["standby", "--no-wait", &machine.name]);
                let online = run(&["online", &machine.name]);
                standby.extend((!online).then(|| machine.clone()));
                accepted && online
            }
            Operation::Apply => {
                let file = commands::toggled_configuration(lab, machine)?;
                commands::interrupt(lab, machine, &["config", "apply", "--yes", &file], choice % 15, COMMAND_TIMEOUT)?
            }
            Operation::Rotate => commands::interrupt(lab, machine, &["key", "rotate"], choice % 20, COMMAND_TIMEOUT)?,
            Operation::Upgrade => {
                let link = Baton::binary_link(lab, machine);
                fs::remove_file(&link)?;
                symlink(Baton::binary()?, &link)?;
                run(&["restart"])
            }
        })
    }

    /// Ends all faults, boots the machines that are down, and waits until the cluster is healthy.
    fn repair(&mut self, active: Active) -> Result<()> {
        let Active { periodic, halted, failed, mut standby } = active;
        drop((periodic, halted));
        let Scene { lab, system, .. } = &mut self.scene;
        lab.network_faults().heal()?;
        for (voter, machine) in self.voters.iter().enumerate() {
            let running = system.process(voter).is_some_and(|agent| agent.is_running());
            let fenced = self.topology == Topology::Pair && power::fenced_nodes(lab)?.last() == Some(&machine.name);
            ensure!(running || fenced || failed.contains(&voter), "the agent on {} has exited", machine.name);
            if running {
                system.resume(voter)?;
            }
        }
        wait::until(RECOVERY, "the cluster to become healthy", || {
            // A fence that was already requested may still power a node off.
            system.start(lab)?;
            thread::sleep(Duration::from_millis(200));
            let mut healthy = true;
            for machine in &self.voters {
                let Some(status) = Baton::status(lab, machine)? else { return Ok(false) };
                let pair = &status["pair"];
                healthy &= pair.is_null()
                    || (pair["alone"].is_null() && pair["missed_ns"].is_null() && pair["fencing"] == false);
            }
            standby.retain(|machine| Baton::command(lab, machine, &["online", &machine.name]).is_err());
            Ok(healthy && standby.is_empty() && system.ready(lab).unwrap_or(false))
        })
    }

    fn logs(&mut self) -> String {
        let tail = |voter| {
            let output = self.scene.system.process(voter).map(|agent| agent.output()).unwrap_or_default();
            let lines: Vec<&str> = output.lines().collect();
            format!("--- {}\n{}\n", self.voters[voter].name, lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"))
        };
        (0..self.topology.voters()).map(tail).collect()
    }
}
