//! A client that uses one group all the time, and remembers when it was served.

use std::ops::Range;

use baton_cluster::command::GateRole;

use crate::{clock::Instant, machine::Running, world::World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Experience {
    Served,
    /// No node runs the group behind an open gate.
    Down,
    /// A node runs the group, but the client network is faulty, or its probes still suggest so. Probes
    /// take time and can be misled, so this time may be reported as downtime or not.
    Disturbed,
    /// The group has not run since it was created or stopped.
    Off,
}

#[derive(Default)]
pub struct Client {
    /// Each change of the experience, oldest first.
    history: Vec<(Instant, Experience)>,
    /// Whether the group's resources answer on each machine. They outlive its agent.
    answers: Vec<bool>,
}

impl Client {
    pub fn try_group(&mut self, world: &World, slot: usize) {
        self.answers.resize(world.machines.len(), false);
        for (position, machine) in world.machines.iter().enumerate() {
            self.answers[position] = match world.running(position, slot) {
                Some(Running::Started(_) | Running::Draining(_)) => true,
                Some(Running::Receiving(_)) => world.groups[slot].exclusive_stop_timeout.is_none(),
                Some(Running::Starting(_)) => self.answers[position],
                Some(Running::Stopping(_)) => false,
                None => self.answers[position] && machine.powered && machine.agent.is_none(),
            };
        }
        let experience = match (0..world.machines.len()).find(|position| self.is_served_by(world, *position, slot)) {
            Some(server) if is_disturbed(world, server, slot) => Experience::Disturbed,
            Some(_) => Experience::Served,
            None if self.present() == Experience::Off || !should_run(world, slot) => Experience::Off,
            None => Experience::Down,
        };
        if self.history.is_empty() || experience != self.present() {
            self.history.push((world.now, experience));
        }
    }

    fn is_served_by(&self, world: &World, position: usize, slot: usize) -> bool {
        let role = |position: usize| {
            let machine = &world.machines[position];
            if self.answers[position] && !machine.stalled { machine.role(slot, world.now) } else { GateRole::Closed }
        };
        match role(position) {
            GateRole::Owner { .. } => true,
            GateRole::Drain { to } => matches!(role(World::position(to)), GateRole::Receive { .. }),
            GateRole::Receive { .. } | GateRole::Closed => false,
        }
    }

    pub fn present(&self) -> Experience {
        self.history.last().map_or(Experience::Off, |(_, experience)| *experience)
    }

    /// Returns each period with its experience. The last one has no end.
    pub fn periods(&self) -> impl Iterator<Item = (Range<Instant>, Experience)> {
        let ends = self.history.iter().skip(1).map(|(at, _)| *at).chain([Instant::MAX]);
        self.history.iter().zip(ends).map(|((start, experience), end)| (*start..end, *experience))
    }

    /// Returns for how long the client had an experience within a window.
    pub fn time(&self, wanted: Experience, window: &Range<Instant>) -> u64 {
        let periods = self.periods().filter(|(_, experience)| *experience == wanted);
        periods.map(|(period, _)| period.end.min(window.end).saturating_sub(period.start.max(window.start))).sum()
    }
}

/// An owner whose log is behind may carry out a stop that the operator has already ended.
fn should_run(world: &World, slot: usize) -> bool {
    let id = &world.group_ids[slot];
    let Some(newest) = world.checker.newest() else { return false };
    let Some(group) = newest.groups.get(id) else { return false };
    let owner = group.owner.and_then(|owner| world.machines.get(World::position(owner))?.agent.as_ref());
    !newest.must_stop(id) && !owner.is_some_and(|agent| agent.node.core().state().must_stop(id))
}

fn is_disturbed(world: &World, server: usize, slot: usize) -> bool {
    let machine = &world.machines[server];
    let report = machine.agent.as_ref().and_then(|agent| agent.node.core().report_of(machine.id));
    let suspects_network = report.is_some_and(|report| report.reachability.of(&world.group_ids[slot]).is_unreachable());
    suspects_network || !world.client_reaches(server)
}
