//! Watches the flows that drain on this node after a planned move, on a thread of ordinary priority, and says when they have ended.
//!
//! Over is a drain when no TCP connection to the group's VIPs is left, in a socket here or translated to a container, a guest or another
//! machine; when nothing else that has no socket here has passed for as long as such a flow is remembered, before the move or since;
//! and when no neighbour sends new flows here any more. Or when its time is over: then the sockets that are left are reset, so that
//! their clients know at once.
//!
//! It also resets what a group leaves here that another node has taken over: those connections can never go on, and a socket that is
//! left would answer for its client's next connection from the same port, once the group is back.

mod local_clients;
mod move_settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    sync::{
        Arc,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use baton_ebpf::steering::FLOW_AGE_NS;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{info, warn};

use self::local_clients::LocalClients;
use super::inputs::Input;
use baton_cluster::{
    command::GateRole,
    entry::DrainSummary,
    ids::{Epoch, GroupId, MILLISECOND, Nanos},
};
use baton_config::Config;
use baton_host::clock;
use baton_kernel::Kernel;
use baton_netlink::{NetlinkError, conntrack, sock_diag::TcpSockets};

/// How often the flows are looked at.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a drain lasts at least, and how long no new flow must have come here: neighbours learn of the new owner meanwhile.
const QUIET_PERIOD: Nanos = 1_000 * MILLISECOND;
/// Of the time, connections are counted for so small a part at most: one in so many.
const COUNT_SHARE: u64 = 20;
/// How long the resets of connections may take to leave.
const RESET_FLUSH_TIME: Duration = Duration::from_millis(20);
/// The thread's stack: memory may be locked.
const STACK_BYTES: usize = 256 << 10;

/// A drain to watch.
#[derive(Clone, Debug)]
pub struct Drain {
    /// The group.
    pub group: GroupId,
    /// The epoch whose flows drain.
    pub epoch: Epoch,
    /// The group's row in the gate.
    pub slot: u32,
    /// The group's VIPs.
    pub vips: BTreeSet<IpAddr>,
    /// How long it may take, ns.
    pub timeout: Nanos,
}

/// A group that another node has now, and that does not drain here.
#[derive(Clone, Debug)]
pub struct LostGroup {
    /// The group.
    pub group: GroupId,
    /// The group's row in the gate.
    pub slot: u32,
    /// The group's VIPs.
    pub vips: BTreeSet<IpAddr>,
}

#[derive(Debug)]
enum Task {
    Begin(Drain),
    End(GroupId),
    LostGroup(LostGroup),
    Role(GroupId, BTreeSet<IpAddr>, GateRole),
}

/// The handle of the thread, which ends with it.
#[derive(Clone, Debug)]
pub struct Drains(mpsc::Sender<Task>);

impl Drains {
    /// Starts the thread. To be called from a thread of ordinary priority, in the agent's network namespace.
    ///
    /// # Errors
    /// A thread that cannot be started.
    pub fn start(config: &Config, kernel: Arc<Kernel>, reports: UnboundedSender<Input>) -> io::Result<Self> {
        let local_clients = LocalClients::new(config);
        let (sender, tasks) = mpsc::channel();
        let thread = std::thread::Builder::new().name("drains".into()).stack_size(STACK_BYTES);
        thread.spawn(move || DrainWorker { kernel, reports, drains: BTreeMap::new(), local_clients }.run(&tasks))?;
        Ok(Self(sender))
    }

    /// Watches a drain from now on; it takes the place of an earlier one of the group.
    pub fn begin(&self, drain: Drain) {
        // The thread ends only with the last handle.
        self.0.send(Task::Begin(drain)).ok();
    }

    /// Resets the connections of a group that was lost, unless it is back by then.
    pub fn lost(&self, lost: LostGroup) {
        self.0.send(Task::LostGroup(lost)).ok();
    }

    /// The gate of a group has a new role.
    pub fn role_changed(&self, group: GroupId, vips: BTreeSet<IpAddr>, role: GateRole) {
        self.0.send(Task::Role(group, vips, role)).ok();
    }

    /// The group drains here no more.
    pub fn end(&self, group: GroupId) {
        self.0.send(Task::End(group)).ok();
    }
}

/// A drain under way.
struct ActiveDrain {
    drain: Drain,
    since: Nanos,
    /// What was there at the start.
    kept: u64,
    forwarded_before: u64,
    packets_before: u64,
    /// The last time that a new flow was seen to come here, and how many had come by then.
    last_new_flow: (Nanos, u64),
    /// When the last conversation without connections is forgotten that went on here before.
    udp_flows_expire_at: Nanos,
    /// Connections are counted again at this instant: there may be many.
    count_at: Nanos,
}

/// Schedules the periodic check of the drains, so that a stream of tasks cannot postpone it.
#[derive(Default)]
struct CheckSchedule {
    due: Option<Instant>,
}

impl CheckSchedule {
    /// Returns the next task, or a timeout when a check is due. No checks are due unless `draining`.
    fn next<T>(&mut self, tasks: &Receiver<T>, draining: bool) -> Result<T, RecvTimeoutError> {
        if !draining {
            self.due = None;
            return tasks.recv().map_err(|_ended| RecvTimeoutError::Disconnected);
        }
        let due = *self.due.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
        let left = due.checked_duration_since(Instant::now()).ok_or(RecvTimeoutError::Timeout);
        left.and_then(|left| tasks.recv_timeout(left)).inspect_err(|_| self.due = None)
    }
}

struct DrainWorker {
    kernel: Arc<Kernel>,
    reports: UnboundedSender<Input>,
    drains: BTreeMap<GroupId, ActiveDrain>,
    local_clients: LocalClients,
}

impl DrainWorker {
    fn run(&mut self, tasks: &Receiver<Task>) {
        let mut sockets = None;
        let mut schedule = CheckSchedule::default();
        loop {
            let task = schedule.next(tasks, !self.drains.is_empty() || self.local_clients.is_busy());
            match task {
                Ok(Task::Begin(drain)) => self.begin(drain, &mut sockets),
                Ok(Task::End(group)) => drop(self.drains.remove(&group)),
                Ok(Task::LostGroup(lost)) => self.reset_stale_connections(&lost, &mut sockets),
                Ok(Task::Role(group, vips, role)) => self.local_clients.role_changed(group, vips, role),
                Err(RecvTimeoutError::Timeout) => {
                    self.check_drains(&mut sockets);
                    self.local_clients.check();
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn begin(&mut self, drain: Drain, sockets: &mut Option<TcpSockets>) {
        let counters = self.kernel.tables().gates().counters(drain.slot).unwrap_or_default();
        let kept = count_connections(sockets, &drain.vips).unwrap_or_else(|error| {
            warn!(group = %drain.group, %error, "cannot count open connections; the drain may last until its timeout");
            0
        });
        let now = clock::now();
        let last = self.kernel.last_multi_packet_flow(drain.slot).unwrap_or_else(|error| {
            warn!(group = %drain.group, %error, "cannot read connectionless flows; assuming that some are active");
            Some(now)
        });
        let active = ActiveDrain {
            since: now,
            udp_flows_expire_at: last.map_or(0, |last| last.saturating_add(FLOW_AGE_NS)),
            count_at: now,
            kept: kept as u64,
            forwarded_before: counters.new_steered,
            packets_before: counters.drained,
            last_new_flow: (now, counters.new_steered),
            drain,
        };
        info!(group = %active.drain.group, connections = kept, "drain started");
        self.drains.insert(active.drain.group.clone(), active);
    }

    fn reset_stale_connections(&self, lost: &LostGroup, sockets: &mut Option<TcpSockets>) {
        let closed = || self.kernel.tables().gates().state(lost.slot).1 == GateRole::Closed;
        // Closed before and after the list is made: then none of them is of the group's next time here.
        let cleared = opened(sockets).and_then(|open| if closed() { open.reset_if(&lost.vips, closed) } else { Ok(0) });
        match cleared {
            Ok(0) => {}
            Ok(connections) => {
                info!(group = %lost.group, connections, "reset stale connections after failover")
            }
            Err(error) => {
                *sockets = None;
                warn!(group = %lost.group, %error, "cannot reset stale connections after failover");
            }
        }
    }

    fn check_drains(&mut self, sockets: &mut Option<TcpSockets>) {
        let mut finished = Vec::new();
        for (group, active) in &mut self.drains {
            let counters = self.kernel.tables().gates().counters(active.drain.slot).unwrap_or_default();
            let now = clock::now();
            if counters.new_steered != active.last_new_flow.1 {
                active.last_new_flow = (now, counters.new_steered);
            }
            let late = now >= active.since.saturating_add(active.drain.timeout);
            let forgotten =
                counters.drained_at < active.since || now >= counters.drained_at.saturating_add(FLOW_AGE_NS);
            let quiet = now >= active.last_new_flow.0 + QUIET_PERIOD && now >= active.udp_flows_expire_at && forgotten;
            if !late && (!quiet || now < active.count_at) {
                continue;
            }
            let counted = count_connections(sockets, &active.drain.vips);
            let done = clock::now();
            active.count_at = done.saturating_add(done.saturating_sub(now).saturating_mul(COUNT_SHARE));
            let left = match counted {
                Ok(left) => left,
                Err(error) if late => {
                    warn!(%group, %error, "drain timed out; cannot reset the remaining connections");
                    0
                }
                Err(_) => continue,
            };
            if left > 0 && !late {
                continue;
            }
            let reset = if left > 0 { reset(sockets, active) } else { 0 };
            finished.push((
                group.clone(),
                active.drain.epoch,
                DrainSummary {
                    kept: active.kept,
                    reset,
                    forwarded: counters.new_steered.saturating_sub(active.forwarded_before),
                    packets: counters.drained.saturating_sub(active.packets_before),
                    lasted_ns: now.saturating_sub(active.since),
                },
            ));
        }
        for (group, epoch, summary) in finished {
            self.drains.remove(&group);
            // The driver ends first only at a stop.
            self.reports.send(Input::Drained(group, epoch, summary)).ok();
        }
    }
}

/// The socket to the kernel, which is opened when it is first needed and again after an error.
fn opened(sockets: &mut Option<TcpSockets>) -> Result<&mut TcpSockets, NetlinkError> {
    match sockets {
        Some(open) => Ok(open),
        None => Ok(sockets.insert(TcpSockets::open()?)),
    }
}

/// Counts the connections, wherever they end.
fn count_connections(sockets: &mut Option<TcpSockets>, vips: &BTreeSet<IpAddr>) -> Result<usize, NetlinkError> {
    let count = opened(sockets)?.count_connections(vips);
    if count.is_err() {
        *sockets = None;
    }
    Ok(count? + conntrack::count_translated(vips)?)
}

fn reset(sockets: &mut Option<TcpSockets>, active: &ActiveDrain) -> u64 {
    let Some(open) = sockets else { return 0 };
    match open.reset(&active.drain.vips) {
        Ok(0) => {
            warn!(group = %active.drain.group, "drain timed out; connections forwarded through this node will break");
            0
        }
        Ok(reset) => {
            warn!(
                group = %active.drain.group,
                connections = reset,
                "drain timed out; reset the remaining connections"
            );
            std::thread::sleep(RESET_FLUSH_TIME);
            reset as u64
        }
        Err(error) => {
            warn!(group = %active.drain.group, %error, "drain timed out; cannot reset the remaining connections");
            0
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_tasks_does_not_postpone_the_check() {
        let (sender, tasks) = std::sync::mpsc::channel();
        let (mut schedule, began) = (CheckSchedule::default(), Instant::now());
        sender.send(()).unwrap();
        while schedule.next(&tasks, true).is_ok() {
            assert!(began.elapsed() < 50 * CHECK_INTERVAL, "the check never became due");
            sender.send(()).unwrap();
        }
        assert!(began.elapsed() >= CHECK_INTERVAL);
    }
}
