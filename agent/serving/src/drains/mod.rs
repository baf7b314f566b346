//! The thread that watches connections drain on a previous owner, and resets stale ones.
//!
//! A drain is over when no TCP connection to the group's VIPs is left, local or translated, and
//! [`Progress`] finds the other traffic quiet. At its timeout the remaining sockets are reset, so
//! that their clients notice immediately.

mod census;
mod local_clients;
mod move_settings;
mod progress;
mod replies;
mod routed_clients;
mod stale;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::{self, BufRead, BufReader},
    net::IpAddr,
    sync::{
        Arc, Weak,
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use tokio::sync::oneshot;
use tracing::{info, warn};

pub use self::{
    census::Census,
    stale::{LostGroup, StaleConnections},
};
use self::{
    local_clients::LocalClients,
    progress::{Counters, Progress},
    replies::ReplyWatch,
};
use crate::node::NodeHandle;
use baton_cluster::{
    command::GateRole,
    ids::{Epoch, GroupId, Nanos},
};
use baton_config::Config;
use baton_host::{clock, workers};
use baton_kernel::Kernel;
use baton_netlink::sock_diag::TcpSockets;
use baton_node::{GroupEvent, Input};

/// The interval between checks of the draining flows.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Counting connections takes at most one part in this many of the thread's time.
const COUNT_SHARE: u64 = 20;
/// The time allowed for TCP resets to be transmitted.
const RESET_FLUSH_TIME: Duration = Duration::from_millis(20);

#[derive(Clone, Debug)]
pub struct Drain {
    pub group: GroupId,
    /// The epoch whose flows drain.
    pub epoch: Epoch,
    /// The group's slot in the gate table.
    pub slot: u32,
    pub vips: BTreeSet<IpAddr>,
    pub timeout: Nanos,
    /// Whether the group was lost in a failover, so that only TCP connections drain.
    pub after_failover: bool,
    /// Whether the drain lasts until the new owner has confirmed its announcement.
    pub awaits_announcement: bool,
}

#[derive(Debug)]
enum Task {
    /// A drain, and when it began.
    Begin(Drain, Nanos),
    End(GroupId),
    Announced(GroupId, Epoch),
    LostGroup(LostGroup),
    Role(GroupId, BTreeSet<IpAddr>, GateRole),
    /// Ends all drains as their timeouts would.
    Expire,
    /// Is answered once the earlier tasks are done.
    Flush(oneshot::Sender<()>),
}

/// The handle of the thread, which exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct Drains(Arc<mpsc::Sender<Task>>);

#[derive(Debug)]
pub struct WeakDrains(Weak<mpsc::Sender<Task>>);

impl WeakDrains {
    pub fn expire(&self) -> Option<oneshot::Receiver<()>> {
        let drains = Drains(self.0.upgrade()?);
        drains.0.send(Task::Expire).ok();
        Some(drains.flush())
    }
}

impl Drains {
    /// Starts the thread. The caller must be in the agent's network namespace.
    pub fn start(
        config: &Config,
        adopted: BTreeMap<GroupId, GateRole>,
        kernel: Arc<Kernel>,
        node: NodeHandle,
    ) -> io::Result<Self> {
        let local_clients = LocalClients::new(config, adopted);
        let (sender, tasks) = mpsc::channel();
        let mut worker = DrainWorker {
            kernel,
            replies: ReplyWatch::new(node.clone(), config.this.name.to_string()),
            node,
            drains: BTreeMap::new(),
            announced: BTreeMap::new(),
            local_clients,
            census: Census::default(),
        };
        workers::DRAINS.spawn(move || worker.run(&tasks))?;
        Ok(Self(Arc::new(sender)))
    }

    /// Starts watching a drain, which replaces any earlier drain of the group.
    pub fn begin(&self, drain: Drain) {
        // The thread runs for as long as a handle exists.
        self.0.send(Task::Begin(drain, clock::now())).ok();
    }

    /// Resets the connections of a lost group, unless the group has returned by then.
    pub fn lost(&self, lost: LostGroup) {
        self.0.send(Task::LostGroup(lost)).ok();
    }

    pub fn role_changed(&self, group: GroupId, vips: BTreeSet<IpAddr>, role: GateRole) {
        self.0.send(Task::Role(group, vips, role)).ok();
    }

    /// Completes when the settings for all roles that were reported so far are in effect.
    pub fn flush(&self) -> oneshot::Receiver<()> {
        let (sender, done) = oneshot::channel();
        self.0.send(Task::Flush(sender)).ok();
        done
    }

    /// Reports that another node serves a group, with all its announcements confirmed.
    pub fn announced(&self, group: GroupId, epoch: Epoch) {
        self.0.send(Task::Announced(group, epoch)).ok();
    }

    pub fn downgrade(&self) -> WeakDrains {
        WeakDrains(Arc::downgrade(&self.0))
    }

    /// Stops watching a group's drain.
    pub fn end(&self, group: GroupId) {
        self.0.send(Task::End(group)).ok();
    }
}

/// Schedules the periodic check of the drains, so that a stream of tasks cannot postpone it.
#[derive(Default)]
struct CheckSchedule {
    due: Option<Instant>,
}

impl CheckSchedule {
    /// Returns the next task, or a timeout when a check is due. No checks are due unless
    /// `draining`.
    fn next<T>(&mut self, tasks: &Receiver<T>, draining: bool) -> Result<T, RecvTimeoutError> {
        if !draining {
            self.due = None;
            return workers::receive(tasks, None);
        }
        let due = *self.due.get_or_insert_with(|| Instant::now() + CHECK_INTERVAL);
        let left = due.checked_duration_since(Instant::now()).ok_or(RecvTimeoutError::Timeout);
        left.and_then(|left| workers::receive(tasks, Some(left))).inspect_err(|_| self.due = None)
    }
}

struct DrainWorker {
    kernel: Arc<Kernel>,
    node: NodeHandle,
    drains: BTreeMap<GroupId, (Drain, Progress)>,
    /// The last epoch of each group whose announcements are confirmed.
    announced: BTreeMap<GroupId, Epoch>,
    local_clients: LocalClients,
    census: Census,
    replies: ReplyWatch,
}

impl DrainWorker {
    fn run(&mut self, tasks: &Receiver<Task>) {
        let mut schedule = CheckSchedule::default();
        loop {
            let is_busy = !self.drains.is_empty() || self.local_clients.is_busy() || self.replies.has_findings();
            match schedule.next(tasks, is_busy) {
                Ok(Task::Begin(drain, at)) => self.begin(drain, at),
                Ok(Task::Announced(group, epoch)) => drop(self.announced.insert(group, epoch)),
                Ok(Task::End(group)) => drop(self.drains.remove(&group)),
                Ok(Task::LostGroup(lost)) => self.reset_stale_connections(&lost),
                Ok(Task::Role(group, vips, role)) => {
                    if matches!(role, GateRole::Owner { .. } | GateRole::Receive { .. }) {
                        self.replies.forget(&group);
                    }
                    self.local_clients.role_changed(group, vips, role);
                }
                Ok(Task::Expire) => {
                    self.drains.values_mut().for_each(|(_, progress)| progress.expire());
                    self.check_drains(clock::now());
                }
                Ok(Task::Flush(done)) => _ = done.send(()),
                Err(RecvTimeoutError::Timeout) => {
                    self.check_drains(clock::now());
                    self.local_clients.check();
                    // The finding comes one check before the end of its drain, so that `baton move` sees it first.
                    let routed = self.drains.values().map(|(drain, _)| drain).filter(|it| it.awaits_announcement);
                    self.replies.check(&routed.collect::<Vec<_>>());
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn begin(&mut self, drain: Drain, at: Nanos) {
        let (group, counters, now) = (&drain.group, counters(&self.kernel, drain.slot), clock::now());
        let connections = self.census.count(&drain.vips, at).unwrap_or_else(|error| {
            warn!(%group, %error, "cannot count open connections; the drain may last until its timeout");
            0
        });
        info!(%group, connections, "drain started");
        // IPVS has neither sockets nor translations, so only its packets show that it has connections.
        let uses_ipvs = has_ipvs_connections();
        let mut progress = if drain.after_failover && !uses_ipvs {
            Progress::by_connections(now, drain.timeout, counters, connections)
        } else {
            Progress::new(now, drain.timeout, counters, connections, last_flow(&self.kernel, &drain))
        };
        progress.has_translations = !uses_ipvs && self.census.has_translations(&drain.vips);
        // After a reboot or the death of the service, clients wait for this proof.
        let may_be_over = drain.after_failover && connections == 0;
        self.drains.insert(group.clone(), (drain, progress));
        if may_be_over {
            self.check_drains(at);
        }
    }

    fn reset_stale_connections(&self, lost: &LostGroup) {
        let closed = || self.kernel.tables().gates().state(lost.slot).1 == GateRole::Closed;
        // If the gate is closed both before and after the listing, no listed connection belongs to
        // a later epoch on this node.
        let cleared =
            TcpSockets::open().and_then(|mut open| if closed() { open.reset_if(&lost.vips, closed) } else { Ok(0) });
        match cleared {
            Ok(0) => {}
            Ok(connections) => {
                info!(group = %lost.group, connections, "reset stale connections after failover")
            }
            Err(error) => {
                warn!(group = %lost.group, %error, "cannot reset stale connections after failover");
            }
        }
    }

    /// Ends the drains that are over, according to a listing of the connections after `since`.
    fn check_drains(&mut self, since: Nanos) {
        self.drains.retain(|group, (drain, progress)| {
            let (counters, now) = (counters(&self.kernel, drain.slot), clock::now());
            if progress.has_packets_to_explain(now, counters) {
                progress.explain_packets(counters, last_flow(&self.kernel, drain));
            }
            let is_announced =
                !drain.awaits_announcement || self.announced.get(group).is_some_and(|epoch| *epoch > drain.epoch);
            let is_hopeless = is_announced && self.replies.is_hopeless(group);
            if !(is_hopeless || progress.should_count(now, counters)) || !(is_announced || progress.is_overdue(now)) {
                return true;
            }
            let counted = self.census.count(&drain.vips, since);
            progress.counted(self.census.listed.start, self.census.listed.end);
            let reset = match counted {
                Ok(0) => 0,
                // This node's resets would be dropped too. The new owner sends them when the drain has ended.
                Ok(connections) if is_hopeless => connections as u64,
                _ if !progress.is_overdue(now) => return true,
                Ok(_) => reset(drain),
                Err(error) => {
                    warn!(%group, %error, "drain timed out; cannot reset the remaining connections");
                    0
                }
            };
            self.node.send(Input::Group(
                group.clone(),
                GroupEvent::Drained(drain.epoch, progress.summary(now, counters, reset)),
            ));
            false
        });
    }
}

fn counters(kernel: &Kernel, slot: u32) -> Counters {
    let row = kernel.tables().gates().counters(slot).unwrap_or_default();
    Counters { new_flows: row.new_steered, packets: row.drained, last_packet_at: row.drained_at }
}

/// Returns when a connectionless flow of the group was last active.
fn last_flow(kernel: &Kernel, drain: &Drain) -> Option<Nanos> {
    kernel.last_multi_packet_flow(drain.slot).unwrap_or_else(|error| {
        warn!(group = %drain.group, %error, "cannot read connectionless flows; assuming that some are active");
        Some(clock::now())
    })
}

fn has_ipvs_connections() -> bool {
    // The first line is a heading.
    File::open("/proc/thread-self/net/ip_vs_conn").is_ok_and(|file| BufReader::new(file).lines().nth(1).is_some())
}

fn reset(drain: &Drain) -> u64 {
    match TcpSockets::open().and_then(|mut open| open.reset(&drain.vips)) {
        Ok(0) => {
            warn!(group = %drain.group, "drain timed out; connections forwarded through this node will break");
            0
        }
        Ok(reset) => {
            warn!(
                group = %drain.group,
                connections = reset,
                "drain timed out; reset the remaining connections"
            );
            std::thread::sleep(RESET_FLUSH_TIME);
            reset as u64
        }
        Err(error) => {
            warn!(group = %drain.group, %error, "drain timed out; cannot reset the remaining connections");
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
