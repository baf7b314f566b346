//! What a host does in one tick: it delivers messages and executor reports, steps its core, and
//! executes the commands.

use rand::RngExt;

use super::{ExecutorReport, Lab, TICK};
use crate::{
    command::{Command, GateRole},
    entry::{DrainSummary, Entry},
    ids::{MILLISECOND, Nanos, VoterId},
    message::Message,
    time::WallTime,
    view::{RaftView, View},
};

/// Runs one host until it is idle, and returns whether it did anything.
pub(super) fn run_host(lab: &mut Lab, id: VoterId) -> bool {
    let now = lab.now;
    if !lab.is_alive(id) {
        return false;
    }
    let mut worked = replicate(lab, id);
    let host = lab.host(id);
    let (due, later) = std::mem::take(&mut host.inbox).into_iter().partition(|(at, ..)| *at <= now);
    host.inbox = later;
    let due: Vec<(Nanos, VoterId, Message)> = due;
    for (_, from, message) in due {
        worked = true;
        lab.host(id).core.on_message(now, from, message);
    }
    let host = lab.host(id);
    let (due, later): (Vec<_>, Vec<_>) = std::mem::take(&mut host.reports).into_iter().partition(|r| r.0 <= now);
    host.reports = later;
    for (_, group, epoch, report) in due {
        worked = true;
        match report {
            ExecutorReport::Started => host.core.on_started(now, &group, epoch),
            ExecutorReport::Failed => host.core.on_start_failed(now, &group, epoch),
            ExecutorReport::Received => host.core.on_received(now, &group, epoch),
            ExecutorReport::Drained => host.core.on_drained(now, &group, epoch, DrainSummary::default()),
            ExecutorReport::Stopped => host.core.on_stopped(now, &group, epoch),
        }
    }
    for step in 0.. {
        let view = view(lab, id);
        let commands = lab.host(id).core.step(now, &view);
        if commands.is_empty() {
            break;
        }
        assert!(step < 20, "core {id} never settles: {commands:?}");
        worked = true;
        for command in commands {
            execute(lab, id, command);
            lab.record_overlaps();
        }
    }
    let deadline = lab.hosts[&id].core.next_deadline();
    assert!(deadline.is_none_or(|at| at > now), "core {id} keeps requesting an immediate step");
    worked
}

fn view(lab: &Lab, id: VoterId) -> View {
    let host = &lab.hosts[&id];
    View {
        rest: 0,
        routers: Vec::new(),
        delays: Default::default(),
        separate_links: 0,
        now: lab.now,
        clock_gain: 0,
        clock_lead: 0,
        disk_hangs: false,
        last_delivery: 0,
        progress: Default::default(),
        peers: host.peers.clone(),
        lease_end: host.lease_end,
        stalls: crate::stalls::Stalls { observing_since: host.started_at, ..Default::default() },
        interfaces_up: host.interfaces_up,
        unaffected_groups: Vec::new(),
        partly_affected: host.partly_affected.clone(),
        is_gate_bypassed: false,
        steers: u16::MAX,
        wall_clock: WallTime::from_unix_seconds(lab.now / 1_000_000_000),
        configuration_differs: false,
        withholds_disputed_vips: false,
        cannot_fence: 0,
        kept_off: 0,
        tie_breaker: Default::default(),
        raft: RaftView { leader: host.known.0, term: host.known.1, log_index: host.applied as u64 },
    }
}

/// Applies the entries that the leader has replicated to the host.
fn replicate(lab: &mut Lab, id: VoterId) -> bool {
    let Some(leader) = lab.leader().filter(|l| lab.linked(*l, id)) else {
        return false;
    };
    let now = lab.now;
    let term = lab.term;
    let lag = lab.chaos && lab.rng.random_bool(0.9);
    let log = lab.log.clone();
    let host = lab.host(id);
    let up_to_date = host.known == (Some(leader), term);
    host.known = (Some(leader), term);
    if lag || host.applied == log.len() {
        return !up_to_date;
    }
    let all = log.len();
    for (at, (_, entry)) in log.iter().enumerate().skip(host.applied) {
        host.core.on_applied(now, at as u64 + 1, entry.as_ref());
    }
    host.applied = all;
    true
}

pub(super) fn append_delayed_entries(lab: &mut Lab) {
    let now = lab.now;
    let (due, later): (Vec<_>, Vec<_>) =
        std::mem::take(&mut lab.delayed_entries).into_iter().partition(|(at, _)| *at <= now);
    lab.delayed_entries = later;
    if lab.leader().is_some() {
        let term = lab.term;
        lab.log.extend(due.into_iter().map(|(_, e)| (term, Some(e))));
    }
}

fn execute(lab: &mut Lab, id: VoterId, command: Command) {
    let now = lab.now;
    let chaos = lab.chaos;
    let lag = if chaos { lab.rng.random_range(0..40) * TICK } else { 0 };
    if !matches!(command, Command::Send { message: Message::Report(_), .. }) {
        lab.host(id).commands.push((now, command.clone()));
    }
    match command {
        Command::Outcome { .. } => {}
        Command::SetFloor { peer, floor } => lab.host(id).peers.get_mut(&peer).unwrap().floor = floor,
        Command::SetGate { group, epoch, role: GateRole::Owner { .. } } => {
            lab.host(id).gates.insert(group, epoch);
        }
        Command::SetGate { group, epoch, .. } => {
            let host = lab.host(id);
            if host.gates.get(&group) == Some(&epoch) {
                host.gates.remove(&group);
            }
        }
        Command::SetElectorate(electorate) => lab.host(id).electorate = electorate,
        Command::SetGateIndex(index) => lab.host(id).gate_index = index,
        Command::Start { group, epoch, .. } => {
            let host = lab.host(id);
            let report = if host.failing.contains(&group) { ExecutorReport::Failed } else { ExecutorReport::Started };
            host.reports.push((now + lag, group, epoch, report));
        }
        Command::Stop { group, epoch, .. } => {
            lab.host(id).reports.push((now + lag, group, epoch, ExecutorReport::Stopped))
        }
        Command::Receive { group, movement } => {
            lab.host(id).reports.push((now + lag, group, movement, ExecutorReport::Received));
        }
        Command::Drain { group, epoch, .. } => {
            lab.host(id).reports.push((now + 500 * MILLISECOND + lag, group, epoch, ExecutorReport::Drained));
        }
        Command::Send { to, message } => send(lab, id, to, message, lag),
        Command::Propose(entry) => propose(lab, id, entry),
        Command::Elect => elect(lab, id),
        Command::Pair(command) => panic!("unexpected two-node command: {command:?}"),
        Command::Abort(why) => panic!("core {id} aborts: {why}"),
        Command::Rejoin => panic!("core {id} is in no pair"),
        Command::Announce { .. }
        | Command::Export { .. }
        | Command::SetOnlyTcp { .. }
        | Command::StepAside { .. }
        | Command::ResumeLeadership
        | Command::Fence { .. }
        | Command::StorageResponse { .. }
        | Command::Record(_) => {}
    }
}

fn send(lab: &mut Lab, from: VoterId, to: VoterId, message: Message, lag: Nanos) {
    if !lab.linked(from, to) || !lab.hosts[&to].up {
        return;
    }
    let now = lab.now;
    if lab.chaos {
        if lab.rng.random_bool(0.1) {
            return;
        }
        if lab.rng.random_bool(0.1) {
            let late = now + lab.rng.random_range(0..400) * TICK;
            lab.host(to).inbox.push((late, from, message.clone()));
        }
    }
    lab.host(to).inbox.push((now + lag, from, message));
}

fn propose(lab: &mut Lab, id: VoterId, entry: Entry) {
    let now = lab.now;
    let reached = lab.leader().is_some_and(|l| lab.linked(l, id));
    if lab.chaos && lab.rng.random_bool(0.3) {
        let late = now + lab.rng.random_range(0..200) * TICK;
        lab.delayed_entries.push((late, entry.clone()));
        if lab.rng.random_bool(0.5) {
            lab.host(id).core.on_proposal_failed(now, &entry);
        }
        return;
    }
    if let (true, Some(leader)) = (reached, lab.leader()) {
        let entry = lab.host(leader).core.add_successor(now, entry);
        lab.log.push((lab.term, Some(entry)));
    } else {
        lab.host(id).core.on_proposal_failed(now, &entry);
    }
}

fn elect(lab: &mut Lab, id: VoterId) {
    let complete = lab.hosts[&id].applied == lab.log.len() || lab.leader().is_none();
    if lab.reaches_majority(id) && complete {
        lab.term += 1;
        lab.leader = Some(id);
        lab.log.push((lab.term, None));
        let term = lab.term;
        for other in lab.ids() {
            if lab.is_alive(other) && lab.linked(id, other) {
                lab.host(other).known = (Some(id), term);
            }
        }
    }
}
