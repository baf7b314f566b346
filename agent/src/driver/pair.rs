//! The driver's part of a cluster of two machines (docs/safety.md, rule 12): the other's power, the third seat, the permission to fence,
//! and who answers on the fronts for what the other owns.

use std::{collections::BTreeMap, io, net::IpAddr, sync::atomic::Ordering::Relaxed, time::Duration};

use tracing::{error, info, warn};

use super::Driver;
use crate::{
    fence_permission::Permission,
    front_traffic::Heard,
    inputs::Input,
    neighbours::ASK_EVERY,
    peer_message::{self, Question},
};
use baton_api::pair::PairStatus;
use baton_cluster::{
    entry::SeatEntry,
    ids::{MILLISECOND, Nanos, VoterId},
    pair::{Attempt, PairCommand, PairSettings, SeatView, ThirdVote, VouchRefused},
};
use baton_config::Config;
use baton_resources::fencing::device::Devices;

/// An owner that serves on does without the other for so long before it fences it: an agent that has crashed is back by then.
const PATIENCE: Duration = Duration::from_secs(2);
/// VIPs of a group that are asked for.
const ASKED_MAX: usize = 4;
/// The least time that a kernel on the same network gets to answer for a VIP.
const ASK_EVERY_MIN: Nanos = 5 * MILLISECOND;

/// What the driver knows of the other machine.
#[derive(Debug)]
pub struct Pair {
    other: VoterId,
    devices: Devices,
    /// The longest that a fence takes.
    longest: Duration,
    permission: Permission,
    /// The question on the fronts, and how many groups it is still open for.
    asked: (u64, usize),
    /// After how long it is repeated.
    every: Nanos,
    /// Whether this machine hears anybody there.
    traffic: Heard,
    answered: Option<bool>,
}

/// What came of something that took its time.
#[derive(Debug)]
pub enum PairReport {
    /// The other's power is off, verified, or why not.
    PowerOff(u64, Result<(), String>),
    /// The third seat could not be taken.
    SeatRefused(u64, String),
    /// It is taken.
    Seated,
}

impl Pair {
    /// That with another machine, if there is one, which the configuration's devices switch off.
    ///
    /// # Errors
    /// [`Permission::open`]'s.
    pub fn of(
        other: Option<VoterId>,
        config: &Config,
        devices: &Devices,
        permission: io::Result<Permission>,
    ) -> io::Result<Option<Self>> {
        let Some(other) = other else { return Ok(None) };
        if !devices.has(other) {
            // `baton check` asks for the devices where the file says that there are two machines, and this one names a third.
            warn!(
                "no fence device switches {name} off, and until a third machine votes nobody takes over from it: put its [[fence_device]] back, or \
                 see `baton voter list` for whom to add",
                name = config.shared.name_of(other)
            );
        }
        Ok(Some(Self {
            other,
            longest: config.shared.voters.keys().map(|node| devices.longest(*node)).max().unwrap_or_default(),
            devices: devices.clone(),
            permission: permission?,
            asked: (0, 0),
            every: ASK_EVERY,
            traffic: Heard::default(),
            answered: None,
        }))
    }

    /// What the core is told of it.
    pub fn settings(&self) -> PairSettings {
        let nanos = |time: Duration| Nanos::try_from(time.as_nanos()).unwrap_or(Nanos::MAX);
        PairSettings { other: self.other, fence_ns: nanos(self.longest), patience_ns: nanos(PATIENCE) }
    }
}

impl Driver {
    /// Who has raft's third vote. Clusters that are no pair, and were none, are spared the look at raft's members.
    fn third_vote(&self) -> ThirdVote {
        let is_pair = self.raft.pair.is_some() || self.core.state().pair().is_some();
        if is_pair { self.raft.quorum.third_vote() } else { ThirdVote::Machine }
    }

    /// Begins a pair when a third voter has left its vote to the seat. Returns why the agent cannot go on, if so.
    pub(super) fn follow_partner(&mut self) -> Option<String> {
        if self.third_vote() == ThirdVote::Machine {
            return None;
        }
        let (other, config) = (self.raft.quorum.partner(), &self.facts.config);
        if other == self.raft.pair.as_ref().map(|pair| pair.other) {
            return None;
        }
        let permission = Permission::open(&config.this.run_dir, self.facts.incarnation);
        match Pair::of(other, config, &self.raft.devices, permission) {
            Ok(pair) => self.raft.pair = pair,
            Err(error) => return Some(format!("one of two machines has to know its boot's id, from /proc: {error}")),
        }
        self.core.on_partner(self.raft.pair.as_ref().map(Pair::settings));
        None
    }

    /// Why one of two machines cannot go on after a sleep. Asked before the core steps, which would write a permission to fence.
    pub(super) fn has_overslept(&self) -> Option<String> {
        let why = "this machine was asleep, and the other may have taken over: the agent has to start again";
        (self.raft.pair.is_some() && self.backplane.pulse.slept.load(Relaxed)).then(|| why.to_owned())
    }

    /// The seat as the core sees it.
    pub(super) fn seat_view(&self) -> SeatView {
        let third = self.third_vote();
        let may_fence = self.raft.pair.as_ref().is_some_and(|pair| pair.permission.is_given());
        let Some(pair) = self.raft.pair.as_ref().filter(|_| third != ThirdVote::Machine) else {
            return SeatView { third, may_fence, ..SeatView::default() };
        };
        let seating = self.raft.quorum.seating();
        SeatView {
            third,
            mine: self.raft.quorum.has_seat(),
            alone: seating.alone(),
            other_start: seating.start(pair.other),
            may_fence,
            answered: pair.answered,
        }
    }

    pub(super) fn carry_out_pair(&mut self, command: PairCommand) {
        let Some(pair) = &mut self.raft.pair else { return };
        let name = self.facts.config.shared.name_of(pair.other);
        match command {
            PairCommand::Permit(on) => {
                if let Err(error) = pair.permission.give(on) {
                    error!(%error, "the permission to fence {name} cannot be written: this machine does not take over from it");
                }
            }
            // Clients wait for the answer, and the lease says how long a machine of this cluster may take.
            PairCommand::AskFront => {
                self.ask_fronts((self.facts.config.shared.timing.lease_ns / 8).clamp(ASK_EVERY_MIN, ASK_EVERY));
            }
            PairCommand::Fence(number) => {
                warn!("{name} is missed, and its power is switched off");
                let (devices, other, sender) = (pair.devices.clone(), pair.other, self.sender.clone());
                power(move |runtime| {
                    let outcome = runtime.block_on(devices.off(other)).map(drop).map_err(|error| error.to_string());
                    // The driver ends before this thread only at a stop.
                    drop(sender.send(Input::Pair(PairReport::PowerOff(number, outcome))));
                });
            }
            PairCommand::SwitchOn => {
                let (devices, other) = (pair.devices.clone(), pair.other);
                info!("switching {name} on");
                power(move |runtime| {
                    if let Err(error) = runtime.block_on(devices.on(other)) {
                        warn!(%error, "a machine that is missed cannot be switched on");
                    }
                });
            }
            PairCommand::TakeSeat(number, incarnation, forced) => {
                let (quorum, other, sender) = (self.raft.quorum.clone(), pair.other, self.sender.clone());
                tokio::task::spawn_local(async move {
                    let report = match quorum.take_seat(other, incarnation, forced).await {
                        Ok(()) => PairReport::Seated,
                        Err(why) => PairReport::SeatRefused(number, why.to_string()),
                    };
                    drop(sender.send(Input::Pair(report)));
                });
            }
        }
    }

    pub(super) fn pair_says(&mut self, now: Nanos, report: PairReport) {
        match report {
            PairReport::PowerOff(number, outcome) => {
                if let Err(why) = &outcome {
                    error!(why, "the other machine could not be fenced: its groups wait");
                }
                self.core.on_power_off(now, number, outcome);
            }
            PairReport::SeatRefused(number, why) => {
                info!(why, "this machine does not go on alone");
                self.core.on_seat_refused(now, number, why);
            }
            // The next view shows it.
            PairReport::Seated => {}
        }
    }

    /// Asks on the fronts who answers for what the other owns.
    fn ask_fronts(&mut self, every: Nanos) {
        let Some(pair) = &mut self.raft.pair else { return };
        let owned = self.core.state().groups.iter().filter(|(_, group)| group.owner == Some(pair.other));
        let vips = |id| self.facts.config.shared.groups.get(id).map(|group| &group.vips).into_iter().flatten();
        let asked: BTreeMap<_, (_, Vec<IpAddr>)> = owned
            .map(|(id, group)| (id.clone(), (group.epoch, vips(id).map(|vip| vip.address).take(ASKED_MAX).collect())))
            .filter(|(_, (_, addresses)): &(_, (_, Vec<IpAddr>))| !addresses.is_empty())
            .collect();
        let fronts = self.gate.network.fronts().filter_map(|(device, _)| self.gate.network.find(device));
        pair.traffic = Heard::ask(&fronts.map(|link| (link.name.to_string(), link.index)).collect::<Vec<_>>());
        pair.asked = (pair.asked.0 + 1, asked.len());
        (pair.answered, pair.every) = (None, every);
        for (group, (epoch, addresses)) in asked {
            let question = Question { group, epoch, number: pair.asked.0, addresses };
            self.observed.reachability.ask_here(self.me, question, every);
        }
    }

    /// An operator vouches for it that the other machine is off. Returns why that is of no use, if so.
    pub(super) fn vouched(&mut self, now: Nanos, node: VoterId, forced: bool) -> Result<(), String> {
        let name = self.facts.config.shared.name_of(node);
        let Some(pair) = self.core.pair_status().filter(|pair| pair.other == node) else {
            return Err(format!("this machine does not wait for {name}"));
        };
        self.core.on_power_vouched(now, forced).map_err(|refused| match refused {
            VouchRefused::Alive => format!("{name} is alive: its heartbeats arrive; to take over from it, use `baton standby {name}`"),
            VouchRefused::Alone => "this machine goes on alone already".to_owned(),
            VouchRefused::Behind => format!(
                "{name} may have gone on alone since this machine was last with it, and know more: start {name}. If it is lost, give up what it wrote \
                 alone with `baton fence confirm {name} --forget`, and keep it off until both reach each other"
            ),
        })?;
        let fencing = pair.attempt != Attempt::None;
        warn!(forced, fencing, "an operator vouches for it that {name} is off");
        Ok(())
    }

    /// What the status says of the pair.
    pub(crate) fn pair_status(&self, now: Nanos) -> Option<PairStatus> {
        let pair = self.core.pair_status()?;
        let name = |voter| self.facts.config.shared.name_of(voter).to_string();
        Some(PairStatus {
            other: name(pair.other),
            alone: pair.alone.map(|(node, _)| name(node)),
            left: pair.alone.is_some_and(|(_, left)| left),
            missed_ns: pair.missed_since.map(|since| now.saturating_sub(since)),
            fencing: pair.attempt != Attempt::None,
            failed: pair.failed,
            may_fence: pair.may_fence,
        })
    }

    /// An answer to that.
    pub(super) fn fronts_say(&mut self, heard: &peer_message::Heard) {
        let Some(pair) = &mut self.raft.pair else { return };
        if heard.number != pair.asked.0 || pair.asked.1 == 0 {
            return;
        }
        pair.asked.1 -= 1;
        if heard.found.iter().any(|(_, macs)| !macs.is_empty()) {
            pair.answered = Some(true);
        } else if heard.found.is_empty() {
            // This machine does not stand on that network, and so cannot tell.
            pair.asked.1 = 0;
        } else if pair.asked.1 == 0 && pair.answered.is_none() {
            // Who hears nobody at all is cut off, and knows nothing of the other.
            pair.answered = pair.traffic.anything().then_some(false);
            if pair.answered.is_none() && pair.every < ASK_EVERY {
                // On a quiet network it takes longer until somebody says anything.
                self.ask_fronts(ASK_EVERY);
            }
        }
    }

    /// Tells what has become of the pair.
    pub(super) fn seat_changed(&self, what: &SeatEntry) {
        let name = |voter| self.facts.config.shared.name_of(voter);
        match what {
            SeatEntry::Alone { node, other, left: false, .. } => {
                warn!("{} is fenced, and {} goes on alone", name(*other), name(*node));
            }
            SeatEntry::Alone { node, other, left: true, .. } => {
                info!("{} has left, and {} goes on alone", name(*other), name(*node));
            }
            SeatEntry::Pair => info!("both machines are a pair again"),
        }
    }
}

/// Runs something of the fence devices on a thread of its own: agents are programs, and take their time.
fn power(work: impl FnOnce(&tokio::runtime::Runtime) + Send + 'static) {
    let thread = std::thread::Builder::new().name("power".into()).spawn(move || {
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => work(&runtime),
            Err(error) => error!(%error, "the other machine's power cannot be switched"),
        }
    });
    if let Err(error) = thread {
        error!(%error, "the other machine's power cannot be switched");
    }
}
