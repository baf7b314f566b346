//! The soak test: real agents at the default timing, under faults that last for minutes and under
//! ordinary operations, judged by the safety invariants and by [`crate::oracle`].

mod schedule;
mod tasks;

use std::{
    collections::BTreeMap,
    fmt, thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_host::clock;
use baton_types::ids::MILLISECOND;

use self::schedule::{Episode, Fault};
pub use self::schedule::{ROUND, TASKS, Task, Topology};
use crate::{
    baton::{Baton, Profile},
    disk::{Disk, FrozenFilesystem},
    oracle::{
        Oracles,
        operator::{Operator, Tally},
        preconditions::Condition,
    },
    pause::PausedMachine,
    periodic::Periodic,
    power,
    scene::Scene,
    topology::CLIENT_NETWORK,
    topology::{Machine, Spec},
    wait,
};

/// How long the cluster may take to become healthy again after an episode.
const RECOVERY: Duration = Duration::from_secs(90);
/// Without heartbeats on the client network, only the periodic probes notice a silent link.
const SILENCE_DETECTION: Duration = Duration::from_secs(3);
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
    /// The maximum number of episodes.
    pub episodes: usize,
    /// No episode begins after this time.
    pub time: Duration,
    /// The length of the longest faults.
    pub longest_fault: Duration,
}

/// The totals of a run without a failure.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of episodes.
    pub episodes: usize,
    /// The results of the operator's commands.
    pub commands: Tally,
    /// How often each task ran to its successful end.
    pub completed: BTreeMap<Task, usize>,
    /// The longest time for which the client was not served.
    pub longest_outage: Duration,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { episodes, commands, completed, longest_outage } = self;
        write!(f, "{episodes} episodes, longest outage {longest_outage:.2?}\ncompleted: {completed:?}\n{commands}")
    }
}

/// Runs episodes until the time is up or one fails.
pub fn run(plan: Plan) -> Result<Summary> {
    let mut soak = Soak::start(plan)?;
    let began = Instant::now();
    let episodes = schedule::episodes(plan.topology, plan.seed, plan.longest_fault);
    for episode in episodes.skip(plan.from.saturating_sub(1)).take(plan.episodes) {
        if began.elapsed() >= plan.time {
            break;
        }
        let start = Instant::now();
        let outage = soak.episode(&episode).map_err(|error| {
            eprintln!("{}", soak.logs());
            // The cause comes first, because summaries show only the start of an error.
            let summary = format!("{error:#}, in {episode:?} of {plan:?}");
            error.context(summary)
        })?;
        eprintln!(
            "{:?} {:3}: outage {outage:5.2?} in {:.0?} of {:?}",
            plan.topology,
            episode.number,
            start.elapsed(),
            episode.faults
        );
        soak.summary.episodes += 1;
        soak.summary.longest_outage = soak.summary.longest_outage.max(outage);
    }
    Ok(Summary { commands: soak.operator.tally, ..soak.summary })
}

/// The faults of an episode. The periodic ones and the hung disks end when they are dropped.
struct Active {
    periodic: Vec<Periodic>,
    halted: Vec<FrozenFilesystem>,
    /// The effect of the faults on each voter.
    members: Vec<Condition>,
    /// The number of fences before the episode.
    earlier_fences: usize,
    /// Whether both nodes of a pair are running and have lost contact, so that either may be fenced.
    is_split: bool,
}

struct Soak {
    oracles: Oracles,
    scene: Scene,
    _disks: Vec<Disk>,
    voters: Vec<Machine>,
    topology: Topology,
    operator: Operator,
    /// The nodes on which `baton standby` or `baton online` failed as expected.
    maybe_standby: Vec<Machine>,
    summary: Summary,
}

impl Soak {
    fn start(Plan { topology, seed, .. }: Plan) -> Result<Self> {
        let usual = Spec::standard("soak");
        let baton =
            Baton::new(Profile::named("default")?).with_drain_timeout(1).accepting_changes().with_own_key_files();
        let (spec, baton) = match topology {
            Topology::Three => (usual, baton),
            Topology::Five => (Spec { nodes: 3, spare: true, ..usual }, baton),
            Topology::Pair => (Spec { arbiter: false, ..usual }, baton.two_nodes()),
            Topology::NetworkPair => (Spec { arbiter: false, ..usual }, baton.network_pair()),
        };
        let mut builder = Scene::builder(spec)?;
        if topology == Topology::NetworkPair {
            builder = builder.with_gateway()?;
        } else if topology != Topology::Pair || seed % 2 == 1 {
            builder.lab.add_gateway()?;
        }
        let disks = Disk::for_raft_logs(&builder.lab)?;
        let mut scene = builder.probe_every(10 * MILLISECOND).start(Box::new(baton))?;
        scene.wait_until_steady(RECOVERY)?;
        let (oracles, voters) = (Oracles::start(&scene.lab)?, scene.lab.voters().cloned().collect());
        Ok(Self {
            oracles,
            scene,
            _disks: disks,
            voters,
            topology,
            operator: Operator::default(),
            maybe_standby: Vec::new(),
            summary: Summary::default(),
        })
    }

    /// Runs one episode, and returns its longest outage.
    fn episode(&mut self, episode: &Episode) -> Result<Duration> {
        let owner = self.scene.wait_for_single_owner(RECOVERY)?;
        let (from, began) = (clock::now(), Instant::now());
        let mut active = Active {
            periodic: Vec::new(),
            halted: Vec::new(),
            members: vec![Condition::Healthy; self.voters.len()],
            earlier_fences: power::fenced_nodes(&self.scene.lab)?.len(),
            is_split: false,
        };
        for (fault, offset) in &episode.faults {
            self.inject(*fault, (owner + offset) % self.voters.len(), &mut active)?;
        }
        for (position, (task, choice)) in episode.during.iter().enumerate() {
            let races = episode.races && position == 0;
            if !races {
                self.wait_for_fence(&mut active)?;
            }
            self.perform(*task, *choice, &active.members, races)
                .with_context(|| format!("{task:?} during the faults"))?;
            thread::sleep(episode.length / 4);
        }
        thread::sleep(episode.length.saturating_sub(began.elapsed()));
        let is_silent = episode.faults.iter().any(|(fault, _)| *fault == Fault::SilentLink);
        let detection = if is_silent { SILENCE_DETECTION } else { Duration::ZERO };
        thread::sleep(2 * detection);
        // A short episode must not end a failover that would have exceeded the bound.
        let bound = self.topology.bound() + detection;
        let served = || {
            self.oracles.client.attempts(clock::now() - 200 * MILLISECOND, u64::MAX).iter().any(|(_, by)| by.is_some())
        };
        wait::until(2 * bound, "the client to be served during the fault", || Ok(served()))?;
        self.repair(active)?;
        for (task, choice) in &episode.after {
            let healthy = vec![Condition::Healthy; self.voters.len()];
            self.perform(*task, *choice, &healthy, false).with_context(|| format!("{task:?} after the repair"))?;
            self.scene.wait_for_single_owner(RECOVERY)?;
        }

        let now = clock::now();
        self.scene.check_safety()?;
        self.oracles.check_honesty(from + u64::try_from(detection.as_nanos())?)?;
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
        let (machine, wires) = (&self.voters[voter], lab.network_faults());
        let backplanes = if self.topology == Topology::NetworkPair { lab.networks() } else { lab.backplanes() };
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
            Fault::MachinePaused(length) => {
                let paused = PausedMachine::new(lab, machine)?;
                thread::sleep(length);
                paused.resume(lab)?;
            }
            Fault::SilentLink if lab.is_node(machine) => wires.cut_off(&machine.name, &[CLIENT_NETWORK])?,
            Fault::SilentLink => {}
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
        active.members[voter] = match fault {
            Fault::Dead | Fault::Killed | Fault::Paused | Fault::Isolated | Fault::DropOutbound => Condition::Down,
            Fault::DropInbound => Condition::Deaf,
            Fault::DiskHangs => Condition::DiskHangs,
            Fault::MachinePaused(_) | Fault::SilentLink | Fault::Stalls | Fault::SlowDisk => Condition::Healthy,
        };
        let cuts_backplane = matches!(fault, Fault::Isolated | Fault::DropOutbound | Fault::DropInbound);
        active.is_split |= cuts_backplane && self.topology == Topology::Pair;
        Ok(())
    }

    /// Waits until one node of a split pair is fenced. The other one then runs alone, even if it is
    /// the one with the fault.
    fn wait_for_fence(&self, active: &mut Active) -> Result<()> {
        if !active.is_split {
            return Ok(());
        }
        let lab = &self.scene.lab;
        let fenced = wait::until_some(self.topology.bound(), "one node of the pair to be fenced", || {
            Ok(power::fenced_nodes(lab)?.get(active.earlier_fences).and_then(|name| lab.node(name)))
        })?;
        active.members.fill(Condition::Healthy);
        active.members[fenced] = Condition::Down;
        active.is_split = false;
        Ok(())
    }

    /// Ends all faults, boots the machines that are down, and waits until the cluster is healthy.
    fn repair(&mut self, active: Active) -> Result<()> {
        let Active { periodic, halted, members, earlier_fences, .. } = active;
        drop((periodic, halted));
        let Scene { lab, system, .. } = &mut self.scene;
        lab.network_faults().heal()?;
        for (voter, machine) in self.voters.iter().enumerate() {
            let running = system.process(voter).is_some_and(|agent| agent.is_running());
            let fenced = power::fenced_nodes(lab)?[earlier_fences..].contains(&machine.name);
            ensure!(
                running || fenced || members[voter] != Condition::Healthy,
                "the agent on {} has exited",
                machine.name
            );
            if running {
                system.resume(voter)?;
            }
        }
        wait::until(RECOVERY, "the cluster to become healthy", || {
            let Scene { lab, system, .. } = &mut self.scene;
            // A fence that was already requested may still power a node off.
            system.start(lab)?;
            thread::sleep(Duration::from_millis(200));
            for machine in &self.voters {
                let Some(status) = Baton::status(lab, machine)? else { return Ok(false) };
                let pair = &status["pair"];
                let is_paired = pair["alone"].is_null() && pair["missed_ns"].is_null() && pair["fencing"] == false;
                if !pair.is_null() && !is_paired {
                    return Ok(false);
                }
            }
            let Some(owner) = system.owner(lab)? else { return Ok(false) };
            self.end_standby_mode(owner)?;
            // An agent that has just been fenced is an error here, and starts at the next attempt.
            Ok(self.scene.system.ready(&self.scene.lab).unwrap_or(false))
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
