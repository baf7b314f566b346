//! The event loop: take inputs, read a view, step the core, execute its commands, and wait.

mod waiting;

use std::{collections::BTreeMap, mem, vec};

use baton_cluster::{
    command::Command,
    core::{Core, Settings},
    entry::Entry,
    ids::{CommandId, MILLISECOND, Nanos},
    pair::{PairCommand, ThirdVote},
    settings::RequestRefused,
    storage_requests::StorageRequestRefused,
    view::{RaftView, View},
};
use tracing::{info, warn};

use crate::{
    Exit, Input, Lifecycle, Reply,
    incarnation::IncarnationGuard,
    io::{Clock, Components, Datapath, Io, Log, LogView, Platform, Transport},
    lifecycle::Progress,
    pace::Pace,
};

/// The most steps after one batch of inputs. A core that needs more is not converging.
const STEPS_MAX: usize = 64;
/// The most inputs between two steps.
const BATCH_MAX: usize = 1_024;
/// If the core's view is older than this, the core is stepped before it gets an input.
const FRESH_VIEW: Nanos = MILLISECOND;

/// The result of [`Node::turn`].
#[derive(Debug, PartialEq, Eq)]
pub enum Turn {
    /// Call `turn` again.
    Continue,
    Wait(Wait),
    Exit(Exit),
}

/// When to call [`Node::turn`] again. A wake-up from the datapath also ends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wait {
    pub deadline: Nanos,
    /// A queued input ends the wait from this instant on. It is in the future only under load.
    pub inputs_from: Nanos,
}

#[derive(Debug)]
enum Phase {
    Waiting,
    Reading,
    Stepping,
    Executing(vec::IntoIter<Command>),
}

/// The event loop of one member. It makes no decisions about the cluster; the core does.
#[derive(Debug)]
pub struct Node {
    core: Core,
    lifecycle: Lifecycle,
    incarnation: IncarnationGuard,
    phase: Phase,
    /// The view of the current or last step.
    view: View,
    /// The number of steps since the last batch of inputs.
    steps: usize,
    /// An input that waits until the core has seen the newest heartbeats.
    deferred: Option<Input>,
    /// The pending storage requests, by the number that the core gave them.
    storage_replies: BTreeMap<u64, Reply<Result<(), StorageRequestRefused>>>,
    /// The callers that wait for a command. The core ends every command within seconds.
    command_replies: Vec<(CommandId, Reply<Result<(), RequestRefused>>)>,
    pace: Pace,
    woke_at: Nanos,
    inputs_from: Nanos,
    /// When the core last gave more than a routine command, or the heartbeats last showed a change.
    active_at: Nanos,
    has_news: bool,
    #[cfg(feature = "mutations")]
    accepts_stale_view: bool,
}

impl Node {
    /// Creates the node of a starting agent. `adopting` is true if a restart helper holds the
    /// gates.
    pub fn new(settings: Settings, adopting: bool, now: Nanos) -> Self {
        Self {
            incarnation: IncarnationGuard::new(settings.me, settings.incarnation),
            core: Core::new(settings, now),
            lifecycle: Lifecycle::new(adopting),
            phase: Phase::Waiting,
            view: View::default(),
            steps: 0,
            deferred: None,
            storage_replies: BTreeMap::new(),
            command_replies: Vec::new(),
            pace: Pace::default(),
            woke_at: now,
            inputs_from: 0,
            active_at: now,
            has_news: false,
            #[cfg(feature = "mutations")]
            accepts_stale_view: false,
        }
    }

    /// Makes the node pass inputs to the core however old its view is.
    #[cfg(feature = "mutations")]
    pub fn accept_stale_view(&mut self) {
        self.accepts_stale_view = true;
    }

    pub fn core(&self) -> &Core {
        &self.core
    }

    pub fn lifecycle(&self) -> Lifecycle {
        self.lifecycle
    }

    /// The view of the last step.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns whether the log shows that the data directory is an outdated copy.
    pub fn is_superseded(&self) -> bool {
        let settings = self.core.settings();
        let newest = self.core.state().newest_incarnation(settings.me);
        self.incarnation.duplicate_found() || newest.is_some_and(|newest| newest > settings.incarnation)
    }

    /// Does one unit of work: takes a batch of inputs, reads a view, steps the core or executes one
    /// command. The thread may be preempted for any length of time between two turns, which is
    /// what the simulation does.
    pub fn turn(&mut self, io: &mut Io<impl Platform>) -> Turn {
        let turn = match mem::replace(&mut self.phase, Phase::Reading) {
            Phase::Waiting => self.wake(io).map(|()| Turn::Continue),
            Phase::Reading => {
                self.read_view(io);
                Ok(Turn::Continue)
            }
            Phase::Stepping => self.step(io),
            Phase::Executing(mut commands) => {
                let executed = commands.next().map_or(Ok(()), |command| self.execute(io, command));
                if commands.len() > 0 {
                    self.phase = Phase::Executing(commands);
                }
                executed.map(|()| Turn::Continue)
            }
        };
        turn.unwrap_or_else(Turn::Exit)
    }

    fn wake(&mut self, io: &mut Io<impl Platform>) -> Result<(), Exit> {
        self.woke_at = io.clock.now();
        if self.woke_at >= self.inputs_from
            && let Some(input) = io.components.next_input(&self.core)
        {
            self.pace.took_inputs();
            self.has_news |= !self.is_routine(&input);
            if !self.is_view_stale(self.woke_at) {
                self.take_batch(io, input)?;
            } else if !(self.is_idle(self.woke_at) && matches!(input, Input::Wake)) {
                self.deferred = Some(input);
            }
        }
        self.refresh(io)
    }

    /// The core judges an input by the heartbeats that it saw in its last step. After sleeping for
    /// a hold, it would consider every other member unreachable.
    fn is_view_stale(&self, now: Nanos) -> bool {
        #[cfg(feature = "mutations")]
        if self.accepts_stale_view {
            return false;
        }
        now.saturating_sub(self.view.now) > FRESH_VIEW
    }

    fn take_batch(&mut self, io: &mut Io<impl Platform>, first: Input) -> Result<(), Exit> {
        self.take(io, first)?;
        let until = self.view.now + self.core.hold_ns() / 4;
        for _ in 1..BATCH_MAX {
            let next = (io.clock.now() <= until).then(|| io.components.next_input(&self.core));
            let Some(input) = next.flatten() else { break };
            self.has_news |= !self.is_routine(&input);
            self.take(io, input)?;
        }
        Ok(())
    }

    fn take(&mut self, io: &mut Io<impl Platform>, input: Input) -> Result<(), Exit> {
        let (now, core) = (io.clock.now(), &mut self.core);
        match input {
            Input::Applied(index, entry) => {
                if let Some(Entry::Barrier { voter, incarnation }) = entry {
                    self.incarnation.check(voter, incarnation)?;
                    io.transport.record_incarnation(voter, incarnation);
                }
                core.on_applied(now, index, entry.as_ref());
                if let Some(Entry::Voters { .. }) = entry.as_ref().map(Entry::action) {
                    core.state()
                        .replaced
                        .iter()
                        .for_each(|(id, skipped)| io.transport.record_incarnation(*id, *skipped));
                }
                io.components.applied(core, index, entry.as_ref());
            }
            Input::Restored(state) => {
                for (member, _) in &core.settings().voters {
                    let incarnation = state.newest_incarnation(*member).unwrap_or(0);
                    self.incarnation.check(*member, incarnation)?;
                    io.transport.record_incarnation(*member, incarnation);
                }
                core.restore(now, *state);
            }
            Input::ProposalFailed(entry) => core.on_proposal_failed(now, &entry),
            Input::AddSuccessor(entry, reply) => reply.send(core.add_successor(now, entry)),
            Input::LogFailed(error) => return Err(Exit::Failed(format!("the Raft log failed: {error}"))),
            Input::Message(from, message) => core.on_message(now, from, message),
            Input::Group(group, event) => event.apply(core, now, &group),
            Input::Reachability(reachability) => core.on_reachability(now, reachability),
            Input::Pair(event) => event.apply(core, now),
            Input::Conditions(source, conditions) => core.on_conditions(now, &source, conditions),
            Input::Request(id, request, reply) => {
                self.command_replies.push((id.clone(), reply));
                core.on_command(now, id, request);
            }
            Input::StorageRequest(group, request, reply) => {
                self.storage_replies.insert(core.on_storage_request(now, group, request), reply);
            }
            Input::Reconfigure(groups, digest, reply) => {
                core.reconfigure(now, groups);
                io.datapath.set_digest(digest);
                reply.send(());
            }
            Input::StopAcceptingGroups => core.stop_accepting_groups(now),
            Input::Stop(timeout) => {
                info!("stopping agent; releasing all groups");
                core.begin_shutdown(now);
                self.lifecycle.begin_stop(now.saturating_add(timeout));
            }
            Input::Restart => {
                if self.lifecycle.begin_restart() {
                    info!("reloading; groups stay on this node");
                    core.begin_restart(now);
                }
            }
            Input::RestartHelperExited => {
                if self.lifecycle.is_adopting() {
                    warn!("restart helper exited early; this node stops serving until it has rejoined the cluster");
                    self.abandon_adoption(io, true);
                }
            }
            Input::Wake => {}
        }
        Ok(())
    }

    /// Updates the environment before the first step after a wake-up or a batch of inputs.
    fn refresh(&mut self, io: &mut Io<impl Platform>) -> Result<(), Exit> {
        self.steps = 0;
        // A third voter may have left its vote to the tie-breaker, which makes this a pair.
        if io.log.view(&self.core).tie_breaker.third != ThirdVote::Machine {
            let partner = io.log.partner();
            if partner != self.core.settings().pair.map(|pair| pair.other) {
                self.core.on_pair_changed(io.components.set_partner(partner)?);
            }
        }
        io.transport.refresh()?;
        Ok(io.datapath.refresh(&self.core)?)
    }

    fn read_view(&mut self, io: &mut Io<impl Platform>) {
        let view = io.datapath.view(&self.core);
        let LogView { raft, disk_hangs, progress, tie_breaker } = io.log.view(&self.core);
        self.view = View { raft, disk_hangs, progress, tie_breaker, ..view };
        io.components.complete_view(&mut self.view);
        self.phase = Phase::Stepping;
    }

    fn step(&mut self, io: &mut Io<impl Platform>) -> Result<Turn, Exit> {
        if self.steps == STEPS_MAX {
            warn!(steps = STEPS_MAX, "the state machine did not converge; retrying at the next deadline");
            return self.settle(io);
        }
        self.steps += 1;
        let commands = self.core.step(io.clock.now(), &self.view);
        // A leader whose disk hangs commits nothing. Its heartbeats deny that it leads, so that the
        // other members elect a new leader.
        let View { raft, disk_hangs, .. } = self.view;
        let leader = raft.leader.filter(|leader| *leader != self.core.settings().me || !disk_hangs);
        io.datapath.advertise(&self.core, RaftView { leader, ..raft });
        io.datapath.show_progress();
        io.components.stepped(&self.core);
        if commands.is_empty() {
            return self.settle(io);
        }
        self.phase = Phase::Executing(commands.into_iter());
        Ok(Turn::Continue)
    }

    fn execute(&mut self, io: &mut Io<impl Platform>, command: Command) -> Result<(), Exit> {
        if !command.is_routine() {
            self.active_at = self.woke_at;
        }
        match command {
            Command::SetFloor { peer, floor } => io.datapath.set_floor(peer, floor),
            Command::SetGate { ref group, epoch, role } => {
                io.datapath.set_gate(group, epoch, role)?;
                io.components.execute(&self.core, command);
            }
            Command::SetElectorate(electorate) => io.datapath.set_electorate(electorate),
            Command::SetGateIndex(index) => {
                io.datapath.set_gate_index(index);
                // The first gate index follows this agent's barrier, and the gates now reflect it.
                if self.lifecycle.end_adoption() {
                    io.datapath.complete_adoption();
                }
            }
            Command::Send { to, message } => io.transport.send(to, message),
            Command::Propose(entry) => {
                self.incarnation.proposed(&entry);
                io.log.propose(entry);
            }
            Command::Elect => io.log.elect(&self.core),
            Command::StepAside { to } => io.log.step_aside(to),
            Command::ResumeLeadership => io.log.resume_leadership(),
            Command::Pair(PairCommand::TakeTieBreaker(number, incarnation, force)) => {
                if let Some(pair) = self.core.settings().pair {
                    io.log.take_tie_breaker(number, pair.other, incarnation, force);
                }
            }
            Command::StorageResponse { number, answer } => {
                if let Some(reply) = self.storage_replies.remove(&number) {
                    reply.send(answer);
                }
            }
            Command::Outcome { id, result } => {
                for (_, reply) in self.command_replies.extract_if(.., |(waiting, _)| *waiting == id) {
                    reply.send(result.clone());
                }
            }
            Command::Abort(reason) => return Err(Exit::Failed(reason)),
            Command::Rejoin => return Err(Exit::Rejoin),
            Command::SetOnlyTcp { .. }
            | Command::Start { .. }
            | Command::Stop { .. }
            | Command::Receive { .. }
            | Command::Export { .. }
            | Command::Drain { .. }
            | Command::Fence { .. }
            | Command::Announce { .. }
            | Command::Pair(_)
            | Command::Record(_) => io.components.execute(&self.core, command),
        }
        Ok(())
    }

    /// Continues after the core has returned no more commands.
    fn settle(&mut self, io: &mut Io<impl Platform>) -> Result<Turn, Exit> {
        let core = &self.core;
        let progress = || Progress {
            idle: core.is_locally_idle(),
            drained: core.is_drained(),
            handed_over: core.may_restart(),
            slowness: core.with_commits(0, 2),
        };
        if let Some(exit) = self.lifecycle.poll(io.clock.now(), progress) {
            return Ok(Turn::Exit(exit));
        }
        if self.lifecycle.is_adopting() {
            if has_no_vote(core, self.view.raft) || core.may_have_lost_takeover() {
                // The log accepts barriers only from voters, and neither kind of member has gates to keep.
                self.abandon_adoption(io, false);
            } else if core.pair_status().is_some() {
                // The other node of a pair can take over only by powering this one off, so the
                // helper needs no timeout while the barrier cannot be committed (rule 12).
                io.datapath.extend_adoption();
            }
        }
        io.components.settled(&self.core);
        if self.core.is_started() {
            io.log.reconcile_members(&self.core);
        }
        if let Some(input) = self.deferred.take() {
            self.take_batch(io, input)?;
            self.refresh(io)?;
            return Ok(Turn::Continue);
        }
        self.phase = Phase::Waiting;
        Ok(Turn::Wait(self.next_wait(io.clock.now(), io.datapath.wakes_before_expiry())))
    }

    fn abandon_adoption(&mut self, io: &mut Io<impl Platform>, helper_exited: bool) {
        self.lifecycle.end_adoption();
        self.core.forget_adopted(io.clock.now());
        io.datapath.abandon_adoption(helper_exited);
    }
}

/// Returns whether this member has no vote according to the whole log. A log may begin before the
/// member was admitted, so only its end counts.
pub fn has_no_vote(core: &Core, raft: RaftView) -> bool {
    raft.leader.is_some() && core.state().applied >= raft.log_index && core.has_no_vote()
}
