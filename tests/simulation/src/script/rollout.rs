//! Runs the real rollout engine on every member, with a model of its driver, and injects one fault
//! after a chosen step.

use super::{Cluster, Failure, Script, THIRD, faults::Faults};
use crate::{
    agent::Stimulus,
    clock::Instant,
    world::{Event, World},
};
use baton_cluster::{
    entry::{Entry, Revision, RevisionEntry, RolloutPlan, Rotation},
    ids::{MILLISECOND, VoterId},
    rollout::{Action, Engine, Fitness, Installation, KeyPhase},
    time::WallTime,
};
use baton_node::Input;

const SECOND: u64 = 1_000 * MILLISECOND;
/// Longer than the engine waits for a member.
const LONG_FAULT: u64 = 20 * SECOND;
const RUN_MAX: u64 = 120 * SECOND;
const NEW_KEY: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Good,
    BreaksStandby,
    BreaksOwner,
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
struct Installer {
    engine: Engine,
    /// The agent to which the engine belongs.
    generation: u64,
    local: Installation,
    has_new_files: bool,
}

struct Run {
    script: Script,
    change: Change,
    members: [Installer; 3],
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
    run.script.require("all members have the same files", |_| {
        run.members.iter().all(|member| member.has_new_files == is_kept)
    })?;
    run.script.recover().map(|()| run.steps)
}

impl Run {
    fn commit(&mut self) -> Result<(), Failure> {
        let revision = Revision {
            number: 1,
            previous: Some(String::new()),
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
            return Ok(());
        }
        self.script.faults = Faults::default();
        let member = &self.members[position];
        self.script.require("a member without quorum undoes an unconfirmed change", |_| {
            member.local.unconfirmed.is_none() || !member.has_new_files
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
        let has_reached_owner = self.members[World::position(self.order[2])].has_new_files;
        self.script.require("a change that breaks the standby never reaches the owner", |_| {
            self.change != Change::BreaksStandby || !has_reached_owner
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
        revisions.queue().next().is_none() && self.members.iter().all(|member| member.local == done)
    }

    /// Performs one step of a member's next action.
    fn drive(&mut self, position: usize) {
        let (machine, member) = (&self.script.world.machines[position], &mut self.members[position]);
        let Some(node) = machine.agent.as_ref().map(|agent| &agent.node).filter(|node| !node.lifecycle().is_exiting())
        else {
            return;
        };
        if std::mem::replace(&mut member.generation, machine.generation) != machine.generation {
            member.engine = Engine::default();
        }
        let (now, core) = (machine.local(self.script.world.now), node.core());
        match member.engine.next(now, core, core.is_started() && !node.lifecycle().is_adopting(), &member.local) {
            None => return,
            Some(Action::Verify { .. }) => {
                let is_broken = matches!(
                    (self.change, machine.id == self.order[2]),
                    (Change::BreaksStandby, _) | (Change::BreaksOwner, true)
                );
                let fitness =
                    if is_broken && member.has_new_files { Fitness::Failed(String::new()) } else { Fitness::Healthy };
                return member.engine.on_fitness(now, fitness);
            }
            Some(Action::Install { revision, is_supervised }) if member.local.number < revision.number => {
                member.local = Installation::installing(&revision, is_supervised)
            }
            Some(Action::Undo(revision)) if !member.local.is_undone() => {
                member.local = Installation::undoing(&revision)
            }
            Some(Action::Install { .. } | Action::Undo(_)) if member.has_new_files == (member.local.number == 1) => {
                member.local.is_loaded = true
            }
            Some(Action::Install { .. } | Action::Undo(_)) => {
                member.has_new_files = member.local.number == 1;
                self.deliver(position, Stimulus::Input(Input::Restart));
            }
            Some(Action::Keep) => member.local.unconfirmed = None,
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

    fn propose(&mut self, position: usize, entry: RevisionEntry) {
        self.deliver(position, Stimulus::Propose(Entry::Revision(entry)));
    }

    fn deliver(&mut self, position: usize, stimulus: Stimulus) {
        self.script.world.queue.push(self.script.world.now, Event::Deliver(position, Box::new(stimulus)));
    }
}
