//! A model of the group reconcilers: each command takes a random time, and may fail.

use baton_cluster::{
    command::Command,
    entry::{Cause, DrainSummary},
    ids::Epoch,
    time::Instant,
};
use baton_node::{GroupEvent, Input};

use super::Process;
use crate::{
    machine::Running,
    world::{Event, Outcome, World},
};

/// Begins to execute a command about a group.
pub fn begin(world: &mut World, position: usize, process: &mut Process, command: Command) {
    let fails = world.machines[position].starts_fail;
    match command {
        Command::Start { group, epoch, cause } => {
            let Some(slot) = world.slot(&group) else { return };
            check_exclusive(world, position, slot, epoch, cause);
            // A group behind an adopted gate is started again in the same epoch.
            if let Some(running) = process.running.insert(slot, Running::Starting(epoch))
                && !matches!(running, Running::Receiving(_) | Running::Draining(_))
                && !matches!(running, Running::Starting(at) | Running::Started(at) if at == epoch)
            {
                let description = format!("voter {} starts {group} in epoch {epoch} while {running:?}", position + 1);
                world.checker.record_violation(world.now, description);
            }
            world.checker.statistics.failed_starts += u64::from(fails);
            let outcome = if fails { Outcome::StartFailed } else { Outcome::Started };
            if world.has_storage(slot) {
                world.start_storage(position, epoch, outcome);
            } else {
                world.finish_later(position, slot, epoch, outcome, 0);
            }
        }
        Command::Stop { group, epoch, .. } => {
            let Some(slot) = world.slot(&group) else { return };
            process.running.entry(slot).and_modify(|running| *running = Running::Stopping(epoch));
            let hangs = world.stop_hangs(slot);
            world.finish_later(position, slot, epoch, Outcome::Stopped, hangs);
        }
        Command::Receive { group, movement } => {
            let Some(slot) = world.slot(&group) else { return };
            process.running.insert(slot, Running::Receiving(movement));
            let outcome = if fails { Outcome::ReceiveFailed } else { Outcome::Received };
            world.finish_later(position, slot, movement, outcome, 0);
        }
        Command::Drain { group, epoch, .. } => {
            let Some(slot) = world.slot(&group) else { return };
            process.running.insert(slot, Running::Draining(epoch));
            let at = world.now + world.random.spread(100_000, 20 * world.timing.hold_ns());
            let generation = world.machines[position].generation;
            world.queue.push(at, Event::Executed(position, generation, slot, epoch, Outcome::Drained));
        }
        Command::Fence { writer, claims, .. } => world.fence(position, writer, claims),
        // Announcements and exported state do not affect ownership.
        _ => {}
    }
}

/// Reports the end of an operation to the event loop, unless a later command has replaced it.
/// `number` is the epoch, or the index of a planned move.
pub fn finish(world: &mut World, position: usize, process: &mut Process, slot: usize, number: u64, outcome: Outcome) {
    let event = match (process.running.get(&slot).copied(), outcome) {
        (Some(Running::Starting(at)), Outcome::Started) if at == number => GroupEvent::Started(number),
        (Some(Running::Starting(at)), Outcome::StartFailed) if at == number => GroupEvent::Failed(number),
        (Some(Running::Stopping(at)), Outcome::Stopped) if at == number => GroupEvent::Stopped(number),
        (None, Outcome::Stopped) => GroupEvent::Stopped(number),
        (Some(Running::Receiving(at)), Outcome::Received) if at == number => GroupEvent::Received(number),
        (Some(Running::Receiving(at)), Outcome::ReceiveFailed) if at == number => {
            GroupEvent::ReceiveFailed(number, baton_cluster::command::ReceiveFailure::Unready(String::new()))
        }
        (Some(Running::Draining(at)), Outcome::Drained) if at == number => {
            GroupEvent::Drained(number, DrainSummary::default())
        }
        _ => return,
    };
    match outcome {
        Outcome::Started => {
            process.running.insert(slot, Running::Started(number));
            let now = Instant::from_nanos(world.machines[position].local(world.now));
            process.reachability.assessor.on_group_started(now, &world.group_ids[slot], number);
        }
        Outcome::StartFailed | Outcome::Stopped => drop(process.running.remove(&slot)),
        Outcome::Received | Outcome::ReceiveFailed | Outcome::Drained => {}
    }
    if outcome == Outcome::Stopped && world.has_storage(slot) {
        world.close_storage(position);
    }
    process.inbox.push_back(Input::Group(world.group_ids[slot].clone(), event));
}

/// Checks that the previous owner has stopped an exclusive group that it released or moved. An
/// owner that failed could not be asked, and one that cannot stop the group is fenced from its
/// storage.
fn check_exclusive(world: &mut World, position: usize, slot: usize, epoch: Epoch, cause: Cause) {
    let voluntary = match cause {
        Cause::Request | Cause::Standby | Cause::Shutdown | Cause::Resource | Cause::InterfaceDown => true,
        Cause::Initial | Cause::Unreachable | Cause::NoLease | Cause::Hung | Cause::Restart => false,
    };
    if !voluntary || world.groups[slot].exclusive_stop_timeout.is_none() || world.checker.has_split {
        return;
    }
    let previous = epoch.saturating_sub(1);
    let runs = |other: &usize| match world.running(*other, slot) {
        Some(Running::Starting(at) | Running::Started(at) | Running::Stopping(at)) => at == previous,
        _ => false,
    };
    let mut others =
        (0..world.machines.len()).filter(|other| *other != position && !world.has_disowned(*other, slot, previous));
    if let Some(other) = others.find(runs) {
        let description =
            format!("voter {} starts group {slot} in epoch {epoch} while voter {} runs it", position + 1, other + 1);
        world.checker.record_violation(world.now, description);
    }
}
