//! The driver: the loop on the core thread that feeds the cluster core with what happens, and carries its commands out.
//!
//! It decides nothing. Inputs are applied entries, messages of other cores, reports of the executor, changes of front links, requests
//! of operators, the pulse's wake-ups and the core's own deadline; after each the core is stepped until it is content.

use std::{
    io,
    os::fd::OwnedFd,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{io::unix::AsyncFd, sync::mpsc};
use tracing::{debug, error, info, warn};

use super::{
    executor::{Executor, Job},
    inputs::{Input, Request},
    peer_message::PeerMessage,
    timer::{self, Timer},
};
use baton_cluster::{
    core::Core,
    ids::{GroupId, MILLISECOND, Nanos, VoterId},
};
use baton_host::clock;
use baton_telemetry::recorder::Recorder;

mod commands;
mod config_drift;
mod downtime;
mod lease_log;
mod members;
mod newest_start;
mod node_attributes;
mod own_addresses;
mod pace;
mod pair;
mod parts;
mod planned_moves;
mod planned_restart;
mod raft;
mod reachability;
mod remote_runs;
mod resource_events;
mod resource_orders;
mod storage;
mod switches;
mod track_scores;
mod view;
mod wanted;
mod withheld_vips;

pub use config_drift::ConfigDrift;
pub use downtime::{ServiceReport, ServiceWatch};
pub use lease_log::LeaseLog;
pub use newest_start::Starts;
pub use node_attributes::{AttributeReply, AttributeWrites};
pub use own_addresses::OwnAddresses;
pub use pair::{ConfirmRefused, Pair, PairReport};
pub use parts::{Backplane, Gate, Lifecycle, Observed, OwnerChanges, Raft, Waiting};
pub use reachability::Reachability;
pub use remote_runs::RunQueries;
pub use resource_orders::{Answer, PendingResourceOrders, order_timeout};
pub use storage::{LogThrottle, Questions};
pub use track_scores::Checks;
pub use withheld_vips::WithheldVips;

/// The core is stepped at most this often after one input; more would mean that it argues with itself.
const STEPS_MAX: usize = 64;
/// How many inputs are taken before the core is stepped again.
const INPUTS_MAX: usize = 1_024;
/// If the last step is older than this, the core is stepped again before it gets an input.
const FRESH_VIEW: Nanos = MILLISECOND;

/// All that the driver drives.
pub struct Driver {
    pub(super) core: Core,
    pub(super) me: VoterId,
    pub(super) facts: super::status::Facts,
    pub(super) executor: Executor,
    pub(super) recorder: Recorder,
    pub(super) sender: mpsc::UnboundedSender<Input>,
    pub(super) inputs: crate::inputs::Queue,
    pub(super) gate: Gate,
    pub(super) backplane: Backplane,
    pub(super) raft: Raft,
    pub(super) lifecycle: Lifecycle,
    pub(super) moves: OwnerChanges,
    pub(super) waiting: Waiting,
    pub(super) observed: Observed,
    /// How much of the log is in what is wanted of the groups.
    pub(super) published: wanted::Published,
}

/// An orderly stop under way.
pub(super) struct Stopping {
    done: tokio::sync::oneshot::Sender<()>,
    deadline: Nanos,
    /// Whether nothing runs here any more.
    at_rest: bool,
}

/// How long an agent that stops waits for the log when nothing runs here any more: releases are two commits each.
pub const LOG_WITHIN: Nanos = 3_000 * MILLISECOND;

/// How the driver ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    /// An orderly stop: everything was given up first, or its time was over.
    Stopped,
    /// For a restart: the gates stay as they are.
    Restarting,
    /// The core cannot go on; the text says what happened and what to do.
    Halted(String),
}

impl Driver {
    /// Runs until an orderly stop, or until the core cannot go on. `wake` is the pulse's event.
    pub async fn run(&mut self, wake: AsyncFd<OwnedFd>) -> io::Result<Ended> {
        let timer = Timer::new()?;
        // Interfaces may have appeared between attaching the programs and subscribing to changes.
        self.gate.watch.interfaces_changed();
        self.observed.own_addresses.changed = true;
        // An input that waits for the core to see the newest heartbeats.
        let mut waiting = None;
        let (mut pace, mut busy_since) = (pace::Pace::default(), clock::now());
        loop {
            self.backplane.pulse.progress.fetch_add(1, Relaxed);
            self.follow_links();
            let tables = self.gate.kernel.tables();
            self.backplane.quality.update(
                clock::now(),
                &self.facts.peers,
                self.facts.backplane.len(),
                &tables,
                &self.backplane.pulse,
            );
            self.backplane.steers =
                self.backplane.steering.update(&tables, &self.backplane.pulse, &self.backplane.quality);
            if let Some(halt) = self.follow_partner().or_else(|| self.has_overslept()).or_else(|| self.settle()) {
                return Ok(Ended::Halted(halt));
            }
            self.lifecycle.broken = self.lifecycle.broken.take().or_else(|| self.unusable_device());
            self.follow_starts();
            if let Some(why) = self.lifecycle.broken.take() {
                return Ok(Ended::Halted(why));
            }
            if self.stopped() {
                return Ok(Ended::Stopped);
            }
            if self.lifecycle.restarting && self.core.may_restart() {
                return Ok(Ended::Restarting);
            }
            self.publish_wanted();
            self.update_isolation();
            self.answer_attribute_writes();
            self.clear_lost();
            let now = clock::now();
            self.release_withheld_vips(now);
            self.follow_lease(now);
            self.observe_service(now);
            self.begin_without_vote(now);
            self.extend_restart_helper();
            self.compare_configs(now);
            self.follow_members();
            self.end_resource_orders(now);
            self.check_reachability(now);
            self.follow_own_addresses(now);
            self.end_run_queries(now);
            if let Some(input) = waiting.take() {
                self.take_all(input);
                continue;
            }
            timer.arm(Some(self.deadline()))?;
            let now = clock::now();
            pace.worked(busy_since, now);
            let pause = Duration::from_nanos(pace.pause(now, self.core.hold_ns() / 4));
            let next_input = async {
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
                self.inputs.recv().await
            };
            let input = tokio::select! {
                biased;
                fired = timer.fired() => fired.map(|()| None)?,
                woken = timer::drain(&wake) => woken.map(|()| None)?,
                input = next_input => match input {
                    None => return Ok(Ended::Stopped),
                    input => input,
                },
            };
            busy_since = clock::now();
            let Some(input) = input else { continue };
            pace.took_inputs();
            if self.view_age() > FRESH_VIEW {
                waiting = Some(input);
            } else {
                self.take_all(input);
            }
        }
    }

    /// Takes an input, and those that have come behind it.
    fn take_all(&mut self, first: Input) {
        self.take(first);
        for _ in 1..INPUTS_MAX {
            if self.view_age() > self.core.hold_ns() / 4 {
                break;
            }
            let Ok(more) = self.inputs.try_recv() else { break };
            self.take(more);
        }
    }

    /// The time since the core's last step. The core judges an input by the heartbeats that it saw then, so after
    /// sleeping for a hold it would consider all other voters silent.
    fn view_age(&self) -> Nanos {
        clock::now().saturating_sub(self.core.stepped_at())
    }

    /// Tells the channel which links the heartbeats find dead, or alive again.
    fn follow_links(&mut self) {
        for peer in &self.facts.peers {
            for link in 0..self.facts.backplane.len() {
                let alive = self.backplane.pulse.is_link_up(*peer, link);
                if self.backplane.links.insert((*peer, link), alive).is_some_and(|was| was != alive) {
                    self.backplane.channel.set_link_alive(*peer, link, alive);
                }
            }
        }
    }

    /// Tells which groups must be silent here, beyond what their gates hold.
    fn update_isolation(&mut self) {
        let held = self.gate.kernel.tables().lease_end() > clock::now();
        // A new agent that was left a lease does not know yet who has what.
        if held && !self.core.is_started() {
            return;
        }
        let (groups, me) = (&self.core.state().groups, self.me);
        let here = |id: &GroupId| groups.get(id).is_some_and(|group| group.owner == Some(me));
        self.gate.isolator.update(|id| !held || !here(id));
    }

    /// The next instant at which something is due: the core's deadline, or the token of progress.
    fn deadline(&self) -> Nanos {
        let token = clock::now() + self.facts.config.shared.timing.wedge_ns / 4;
        let stop = self.lifecycle.stopping.as_ref().map_or(token, |s| s.deadline);
        let waits = [
            self.waiting.resource_orders.deadline(),
            self.observed.reachability.deadline(),
            self.waiting.run_queries.deadline(),
        ];
        let steady = self.backplane.pulse.is_steady();
        let core = if steady { self.core.next_deadline_except_expiries() } else { self.core.next_deadline() };
        let due = core.into_iter().chain(waits.into_iter().flatten());
        due.fold(token.min(stop), Nanos::min)
    }

    fn stopped(&mut self) -> bool {
        let Some(stopping) = &mut self.lifecycle.stopping else { return false };
        let now = clock::now();
        if !stopping.at_rest && self.core.is_locally_idle() {
            // The time for resources is no longer needed, and the others may have stopped before.
            stopping.at_rest = true;
            stopping.deadline = stopping.deadline.min(now.saturating_add(LOG_WITHIN));
        }
        let late = now >= stopping.deadline;
        if !late && !self.core.is_drained() {
            return false;
        }
        if late {
            warn!("timed out releasing groups; they fail over when the lease expires");
        }
        if let Some(stopping) = self.lifecycle.stopping.take() {
            // The receiver may be gone: it only waits out of courtesy.
            stopping.done.send(()).ok();
        }
        true
    }

    fn take(&mut self, input: Input) {
        let now = clock::now();
        if self.is_of_a_twin(&input) {
            return;
        }
        self.follow_others(&input);
        match input {
            Input::Applied { index, entry } => {
                self.core.on_applied(now, index, entry.as_ref());
                self.note_diverted(index, entry.as_ref());
            }
            Input::Restored(state) => self.core.restore(now, state),
            Input::Message(from, message) => self.receive_message(now, from, message),
            Input::Send(to, message) => self.send(to, &message),
            Input::ProposalFailed(entry) => self.core.on_proposal_failed(now, &entry),
            // Whoever asked may have stopped waiting, and goes on with what it has.
            Input::Release(entry, reply) => drop(reply.send(self.core.add_successor(now, entry))),
            Input::Wake => {}
            Input::MembersChanged => self.raft.changing_members = false,
            Input::RaftEnded => {
                let why = self.raft.quorum.failure().unwrap_or_default();
                self.lifecycle.broken = Some(format!("the Raft log failed: {why}"));
            }
            Input::Executor(report) => self.executor_says(now, report),
            Input::Drained(group, epoch, summary) => {
                debug!(%group, epoch, "all drained connections have closed");
                self.core.on_drained(now, &group, epoch, summary);
            }
            Input::Network(event) => {
                let interfaces_changed = self.gate.network.changes_interfaces(&event);
                self.observed.own_addresses.changed |= self.gate.network.changes_own_addresses(&event);
                self.backplane.steering.apply(&event);
                self.observed.reachability.look_again(now, &event);
                for (device, up) in self.gate.network.apply(&event) {
                    info!(interface = %device, up, "interface state changed");
                }
                if interfaces_changed {
                    self.gate.watch.interfaces_changed();
                }
                let mine =
                    |group: &GroupId| self.core.state().groups.get(group).is_some_and(|g| g.owner == Some(self.me));
                if self.gate.network.concerns_resources(&event, mine) {
                    self.executor.send(Job::Network(Arc::new(event)));
                }
            }
            Input::BackplaneMoved(link, device) => {
                if let Some((found, prefix)) = self.gate.network.backplane_interface(link, device.ifindex) {
                    self.backplane.steering.move_link(link, found, prefix);
                }
                if let Some(name) = self.facts.backplane.get_mut(link) {
                    *name = device.name;
                }
            }
            Input::Resource(event) => self.resource_says(now, event),
            Input::Routers(routers) => self.observed.routers = routers,
            Input::Checked(verdict) => self.checked(now, verdict),
            Input::Neighbours(news) => self.neighbours_say(now, news),
            Input::Remembered(index, reply) => self.remembered(index, reply),
            Input::RestartHelperGone => self.begin_anew(now),
            Input::Pair(report) => self.pair_says(now, report),
            Input::Request(request) => self.answer(now, request),
        }
    }

    fn answer(&mut self, now: Nanos, request: Request) {
        match request {
            Request::Order(order, reply) => drop(reply.send(self.core.on_request(now, order))),
            Request::Plan(order, reply) => drop(reply.send(self.plan(now, &order))),
            Request::PlanLeaving(node, group, reply) => drop(reply.send(self.plan_leaving(node, group.as_ref()))),
            Request::TakeNoGroups => self.core.stop_accepting_groups(now),
            Request::ResourceOrder(resource_order, reply) => self.begin_resource_order(now, &resource_order, reply),
            Request::Ask(group, ask, reply) => self.ask(now, group, ask, reply),
            Request::Vouch(node, forced, reply) => drop(reply.send(self.vouched(now, node, forced))),
            Request::AnnounceMove(request) => self.announce_move(now, request),
            Request::EventSources(reply) => drop(reply.send(self.event_sources(now))),
            Request::Peers(reply) => drop(reply.send(self.peers())),
            Request::Remember(what, reply) => self.remember(what, reply),
            Request::Runs(group, reply) => self.query_runs(now, &group, reply),
            Request::Status(reply) => drop(reply.send(self.status(now))),
            Request::Metrics(reply) => drop(reply.send(self.metrics(now))),
            Request::MayRestart(reply) => drop(reply.send(self.may_restart())),
            Request::FencePending(reply) => drop(reply.send(self.fence_pending())),
            Request::Restart(left) => {
                info!("reloading; groups stay on this node");
                self.core.begin_restart(now);
                (self.lifecycle.restarting, self.lifecycle.leaving) = (true, left);
            }
            Request::Stop { done, within } => {
                info!("stopping agent; releasing all groups");
                self.core.begin_shutdown(now);
                self.lifecycle.stopping = Some(Stopping { done, deadline: now.saturating_add(within), at_rest: false });
            }
        }
    }

    /// Steps the core until it asks for nothing more. Returns why it cannot go on, if so.
    fn settle(&mut self) -> Option<String> {
        for _ in 0..STEPS_MAX {
            let view = self.view();
            let commands = self.core.step(clock::now(), &view);
            self.backplane
                .pulse
                .interval_max
                .store(self.facts.config.shared.timing.interval_for(self.core.state().lease_ns), Relaxed);
            // In a beat a voter's bit is its number less one.
            self.backplane.pulse.unreachable.store(u32::from(self.core.unreachable_mask() >> 1), Relaxed);
            self.raft.power.stuck.store(self.core.cannot_stop_mask(), Relaxed);
            self.raft.power.kept_off_elsewhere.store(self.core.kept_off_elsewhere(), Relaxed);
            let watchdog = &self.observed.watchdog;
            watchdog.set_storage_right(self.core.storage_right(watchdog.groups()));
            if commands.is_empty() {
                return None;
            }
            for command in commands {
                if let Some(halt) = self.carry_out(command) {
                    return Some(halt);
                }
            }
        }
        warn!(steps = STEPS_MAX, "the state machine did not converge; retrying at the next deadline");
        None
    }

    fn send(&self, to: VoterId, message: &PeerMessage) {
        match serde_json::to_vec(message) {
            // A message may be lost: the core repeats what matters.
            Ok(bytes) => drop(self.backplane.channel.send(to, &bytes)),
            Err(error) => error!(%error, "cannot encode a peer message"),
        }
    }
}
