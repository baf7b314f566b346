//! Connects the Raft model to the network, the disk and the event loop's inputs.

use baton_cluster::{
    entry::{Entry, StorageEntry},
    ids::{Nanos, VoterId},
};
use baton_node::Input;

use super::{Process, Response, reachability::Task};
use crate::{
    faults::Trigger,
    raft::{Output, RaftMessage},
    slowness::SlowTrial,
    world::{Event, Payload, World},
};

/// Handles a message from another machine's agent.
pub fn receive(world: &mut World, position: usize, process: &mut Process, from: VoterId, payload: Payload) {
    match payload {
        Payload::Core(message) => process.inbox.push_back(Input::Message(from, message)),
        Payload::Probe(message) => {
            let task = Box::new(Task::Receive(from, message));
            world.queue.push(world.now, Event::Reachability(position, world.machines[position].generation, task));
        }
        Payload::Raft(RaftMessage::NotLeader(entry)) => {
            let failed = settle_proposal(process, &entry);
            process.inbox.extend(failed.map(Input::ProposalFailed));
        }
        Payload::Raft(RaftMessage::Forward(entry @ Entry::Release { .. })) => {
            let reply = process.reply(move |entry| Response::Forwarded(from, entry));
            process.inbox.push_back(Input::AddSuccessor(entry, reply));
        }
        Payload::Raft(message) => process.raft.message(world.machines[position].local(world.now), from, message),
    }
}

/// Removes and returns the pending proposal that an entry results from.
pub fn settle_proposal(process: &mut Process, entry: &Entry) -> Option<Entry> {
    let index = process.proposals.iter().position(|(proposed, _)| results_from(entry, proposed))?;
    Some(process.proposals.remove(index).0)
}

/// Sends the leader's heartbeats, and fails the proposals that have timed out.
pub fn tick(process: &mut Process, now: Nanos) {
    process.raft.tick();
    let expired = process.proposals.extract_if(.., |(_, deadline)| *deadline <= now);
    process.inbox.extend(expired.map(|(entry, _)| Input::ProposalFailed(entry)));
}

/// Appends an entry, or forwards it to the leader.
pub fn propose(world: &mut World, position: usize, process: &mut Process, entry: Entry) {
    let trigger = match entry.action() {
        Entry::Conclude { node, .. } => Some(Trigger::Concluding(*node)),
        Entry::Release { .. } | Entry::ReleaseTo { .. } | Entry::Diverted { .. } => Some(Trigger::Releasing),
        Entry::Prepare { to, .. } => Some(Trigger::Preparing(*to)),
        Entry::Voters { .. } => Some(Trigger::ChangingMembership),
        Entry::TieBreaker(_) => Some(Trigger::TakingTieBreaker),
        Entry::Storage { what: StorageEntry::UpToDate { replica, .. }, .. } => {
            world.break_replica(position, *replica);
            Some(Trigger::CaughtUp)
        }
        _ => None,
    };
    let machine = &world.machines[position];
    // The agent's channel resends a lost proposal. Here it fails, once it cannot be on its way any more.
    let timeout = 5 * world.timing.hold_ns() + 6 * world.slow_trial.as_ref().map_or(0, SlowTrial::commit_ns);
    let (me, deadline) = (machine.id, machine.local(world.now) + timeout);
    match (process.raft.propose(entry.clone()), process.raft.status().0) {
        (Ok(()), _) => process.proposals.push((entry, deadline)),
        (Err(forwarded), Some(leader)) if leader != me => {
            world.send(me, leader, Payload::Raft(RaftMessage::Forward(forwarded)));
            process.proposals.push((entry, deadline));
        }
        (Err(_), _) => process.inbox.push_back(Input::ProposalFailed(entry)),
    }
    if let Some(trigger) = trigger {
        world.trigger(position, trigger);
    }
}

/// Executes Raft's outputs, and checks that the term has one leader.
pub fn flush(world: &mut World, position: usize, process: &mut Process) {
    let (me, generation) = (world.machines[position].id, world.machines[position].generation);
    for output in process.raft.take_outputs() {
        match output {
            Output::Send(to, message) => world.send(me, to, Payload::Raft(message)),
            Output::Write(number, write) => {
                let at = world.machines[position].disk.submit(world.now, number, write, &mut world.random);
                world.queue.push(at, Event::Written(position, generation, number));
            }
            Output::Restore(state) => process.inbox.push_back(Input::Restored(Box::new((*state).clone()))),
            Output::Apply(index, entry) => process.inbox.push_back(Input::Applied(index, entry)),
        }
    }
    let (_, term, _) = process.raft.status();
    let role = match process.raft.leading() {
        Some(true) => 'q',
        Some(false) => 'L',
        None if process.raft.is_candidate() => 'C',
        None => 'F',
    };
    if process.raft.leading().is_some() {
        world.checker.check_single_leader(world.now, term, me);
    }
    if std::mem::replace(&mut world.machines[position].raft_role, role) != role {
        world.trace_line(Some(position), || format!("  raft is {role} in term {term}"));
    }
}

/// Whether an entry equals `proposed`, or is that release with the next owner added by the leader.
fn results_from(entry: &Entry, proposed: &Entry) -> bool {
    match (entry, proposed) {
        (
            Entry::ReleaseTo { group, epoch, node, incarnation, reason, .. },
            Entry::Release { group: g, epoch: e, node: n, incarnation: i, reason: r, .. },
        ) => (group, epoch, node, incarnation, reason) == (g, e, n, i, r),
        (entry, proposed) => entry == proposed,
    }
}
