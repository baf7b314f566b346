//! The driver's part of a cluster of two machines (docs/internals/safety.md, rule 12): the other's power, the third seat, the permission to fence,
//! and who answers on the fronts for what the other owns.

use std::{io, sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::{runtime, sync::oneshot};
use tracing::{debug, error, info, warn};

use super::Driver;
use crate::{client_probe, fence_permission::FencePermission, inputs::Input};
use baton_api::status::{PairBlocker, PairStatus};
use baton_cluster::{
    command::GateRole,
    entry::TieBreakerEntry,
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
    pair::{
        ClientProbe, ConfirmationRefused, FenceAttempt, LoneStart, PairCommand, PairSettings, ThirdVote, TieBreakerView,
    },
};
use baton_config::Config;
use baton_resources::fencing::device::{Devices, Fenced, Power};
use baton_telemetry::notice::{Notice, NoticeKind};

/// The earliest regular turn to fence. systemd has restarted a crashed agent by then.
const TIMEOUT: Nanos = 2_000 * MILLISECOND;
/// The shortest and the longest time that a probe waits for replies in each round.
const PROBE_ROUND: (Nanos, Nanos) = (5 * MILLISECOND, 100 * MILLISECOND);

/// What the driver knows of the other machine.
#[derive(Debug)]
pub struct Pair {
    other: VoterId,
    settings: PairSettings,
    devices: Devices,
    permission: FencePermission,
    /// Runs fence agents and probes, off the real-time thread.
    worker: runtime::Handle,
    /// The worker thread exits when this is dropped.
    _stop_worker: oneshot::Sender<()>,
}

/// Why an operator's confirmation that the other node is off was not accepted.
#[derive(Debug)]
pub struct ConfirmRefused {
    /// The cause and the next step.
    pub message: String,
    /// Whether the cause is normal for a moment after a power-off.
    pub transient: bool,
}

/// What came of something that took its time.
#[derive(Debug)]
pub enum PairReport {
    /// The other's power is off, verified, or why not.
    PowerOff(u64, Result<Fenced, String>),
    /// Whether the devices report the other node as off.
    PowerState(u64, bool),
    /// The result of a probe of the client network.
    Front(u64, ClientProbe),
    /// The third seat could not be taken.
    SeatRefused(u64, String),
    /// It is taken.
    Seated,
}

impl Pair {
    /// That with another machine, if there is one, which the configuration's devices switch off.
    ///
    /// # Errors
    /// The permission cannot be read, or the worker thread cannot be started.
    pub fn of(
        other: Option<VoterId>,
        config: &Config,
        devices: &Devices,
        permission: io::Result<FencePermission>,
    ) -> io::Result<Option<Self>> {
        let Some(other) = other else { return Ok(None) };
        if !devices.has_device_for(other) {
            // `baton check` asks for the devices where the file says that there are two machines, and this one names a third.
            warn!(
                node = %config.shared.name_of(other),
                hint = "restore its [[fence_device]], or add a third member (`baton member list`)",
                "no fence device for the other node; its groups cannot fail over"
            );
        }
        let worker = runtime::Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (worker.handle().clone(), oneshot::channel());
        std::thread::Builder::new().name("power".into()).spawn(move || drop(worker.block_on(stopped)))?;
        let (fencing, interval) = (&config.shared.pair_fencing, config.shared.timing.interval_ns);
        // After a stall, heartbeats must travel in both directions before the contact is restored.
        let early_ns = fencing.stall_tolerance_ns + (fencing.stall_tolerance_ns / 4).max(4 * interval);
        Ok(Some(Self {
            other,
            settings: PairSettings {
                other,
                early_ns,
                first_turn_ns: TIMEOUT.max(early_ns),
                fence_ns: fencing.delay_ns,
            },
            devices: devices.clone().power_only(),
            permission: permission?,
            worker: handle,
            _stop_worker: stop,
        }))
    }

    /// The settings of the core.
    pub const fn settings(&self) -> PairSettings {
        self.settings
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
        let permission = FencePermission::open(&config.this.run_dir, self.facts.incarnation);
        match Pair::of(other, config, &self.raft.power.devices, permission) {
            Ok(pair) => self.raft.pair = pair,
            Err(error) => return Some(format!("cannot set up two-node fencing: {error}")),
        }
        self.core.on_pair_changed(self.raft.pair.as_ref().map(Pair::settings));
        None
    }

    /// Why one of two machines cannot go on after a sleep. Asked before the core steps, which would write a permission to fence.
    pub(super) fn has_overslept(&self) -> Option<String> {
        let why = "this machine was suspended and the other node may have taken over; the agent must restart";
        (self.raft.pair.is_some() && self.backplane.pulse.suspended.load(Relaxed)).then(|| why.to_owned())
    }

    /// The seat as the core sees it.
    pub(super) fn seat_view(&self) -> TieBreakerView {
        let third = self.third_vote();
        let may_fence = self.raft.pair.as_ref().is_some_and(|pair| pair.permission.is_granted());
        let Some(pair) = self.raft.pair.as_ref().filter(|_| third != ThirdVote::Machine) else {
            return TieBreakerView { third, may_fence, ..TieBreakerView::default() };
        };
        let seating = self.raft.quorum.pair_state();
        TieBreakerView {
            third,
            mine: self.raft.quorum.holds_tie_breaker(),
            alone: seating.alone(),
            other_incarnation: seating.incarnation(pair.other),
            may_fence,
        }
    }

    pub(super) fn carry_out_pair(&mut self, command: PairCommand) {
        let Some(pair) = &mut self.raft.pair else { return };
        let (other, devices, sender) = (pair.other, pair.devices.clone(), self.sender.clone());
        let name = self.facts.config.shared.name_of(other);
        // The driver exits before the worker only at a stop.
        let report = move |report| drop(sender.send(Input::Pair(report)));
        match command {
            PairCommand::Permit(on) => {
                if let Err(error) = pair.permission.set(on) {
                    error!(node = %name, %error, "cannot save the permission to fence; failover is disabled");
                }
            }
            PairCommand::ProbeClientNetwork(number) => {
                let (core, tables) = (&self.core, self.gate.kernel.tables());
                let served_here =
                    |id| self.gate.slots.of(id).is_some_and(|slot| tables.gates().state(slot).1 != GateRole::Closed);
                let owned_there = |id| core.state().groups.get(id).is_some_and(|group| group.owner == Some(other));
                // Before its own start is committed, this node does not know what the other one owns.
                let groups = self.facts.config.shared.groups.keys();
                let selected: Vec<&GroupId> =
                    groups.filter(|id| if core.is_started() { owned_there(*id) } else { !served_here(*id) }).collect();
                let round =
                    (pair.settings.early_ns / u64::from(4 * client_probe::ROUNDS)).clamp(PROBE_ROUND.0, PROBE_ROUND.1);
                let (config, selected) = (self.facts.config.clone(), selected.into_iter().cloned().collect::<Vec<_>>());
                pair.worker.spawn(async move {
                    let plan =
                        client_probe::ProbePlan::new(&config, |id| selected.contains(id), Duration::from_nanos(round));
                    report(PairReport::Front(number, plan.run().await));
                });
            }
            PairCommand::QueryPower(number) => {
                pair.worker.spawn(async move {
                    let state = devices.status(other).await.inspect_err(|error| debug!(%error, "power query failed"));
                    report(PairReport::PowerState(number, state == Ok(Power::Off)));
                });
            }
            PairCommand::Fence(number) => {
                warn!(node = %name, "fencing the unreachable node");
                pair.worker.spawn(async move {
                    report(PairReport::PowerOff(number, devices.off(other).await.map_err(|error| error.to_string())));
                });
            }
            PairCommand::PowerOn => {
                let due = self.raft.power.pending_power_on.clone();
                pair.worker.spawn(async move {
                    if let Err(error) = due.add(other).await {
                        warn!(node = %name, %error, "cannot schedule the power-on; run `baton fence on {name}`");
                    }
                });
            }
            PairCommand::TakeTieBreaker(number, incarnation, forced) => {
                let quorum = self.raft.quorum.clone();
                tokio::task::spawn_local(async move {
                    report(match quorum.take_tie_breaker(other, incarnation, forced).await {
                        Ok(()) => PairReport::Seated,
                        Err(why) => PairReport::SeatRefused(number, why.to_string()),
                    });
                });
            }
        }
    }

    pub(super) fn pair_says(&mut self, now: Nanos, report: PairReport) {
        match report {
            PairReport::PowerOff(number, outcome) => {
                match &outcome {
                    Ok(Fenced { took, devices }) => {
                        let how = format!("powered off by {} in {:.1} s", devices.join(" and "), took.as_secs_f64());
                        self.record_fence(NoticeKind::NodeFenced, how);
                    }
                    // A retry that fails in the same way is not a new event.
                    Err(why) if self.core.pair_status().is_some_and(|pair| pair.failed.as_ref() == Some(why)) => {}
                    Err(why) => self.record_fence(NoticeKind::FenceFailed, why.clone()),
                }
                self.core.on_power_off(now, number, outcome.map(drop));
            }
            PairReport::PowerState(number, off) => self.core.on_power_state(now, number, off),
            PairReport::Front(number, probe) => self.core.on_client_probe(now, number, probe),
            PairReport::SeatRefused(number, why) => {
                info!(reason = why, "this node cannot continue alone");
                self.core.on_tie_breaker_refused(now, number, why);
            }
            // The next view shows it.
            PairReport::Seated => {}
        }
    }

    fn record_fence(&self, what: NoticeKind, text: String) {
        if let Some(pair) = &self.raft.pair {
            self.recorder.notice(Notice::for_node(what, self.name(pair.other), text));
        }
    }

    /// Takes an operator's confirmation that the other machine is off.
    pub(super) fn vouched(&mut self, now: Nanos, node: VoterId, forced: bool) -> Result<(), ConfirmRefused> {
        let name = self.facts.config.shared.name_of(node);
        if self.core.pair_status().is_none_or(|pair| pair.other != node) {
            return Err(ConfirmRefused {
                message: format!("this node is not waiting for {name} to be fenced"),
                transient: false,
            });
        }
        self.core.on_power_off_confirmed(now, forced).map_err(|refused| ConfirmRefused {
            transient: matches!(refused, ConfirmationRefused::Alive | ConfirmationRefused::Serving),
            message: match refused {
                ConfirmationRefused::Alive => {
                    format!("{name} is still sending heartbeats; to move its groups, run `baton standby {name}`")
                }
                ConfirmationRefused::Serving => format!(
                    "another machine answers for a VIP, so {name} may be running; power it off with \
                     `baton fence off {name} --force`, and confirm again"
                ),
                ConfirmationRefused::Alone => "this node is already running alone".to_owned(),
                ConfirmationRefused::Behind => format!(
                    "{name} may have continued alone and have newer state: start {name}. If it is lost, discard that \
                     state with `baton fence confirm {name} --forget`, and keep it off until the backplane works"
                ),
            },
        })?;
        let how = if forced { "confirmed by an operator with --forget" } else { "confirmed by an operator" };
        self.record_fence(NoticeKind::NodeFenced, how.to_owned());
        Ok(())
    }

    /// What the status says of the pair.
    pub(crate) fn pair_status(&self, now: Nanos) -> Option<PairStatus> {
        let pair = self.core.pair_status()?;
        let name = |voter| self.facts.config.shared.name_of(voter).to_string();
        let answered = pair.client_probe.is_some_and(|probe| probe.vip_answered == Some(true));
        let waits = pair.contact_lost_at.is_some() && pair.fence_at.is_none() && pair.attempt == FenceAttempt::None;
        let is_alone = pair.alone.is_some_and(|(node, _)| node == self.me);
        let blocked_by = match pair.lone_start {
            LoneStart::Contested if answered => Some(PairBlocker::VipAnswered),
            LoneStart::Contested => Some(PairBlocker::VipWasAnswered),
            LoneStart::CutOff => Some(PairBlocker::CutOff),
            _ if !waits || is_alone => None,
            _ if answered => Some(PairBlocker::VipAnswered),
            _ => (pair.maintenance && pair.may_fence).then_some(PairBlocker::Maintenance),
        };
        Some(PairStatus {
            blocked_by,
            may_fence_early: pair.may_fence_early,
            fence_in_ns: pair.fence_at.map(|at| at.saturating_sub(now)),
            other: name(pair.other),
            alone: pair.alone.map(|(node, _)| name(node)),
            left: pair.alone.is_some_and(|(_, left)| left),
            unreachable_ns: pair.contact_lost_at.map(|since| now.saturating_sub(since)),
            fencing: pair.attempt != FenceAttempt::None,
            failed: pair.failed,
            may_fence: pair.may_fence,
        })
    }

    /// Tells what has become of the pair.
    pub(super) fn seat_changed(&self, what: &TieBreakerEntry) {
        let name = |voter| self.facts.config.shared.name_of(voter);
        match what {
            TieBreakerEntry::Alone { node, other, left: false, .. } => {
                warn!(node = %name(*node), fenced = %name(*other), "continuing with one node after fencing");
            }
            TieBreakerEntry::Alone { node, other, left: true, .. } => {
                info!(node = %name(*node), stopped = %name(*other), "continuing with one node after a clean shutdown");
            }
            TieBreakerEntry::Pair => info!("both nodes are in the cluster again"),
        }
    }
}
