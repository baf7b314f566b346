//! Injects and repairs the faults of a case.

use std::{fs, mem, path::PathBuf, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use baton_ebpf::wire;
use rand::{SeedableRng, rngs::SmallRng};
use rustix::process::{Pid, Signal, kill_process};

use super::{
    cases::{FaultKind, Victim},
    commands,
    schedule::Step,
    step::FAILOVER_TIMEOUT,
};
use crate::{
    address_conflict,
    baton::{Baton, GROUP},
    burn::Burners,
    disk::{self, FrozenFilesystem},
    garbage,
    oracle::{
        operator::{Command, Operator},
        preconditions::{Operation, Situation},
    },
    pause::PausedMachine,
    replay::Tap,
    saturation::Saturated,
    scene::Scene,
    topology::{CLIENT_NETWORK, Lab, Machine, VIP4, VIP6},
    torn_write, wait,
};

/// The agents' port.
const PORT: u16 = 7420;
/// The number of busy loops: four per CPU on a two-CPU machine.
const BURNERS: usize = 8;
/// The number of signals in a reload storm.
const RELOADS: usize = 200;
/// The pauses between those signals, used cyclically. They range from less than one restart takes
/// to more.
const RELOAD_PAUSES_MS: [u64; 7] = [0, 1, 2, 5, 10, 20, 40];
/// A serving agent that has not restarted for this long has no pending reload. A reload that
/// arrives too early is deferred by one second.
const RELOAD_SETTLE_TIME: Duration = Duration::from_secs(3);
/// The number of heartbeats to capture, and how often to replay them.
const REPLAYED: usize = 20;
const REPLAYS: usize = 10;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The share of frames that a lossy link drops.
const LOSSY_PERCENT: u8 = 10;
/// The number of moves in a rehearsal. It exceeds the number of ranks, and is even so that the group
/// ends where it began.
const REHEARSED_MOVES: usize = 6;
/// The arbiter's position among the voters.
const ARBITER: usize = 2;
/// The configuration lines between which [`FaultKind::LeaseChange`] alternates.
const LEASES: [&str; 2] = ["lease = \"100ms\"", "lease = \"120ms\""];
/// The replacement that makes one machine's configuration differ from the others.
const DIFFERENCE: (&str, &str) = ("[[group]]\n", "[[group]]\nstickiness = 77\n");

/// The injected faults that need a repair. After a failure the whole lab is removed, so dropping
/// this does not repair the cluster.
#[derive(Debug)]
pub struct ActiveFaults<'a> {
    step: &'a Step,
    /// The node that served before the case.
    owner: usize,
    operator: &'a mut Operator,
    paused: Option<PausedMachine>,
    stopped: Vec<usize>,
    hung: Vec<usize>,
    filled: Vec<PathBuf>,
    frozen: Vec<FrozenFilesystem>,
    read_only: Vec<usize>,
    mismatched: Vec<usize>,
    burners: Option<Burners>,
    saturated: Option<Saturated>,
    /// The `baton` commands to run on the first node during the repair.
    undo_commands: Vec<Vec<String>>,
}

impl<'a> ActiveFaults<'a> {
    /// Begins a step on a healthy cluster in which `owner` serves.
    pub const fn new(step: &'a Step, owner: usize, operator: &'a mut Operator) -> Self {
        Self {
            step,
            owner,
            operator,
            paused: None,
            stopped: Vec::new(),
            hung: Vec::new(),
            filled: Vec::new(),
            frozen: Vec::new(),
            read_only: Vec::new(),
            mismatched: Vec::new(),
            burners: None,
            saturated: None,
            undo_commands: Vec::new(),
        }
    }

    /// Injects a fault on each victim in quick succession.
    pub fn inject(&mut self, scene: &mut Scene, fault: FaultKind, victim: Victim) -> Result<()> {
        let owner = self.owner;
        if self.inject_cluster_wide(scene, fault)? {
            return Ok(());
        }
        for voter in victim.voters(owner) {
            self.inject_on_voter(scene, fault, voter).with_context(|| format!("cannot inject `{}`", fault.name()))?;
        }
        if fault == FaultKind::Reboot {
            // Clear the state only after all victims are down, so that none sees a peer still
            // running.
            for voter in victim.voters(owner) {
                clear_kernel_state(&scene.lab, &machine(&scene.lab, voter)?)?;
            }
        }
        Ok(())
    }

    /// Injects a fault that affects the whole cluster. Returns `false` for any other fault.
    fn inject_cluster_wide(&mut self, scene: &mut Scene, fault: FaultKind) -> Result<bool> {
        let (situation, host) = (Situation::healthy(&scene.lab, self.owner), machine(&scene.lab, 1)?);
        match fault {
            FaultKind::Load => self.burners = Some(Burners::start(scene.lab.dir(), &scene.lab.observer.ns, BURNERS)?),
            FaultKind::Saturated => self.saturated = Some(Saturated::start(&scene.lab)?),
            FaultKind::AddressConflict => address_conflict::claim_repeatedly(&scene.lab.observer)?,
            FaultKind::LeaseChange => {
                Baton::edit(&scene.lab, |_, text| match text.contains(LEASES[0]) {
                    true => text.replace(LEASES[0], LEASES[1]),
                    false => text.replace(LEASES[1], LEASES[0]),
                })?;
                self.restart_all(scene)?;
            }
            FaultKind::KeyRotation => {
                for step in ["add", "switch", "retire"] {
                    self.run(scene, Operation::Rotate, 0, &["key", step])?;
                    self.restart_all(scene)?;
                    Baton::wait_for_same_keys(&scene.lab, &scene.lab.nodes[0])?;
                }
            }
            FaultKind::ReplaceVoter => {
                for [old, new] in [["arb", "spare"], ["spare", "arb"]] {
                    self.run(scene, Operation::ChangeMembers, 0, &["voter", "replace", old, new])?;
                }
            }
            FaultKind::Apply => {
                commands::apply(scene, self.operator, &situation, &host, self.step.choice)?;
            }
            FaultKind::Rotate => {
                commands::rotate(scene, self.operator, &situation, &host, self.step.choice)?;
            }
            FaultKind::Reinstall => {
                commands::reinstall(scene, self.operator, self.owner, ARBITER, FAILOVER_TIMEOUT)?;
            }
            FaultKind::ClusterStop => {
                self.run(scene, Operation::Setting, 0, &["cluster", "stop", "--no-wait"])?;
                self.undo_commands.push(to_strings(&["cluster", "start", "--no-wait"]));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn inject_on_voter(&mut self, scene: &mut Scene, fault: FaultKind, voter: usize) -> Result<()> {
        let victim = machine(&scene.lab, voter)?;
        let (lab, system) = (&scene.lab, &mut scene.system);
        let (name, wires, backplanes) = (victim.name.as_str(), lab.network_faults(), lab.backplanes());
        match fault {
            FaultKind::CutOff => wires.cut_off(name, &lab.networks())?,
            FaultKind::Backplane => wires.cut_off(name, &backplanes)?,
            FaultKind::OneLink => wires.cut_off(name, &backplanes[..1])?,
            FaultKind::LinkDown => wires.link_down(name, &backplanes[0])?,
            FaultKind::Partition => wires.cut_between(name, &lab.nodes[1 - self.owner].name, &backplanes)?,
            FaultKind::DropInbound => wires.drop_inbound(name, &backplanes)?,
            FaultKind::DropOutbound => wires.drop_outbound(name, &backplanes)?,
            FaultKind::ClientLinkDown => wires.link_down(name, CLIENT_NETWORK)?,
            FaultKind::Kill | FaultKind::Reboot => system.kill(voter)?,
            FaultKind::Stop => {
                system.pause(voter)?;
                self.stopped.push(voter);
            }
            FaultKind::Pause => self.paused = Some(PausedMachine::new(lab, &victim)?),
            FaultKind::BriefPause => {
                let paused = PausedMachine::new(lab, &victim)?;
                thread::sleep(self.step.brief_pause());
                paused.resume(lab)?;
            }
            FaultKind::Hang => {
                system.hang(lab, voter)?;
                self.hung.push(voter);
            }
            FaultKind::DeleteVips => {
                victim.ns.ip(&format!("address del {VIP4}/32 dev front0\naddress del {VIP6}/128 dev front0"))?;
            }
            FaultKind::Garbage => send_garbage(lab, &victim, &lab.nodes[1 - voter])?,
            FaultKind::Forged => replay(&victim, &lab.nodes[1 - voter])?,
            FaultKind::DiskFull => self.filled.push(disk::fill(&Baton::data_dir(lab, &victim))?),
            FaultKind::DiskHang => self.frozen.push(FrozenFilesystem::new(&Baton::data_dir(lab, &victim))?),
            FaultKind::Move => self.move_from(scene, voter)?,
            FaultKind::Rehearsal => {
                for from in [voter, 1 - voter].into_iter().cycle().take(REHEARSED_MOVES) {
                    self.move_from(scene, from)?;
                }
            }
            FaultKind::Restart => {
                self.restart(scene, voter)?;
                scene.wait_for_single_owner(RECOVERY_TIMEOUT)?;
            }
            FaultKind::Reloads => {
                let pid = system.process(voter).context("no agent is running on that machine")?.pid();
                let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid PID")?;
                for pause in RELOAD_PAUSES_MS.into_iter().cycle().take(RELOADS) {
                    thread::sleep(Duration::from_millis(pause));
                    // Signal only the agent and not its process group, as a service manager does.
                    kill_process(pid, Signal::HUP).context("the agent exited during a reload")?;
                }
                // Wait for the last reload, or the next fault could hit an agent that is
                // restarting.
                let start = || anyhow::Ok(Baton::status(lab, &victim)?.map(|status| status["incarnation"].clone()));
                wait::until(RECOVERY_TIMEOUT, "the reloads to finish", || {
                    let before = start()?;
                    thread::sleep(RELOAD_SETTLE_TIME);
                    Ok(before.is_some() && start()? == before)
                })?;
            }
            FaultKind::Lossy => wires.add_packet_loss(name, &backplanes[0], LOSSY_PERCENT)?,
            FaultKind::DiskReadOnly => {
                disk::fail(&Baton::data_dir(lab, &victim))?;
                self.read_only.push(voter);
                // The agent notices the error only when it writes the next log entry.
                let other = lab.nodes[1 - voter].name.clone();
                for state in ["on", "off"] {
                    self.run(scene, Operation::Setting, 1 - voter, &["maintenance", state, "--node", &other])?;
                }
            }
            FaultKind::TornWrite => {
                system.kill(voter)?;
                torn_write::write(&Baton::data_dir(lab, &victim))?;
            }
            FaultKind::ConfigMismatch => {
                self.mismatched.push(voter);
                self.reconfigure(scene, voter, DIFFERENCE)?;
            }
            FaultKind::SetStandby => {
                self.run(scene, Operation::Setting, voter, &["standby", "--no-wait", name])?;
                self.undo_commands.push(to_strings(&["online", name]));
            }
            FaultKind::Ban => {
                self.run(scene, Operation::Setting, voter, &["ban", GROUP, name])?;
                self.undo_commands.push(to_strings(&["clear", GROUP]));
            }
            // `inject_cluster_wide` handles these faults.
            FaultKind::Load
            | FaultKind::Saturated
            | FaultKind::AddressConflict
            | FaultKind::LeaseChange
            | FaultKind::KeyRotation
            | FaultKind::ReplaceVoter
            | FaultKind::Apply
            | FaultKind::Rotate
            | FaultKind::Reinstall
            | FaultKind::ClusterStop => {}
        }
        Ok(())
    }

    /// Repairs the networks and disks, starts the agents that are not running, and reverts the
    /// operator's commands.
    pub fn heal(mut self, scene: &mut Scene) -> Result<()> {
        if let Some(paused) = self.paused.take() {
            paused.resume(&scene.lab)?;
        }
        scene.lab.network_faults().heal()?;
        (self.burners, self.saturated) = (None, None);
        self.frozen.clear();
        for file in &self.filled {
            fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))?;
        }
        for voter in &self.stopped {
            scene.system.resume(*voter)?;
        }
        for voter in &self.hung {
            // A hung agent does not recover, so restart it as its supervisor would.
            scene.system.kill(*voter)?;
        }
        for voter in &self.read_only {
            scene.system.kill(*voter)?;
            disk::remount(&Baton::data_dir(&scene.lab, &machine(&scene.lab, *voter)?))?;
        }
        scene.system.start(&scene.lab)?;
        for voter in mem::take(&mut self.mismatched) {
            let (as_before, differing) = DIFFERENCE;
            self.reconfigure(scene, voter, (differing, as_before))?;
        }
        for arguments in mem::take(&mut self.undo_commands) {
            self.run(scene, Operation::Setting, 0, &arguments.iter().map(String::as_str).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Issues a command on a voter. No case combines a command with a fault that would justify its
    /// refusal, so it must succeed.
    fn run(&mut self, scene: &mut Scene, operation: Operation, voter: usize, arguments: &[&str]) -> Result<()> {
        let (situation, host) = (Situation::healthy(&scene.lab, self.owner), machine(&scene.lab, voter)?);
        self.operator.run(scene, &situation, Command { operation, host: &host, arguments }).map(drop)
    }

    fn move_from(&mut self, scene: &mut Scene, from: usize) -> Result<()> {
        let target = 1 - from;
        let name = machine(&scene.lab, target)?.name;
        self.run(scene, Operation::Move { target }, from, &["move", "--no-drain", GROUP, &name])
    }

    /// Replaces a string in a voter's configuration and restarts its agent.
    fn reconfigure(&mut self, scene: &mut Scene, voter: usize, (before, after): (&str, &str)) -> Result<()> {
        Baton::edit_one(&scene.lab, &machine(&scene.lab, voter)?, before, after)?;
        self.restart(scene, voter)
    }

    /// Restarts an agent, with a timeout that allows for saturated CPUs.
    fn restart(&mut self, scene: &mut Scene, voter: usize) -> Result<()> {
        self.run(scene, Operation::Reload { member: voter }, voter, &["restart", "--within", "60s"])
    }

    /// Restarts the agents one by one. The cluster converges once the last has the new configuration.
    fn restart_all(&mut self, scene: &mut Scene) -> Result<()> {
        (0..scene.lab.voters().count()).try_for_each(|voter| self.restart(scene, voter))?;
        scene.wait_for_single_owner(RECOVERY_TIMEOUT).map(drop)
    }
}

fn to_strings(args: &[&str]) -> Vec<String> {
    args.iter().map(|word| (*word).to_owned()).collect()
}

/// Returns the voter with this index. The nodes come first, then the arbiter.
pub fn machine(lab: &Lab, voter: usize) -> Result<Machine> {
    lab.voters().nth(voter).cloned().context("the lab has no voter with that index")
}

/// Removes the kernel state that a reboot would clear. The VIPs and their routes go first, because
/// nothing guards them once the BPF programs are gone.
fn clear_kernel_state(lab: &Lab, victim: &Machine) -> Result<()> {
    for interface in ["front0", "lo"] {
        for vip in Lab::vips() {
            // Try every prefix length that the VIP may have. Most of these commands fail.
            for prefix in [24, 32, 64, 128] {
                victim.ns.ip(&format!("address del {vip}/{prefix} dev {interface}")).ok();
            }
            // The agent adds a second local route for an IPv6 VIP, to keep serving neighbors that
            // have cached it.
            victim.ns.ip(&format!("route del local {vip} dev {interface} table local")).ok();
        }
    }
    let pins = Baton::bpffs(lab, victim).join("baton");
    fs::remove_dir_all(&pins).with_context(|| format!("cannot remove {}", pins.display()))
}

/// Sends malformed datagrams and streams from the peer's address.
fn send_garbage(lab: &Lab, victim: &Machine, peer: &Machine) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(u64::from(victim.id));
    let (source, target) = (peer.backplane[0], victim.backplane[0]);
    ensure!(garbage::datagrams(&peer.ns, source, target, PORT, &mut random)? > 0, "the peer sent no datagram");
    garbage::connections(&peer.ns, source, garbage::at(target, PORT), &mut random)?;
    garbage::unix(&crate::baton::socket(lab, victim), &mut random)
}

/// Replays the peer's heartbeats, and sends copies of one heartbeat with each bit flipped in turn.
fn replay(victim: &Machine, peer: &Machine) -> Result<()> {
    let tap = Tap::open(peer, "bp0")?;
    let genuine = tap.heartbeats(victim.id, REPLAYED)?;
    for _ in 0..REPLAYS {
        tap.send(&genuine)?;
    }
    let corrupted = (0..wire::BYTES * 8).map(|bit| {
        let mut bytes = wire::to_bytes(&genuine[0].words).to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    let sent = garbage::send(&peer.ns, peer.backplane[0], victim.backplane[0], PORT, corrupted.collect())?;
    ensure!(sent > 0, "the peer sent no forged heartbeat");
    Ok(())
}
