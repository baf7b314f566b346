//! Reloads that remove a group from one machine's configuration, and later add it again, without
//! restarting the agent (docs/internals/safety.md, rule 10).

use baton_cluster::core::GroupSettings;
use baton_node::{Input, Reply};

use crate::{
    agent::Stimulus,
    machine::Machine,
    mutation::Mutation,
    random::Random,
    world::{Event, World},
};

/// Returns the random stream of the reloads, which happen in one seed of five.
pub fn for_seed(seed: u64, mutation: Option<Mutation>) -> Option<Random> {
    (seed % 5 == 2 || mutation == Some(Mutation::Core("reopen_after_reload"))).then(|| Random::new(seed, 14))
}

/// Returns the groups in a machine's configuration.
pub fn groups_of(machine: &Machine, all: &[GroupSettings]) -> Vec<GroupSettings> {
    let configured = all.iter().enumerate().filter(|(slot, _)| machine.omitted_group != Some(*slot));
    configured.map(|(_, group)| group.clone()).collect()
}

/// Changes the configuration of one machine, and schedules the next change.
pub fn reload_one(world: &mut World) {
    let Some(random) = world.reloads.as_mut().filter(|_| !world.faults_ended) else { return };
    let (position, slot) = (random.index(world.machines.len()), random.index(world.groups.len()));
    let hold = world.timing.hold_ns();
    world.queue.push(world.now + random.spread(hold / 8, 4 * hold), Event::Reload);
    // The agent refuses to remove a group whose exclusive resources may be running.
    let removes =
        world.machines[position].omitted_group.is_none() && world.groups[slot].exclusive_stop_timeout.is_none();
    reload(world, position, removes.then_some(slot));
}

/// Gives every machine the complete configuration again.
pub fn restore_all(world: &mut World) {
    (0..world.machines.len()).for_each(|position| reload(world, position, None));
}

fn reload(world: &mut World, position: usize, omitted: Option<usize>) {
    let machine = &mut world.machines[position];
    if std::mem::replace(&mut machine.omitted_group, omitted) == omitted {
        return;
    }
    let input = Input::Reconfigure(groups_of(machine, &world.groups), 0, Reply::new(drop));
    world.checker.statistics.reloads += 1;
    world.trace_line(Some(position), || format!("! reload without slot {omitted:?}"));
    crate::agent::deliver(world, position, Event::Deliver(position, Box::new(Stimulus::Input(input))));
}
