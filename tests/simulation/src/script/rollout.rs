//! Runs the real rollout engine and the real installer on every member, with a model of the files,
//! and injects one fault after a chosen step.

mod host;

use self::host::{Effect, Host, Installer, NEW, OLD};
use super::{Cluster, Failure, Script, THIRD, faults::Faults};
use crate::{
    agent::Stimulus,
    clock::Instant,
    world::{Event, World},
};
use baton_cluster::{
    entry::{Entry, Revision, RevisionEntry, RolloutPlan, Rotation},
    ids::{MILLISECOND, VoterId},
    rollout::{Action, Engine, Fitness, Installation, KeyPhase, installer},
    time::{self, WallTime},
};
use baton_node::Input;

const SECOND: u64 = 1_000 * MILLISECOND;
/// Covers the 15 s that the engine waits for a member, which take 19.4 s on the slowest clock, and
/// the steps of an installation and of its undo.
const LONG_FAULT: u64 = 24 * SECOND;
const RUN_MAX: u64 = 120 * SECOND;
const NEW_KEY: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Good,
    BreaksStandby,
    BreaksOwner,
    /// The agent of a node exits at every start.
    PreventsStart,
    Unconfirmed,
    Key,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    AgentCrash,
    PowerCut,
    Partition,
}

/// The part of a member that the core does not have.
#[derive(Default)]
struct Member {
    host: Host,
    /// The agent to which the engine and the attempt belong.
    generation: u64,
    engine: Engine,
    attempt: Option<Attempt>,
}

/// An installation in progress.
struct Attempt {
    action: Action,
    began: time::Instant,
    bundle: String,
    installer: Installer,
}

struct Run {
    script: Script,
    change: Change,
    members: [Member; 3],
    /// The arbiter, the standby and the owner.
    order: [VoterId; 3],
    steps: usize,
}

/// Runs a change, with a fault of a member after some number of steps. Returns the number of steps.
pub fn run(seed: u64, change: Change, fault: Option<(Fault, VoterId, usize)>) -> Result<usize, Failure> {
    let mut script = Script {
        world: Cluster::Plain.world(seed, false),
        faults: Faults::default(),
        waiting_since: 0,
        stop_at: Instant::MAX,
    };
    let owner = script.settle()?.owner;
    let mut run =
        Run { script, change, members: Default::default(), order: [THIRD, VoterId(3 - owner.0), owner], steps: 0 };
    run.commit()?;
    if let Some((fault, victim, step)) = fault {
        run.until(|run| run.steps >= step || run.is_finished())?;
        run.suffer(fault, victim)?;
    }
    run.until(Run::is_finished)?;
    let newest = run.script.world.checker.newest().and_then(|state| state.revisions.newest());
    let is_kept = newest.is_some_and(|newest| newest.previous.is_some());
    let may_revert = change != Change::Good || fault.is_some_and(|(fault, ..)| fault != Fault::AgentCrash);
    run.script.require("only a good change is kept", |_| if is_kept { change == Change::Good } else { may_revert })?;
    run.script.require("all members have and use the same files", |_| {
        run.members.iter().all(|member| member.host.has_only(if is_kept { NEW } else { OLD }))
    })?;
    run.script.recover().map(|()| run.steps)
}

impl Run {
    fn commit(&mut self) -> Result<(), Failure> {
        let revision = Revision {
            number: 1,
            bundle: NEW.to_owned(),
            previous: Some(OLD.to_owned()),
            members: self.order.into(),
            validated_by: self.order.into(),
            trial_ends: (self.change == Change::Unconfirmed).then_some(WallTime::from_unix_seconds(1)),
            plan: Some(RolloutPlan {
                settle_ns: SECOND / 5,
                health_timeout_ns: SECOND,
                restarts: true,
                ..RolloutPlan::default()
            }),
            ..Revision::default()
        };
        let rotation = RevisionEntry::Rotate(Rotation { key: NEW_KEY, signature: None });
        self.propose(0, if self.change == Change::Key { rotation } else { RevisionEntry::Commit(Box::new(revision)) });
        self.script.run_until("the change is committed", |script| {
            script.world.checker.newest().is_some_and(|state| !state.revisions.is_empty())
        })
    }

    fn suffer(&mut self, fault: Fault, victim: VoterId) -> Result<(), Failure> {
        let (end, position) = (self.script.world.now + LONG_FAULT, World::position(victim));
        match fault {
            Fault::AgentCrash => {
                self.script.restart_agent(victim);
                return Ok(());
            }
            Fault::PowerCut => self.script.crash(victim),
            Fault::Partition => self.script.isolate(victim),
        }
        self.until(|run| run.script.world.now >= end)?;
        if fault == Fault::PowerCut {
            self.script.boot(victim);
            self.members[position].host.boot();
            return Ok(());
        }
        self.script.faults = Faults::default();
        let member = &self.members[position];
        self.script.require("a member without quorum undoes an unconfirmed change", |_| {
            member.host.journal.installation.unconfirmed.is_none() || member.host.has_only(OLD)
        })
    }

    fn until(&mut self, condition: impl Fn(&Self) -> bool) -> Result<(), Failure> {
        while !condition(self) {
            self.script.run_for_holds(1)?;
            for position in 0..self.members.len() {
                if condition(self) {
                    break;
                }
                self.drive(position);
                self.check()?;
            }
        }
        Ok(())
    }

    fn check(&mut self) -> Result<(), Failure> {
        let has_reached_owner = !self.members[World::position(self.order[2])].host.has_only(OLD);
        self.script.require("a change that breaks the standby never reaches the owner", |_| {
            !matches!(self.change, Change::BreaksStandby | Change::PreventsStart) || !has_reached_owner
        })?;
        self.script.require("every member accepts the signing key of every other", |script| {
            let loaded = script
                .world
                .machines
                .iter()
                .filter_map(|machine| Some(&machine.agent.as_ref()?.node.core().settings().keys));
            let keys: Vec<&Vec<u32>> =
                loaded.chain(script.world.machines.iter().map(|machine| &machine.keys)).collect();
            keys.iter().all(|sender| keys.iter().all(|receiver| receiver.contains(&sender[0])))
        })?;
        self.script.require("the change ends in time", |script| script.world.now < RUN_MAX)
    }

    fn is_finished(&self) -> bool {
        let Some(revisions) = self.script.world.checker.newest().map(|state| &state.revisions) else { return false };
        let Some(newest) = revisions.newest() else {
            return revisions.rotation.is_none()
                && self.script.world.machines.iter().all(|machine| machine.keys == [NEW_KEY]);
        };
        let done = Installation { number: newest.number, is_loaded: true, unconfirmed: None };
        revisions.queue().next().is_none() && self.members.iter().all(|member| member.host.journal.installation == done)
    }

    /// Performs one step of a member's next action.
    fn drive(&mut self, position: usize) {
        let (machine, member) = (&self.script.world.machines[position], &mut self.members[position]);
        let Some(node) = machine.agent.as_ref().map(|agent| &agent.node).filter(|node| !node.lifecycle().is_exiting())
        else {
            return;
        };
        let is_node = machine.id != THIRD;
        if member.generation != machine.generation {
            member.generation = machine.generation;
            member.engine = Engine::default();
            member.attempt = None;
            member.host.start_agent(if self.change == Change::PreventsStart && is_node { Some(NEW) } else { None });
        }
        let now = time::Instant::from_nanos(machine.local(self.script.world.now));
        let core = node.core();
        if let Some(attempt) = member.attempt.take() {
            let has_quorum = core.quorum().is_held();
            return self.continue_attempt(position, attempt, now, has_quorum);
        }
        let is_current = core.is_started() && !node.lifecycle().is_adopting();
        if is_current && let Some(rejoined) = member.host.journal.rejoined() {
            member.host.journal = rejoined;
        }
        let journal = &member.host.journal;
        match member.engine.next(now, core, is_current, &journal.installation) {
            None => return,
            Some(Action::Verify { .. }) => {
                let is_owner = machine.id == self.order[2];
                let is_affected =
                    self.change == Change::BreaksStandby || (self.change == Change::BreaksOwner && is_owner);
                let fitness = if is_affected && member.host.has_only(NEW) {
                    Fitness::Failed(String::new())
                } else {
                    Fitness::Healthy
                };
                return member.engine.on_fitness(now, fitness);
            }
            Some(ref action @ Action::Install { ref revision, is_supervised }) => {
                let me = installer::Member {
                    id: machine.id,
                    is_node,
                    is_externally_managed: false,
                    predates_journal: false,
                };
                let installer =
                    Installer::install(journal.clone(), me, &core.state().revisions, revision, is_supervised);
                member.attempt =
                    Some(Attempt { action: action.clone(), began: now, bundle: revision.bundle.clone(), installer });
                return;
            }
            Some(Action::Undo(revision)) => {
                let installer = Installer::undo(journal.clone(), &revision);
                member.attempt =
                    Some(Attempt { action: Action::Undo(revision), began: now, bundle: OLD.to_owned(), installer });
                return;
            }
            Some(Action::Keep) => member.host.journal = journal.kept(),
            Some(Action::Revert(_)) => {
                if let Some(revert) = core
                    .state()
                    .revisions
                    .newest()
                    .and_then(|newest| newest.revert(WallTime::default(), String::new(), ""))
                {
                    self.propose(position, RevisionEntry::Revert(Box::new(revert)));
                }
            }
            Some(Action::Propose(entry)) => self.propose(position, entry),
            Some(Action::Command(request)) => self.deliver(position, Stimulus::Request(request)),
            Some(Action::Key(_, phase)) => {
                self.script.world.machines[position].keys = match phase {
                    KeyPhase::Lacks | KeyPhase::Accepts => vec![0, NEW_KEY],
                    KeyPhase::Signs => vec![NEW_KEY, 0],
                    KeyPhase::Done => vec![NEW_KEY],
                };
                self.deliver(position, Stimulus::Input(Input::Restart));
            }
        }
        self.steps += 1;
    }

    fn continue_attempt(&mut self, position: usize, mut attempt: Attempt, now: time::Instant, has_quorum: bool) {
        let member = &mut self.members[position];
        match member.host.perform(&mut attempt.installer, &attempt.bundle, has_quorum) {
            Effect::Read => member.attempt = Some(attempt),
            Effect::Changed => {
                member.attempt = Some(attempt);
                self.steps += 1;
            }
            Effect::Restart => {
                self.deliver(position, Stimulus::Input(Input::Restart));
                self.steps += 1;
            }
            Effect::Finished => member.engine.on_success(),
            Effect::Failed => member.engine.on_failure(now, attempt.began, attempt.action),
        }
    }

    fn propose(&mut self, position: usize, entry: RevisionEntry) {
        self.deliver(position, Stimulus::Propose(Entry::Revision(entry)));
    }

    fn deliver(&mut self, position: usize, stimulus: Stimulus) {
        self.script.world.queue.push(self.script.world.now, Event::Deliver(position, Box::new(stimulus)));
    }
}
