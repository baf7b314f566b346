//! Routes between the event loop and the components: queued items become inputs, commands go to
//! the groups or to the fencer, and snapshots and events go to the components' thread.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::timeout;
use tracing::warn;

use super::{Inbox, Parts, Snapshot, handle::Envelope, log::RaftLog, transport::ChannelTransport};
use crate::{
    components::{Event, Update, Updates},
    fencing::pair::PairFencer,
    groups::{Groups, Translation},
    network::ports::Ports,
};
use baton_backplane::channel::Channel;
use baton_cluster::{
    command::{ClusterEvent, Command},
    core::Core,
    entry::Entry,
    ids::{GroupId, Index, MILLISECOND, Nanos, VoterId},
    message::Routing,
    pair::PairSettings,
    view::View,
};
use baton_host::{clock, tasks::spawn_local};
use baton_kernel::Tables;
use baton_node::{Input, io::Components};
use baton_quorum::Quorum;
use baton_resources::fencing::{device::PowerControl, watchdog::Watchdog};
use baton_restart_helper::HelperProcess;
use baton_telemetry::{mark::Mark, recorder::Recorder};

/// Snapshots take at most one part in this many of the core thread's time.
const SNAPSHOT_SHARE: Nanos = 10;
/// The longest delay of a snapshot.
const SNAPSHOT_DELAY_MAX: Nanos = 20 * MILLISECOND;
/// Snapshots pause for this long when a member becomes unreachable, which leaves the CPU to the failover.
const FAILOVER_HEAD_START: Nanos = 5 * MILLISECOND;
/// The most events that wait while the components' thread is blocked. Further events are dropped.
const EVENTS_MAX: usize = 65_536;
/// How long a stopping agent waits for the components to record the last snapshot.
const FINISH_TIMEOUT: Duration = Duration::from_millis(200);

pub struct Dispatcher {
    inbox: Inbox,
    /// An item that was received while the loop was waiting.
    received: Option<Envelope>,
    /// Inputs that resulted from the last item.
    inputs: VecDeque<Input>,
    groups: Groups,
    fencer: PairFencer,
    power: PowerControl,
    watchdog: Watchdog,
    routers: Vec<(GroupId, Routing)>,
    ports: Ports,
    /// When each member last reported a kernel panic.
    panics: BTreeMap<VoterId, Nanos>,
    /// The restart helper that takes over the heartbeats when the loop exits.
    successor: Option<HelperProcess>,
    recorder: Recorder,
    tables: Arc<Tables>,
    quorum: Arc<Quorum>,
    channel: Arc<Channel>,
    publisher: Publisher,
}

impl Dispatcher {
    pub fn new(
        parts: &Parts,
        inbox: Inbox,
        groups: Groups,
        fencer: PairFencer,
        log: &RaftLog,
        transport: &ChannelTransport,
        updates: Updates,
    ) -> Self {
        parts.node.exchange.channel.get_or_init(|| Arc::downgrade(&transport.channel()));
        Self {
            inbox,
            received: None,
            inputs: VecDeque::new(),
            groups,
            fencer,
            power: parts.power.clone(),
            watchdog: parts.watchdog.clone(),
            routers: Vec::new(),
            ports: Ports::default(),
            panics: BTreeMap::new(),
            successor: None,
            recorder: parts.recorder.clone(),
            tables: parts.kernel.tables(),
            quorum: log.quorum(),
            channel: transport.channel(),
            publisher: Publisher { updates, events: Vec::new(), calls: Vec::new(), next_at: 0, overdue_at: 0 },
        }
    }

    /// Waits until [`Components::next_input`] has something to return. This is cancel safe.
    pub async fn input_ready(&mut self) {
        while self.inputs.is_empty() && self.received.is_none() {
            match self.inbox.receiver.recv().await {
                // The message of a component needs neither a step nor a snapshot.
                Some(Envelope::Send(to, bytes)) => drop(self.channel.send(to, &bytes)),
                Some(envelope) => self.received = Some(envelope),
                // The fencer and the groups hold senders, so the queue is never closed.
                None => return,
            }
        }
    }

    /// Returns whether an input was lost, so that the agent must exit.
    pub fn has_overflowed(&self) -> bool {
        self.inbox.receiver.has_overflowed()
    }

    pub fn next_snapshot_at(&self) -> Nanos {
        self.publisher.next_at
    }

    pub fn is_snapshot_overdue(&self) -> bool {
        clock::now() >= self.publisher.overdue_at
    }

    /// Sends a snapshot and the pending events, unless the components' thread is behind. A snapshot without news
    /// waits until that thread wakes for another reason.
    pub fn publish(&mut self, has_news: bool, capture: impl FnOnce() -> Snapshot) {
        let Publisher { updates, events, calls, next_at, overdue_at } = &mut self.publisher;
        let began = clock::now();
        let has_news = has_news || !events.is_empty() || !calls.is_empty();
        if let Ok(permit) = updates.queue.try_reserve() {
            let (events, calls) = (std::mem::take(events), std::mem::take(calls));
            permit.send(Update { snapshot: Arc::new(capture()), events, calls });
        }
        if has_news {
            updates.news.send_replace(());
        }
        let now = clock::now();
        *next_at = now + ((now - began) * SNAPSHOT_SHARE).min(SNAPSHOT_DELAY_MAX);
        *overdue_at = now + SNAPSHOT_DELAY_MAX;
    }

    /// Publishes the last snapshot, and waits briefly until the components have handled it.
    pub async fn finish(&mut self, snapshot: Snapshot) {
        let mut handled = self.inbox.snapshots.subscribe();
        let now = snapshot.now();
        self.publish(true, || snapshot);
        drop(
            timeout(FINISH_TIMEOUT, handled.wait_for(|last| last.as_ref().is_some_and(|last| last.now() >= now))).await,
        );
    }

    /// Leaves the groups to the next agent, and returns the helper that takes over the heartbeats.
    pub fn detach(&mut self) -> Option<HelperProcess> {
        self.groups.detach();
        self.successor.take()
    }

    /// Disconnects the guests and containers that still run, because no agent will watch the lease.
    pub fn isolate_groups(&mut self) {
        self.groups.isolate_all();
    }

    /// Handles an item of the queue, and queues the inputs that result from it.
    fn open(&mut self, core: &Core, envelope: Envelope) {
        let mut translation = Translation::default();
        match envelope {
            Envelope::Reconfigure(groups, digest, reply) => {
                self.groups.clear_removed_checks(&mut translation);
                translation.inputs.push(Input::Reconfigure(groups, digest, reply));
            }
            Envelope::Input(input) => self.inputs.push_back(input),
            Envelope::Report(report) => self.groups.on_report(core, report, &mut translation),
            Envelope::Resource(event) => self.groups.on_resource_event(core, event, &mut translation),
            Envelope::Job(job) => self.groups.send(job),
            Envelope::Group(group, update) => self.groups.update(core, group, update),
            Envelope::Send(to, bytes) => drop(self.channel.send(to, &bytes)),
            Envelope::Propose(entry, reply) => {
                let quorum = Arc::clone(&self.quorum);
                spawn_local(async move {
                    let applied = quorum.propose(entry).await.map_err(anyhow::Error::from);
                    let index = applied.and_then(|it| it.outcome.map(|()| it.index).map_err(anyhow::Error::msg));
                    drop(reply.send(index));
                });
            }
            Envelope::Routers(routers) => self.routers = routers,
            Envelope::Ports(ports) => self.ports = ports,
            Envelope::Panic(member, at) => {
                self.panics.insert(member, at);
            }
            Envelope::Restart(helper) => {
                self.successor = helper;
                self.inputs.push_back(Input::Restart);
            }
            Envelope::Event(event) => self.publisher.push(event),
            Envelope::Call(call, permit) => self.publisher.calls.push((call, permit)),
        }
        self.inputs.extend(translation.inputs);
        translation.events.into_iter().for_each(|event| self.publisher.push(event));
    }

    fn record(&mut self, event: ClusterEvent) {
        if let ClusterEvent::Unreachable(node) = event {
            self.recorder.mark(self.tables.peer_view(node).last_seen, Mark::LastHeartbeat { node });
            self.publisher.next_at = clock::now() + FAILOVER_HEAD_START;
            self.publisher.overdue_at = self.publisher.next_at;
        }
        self.recorder.fact(clock::now(), event.clone());
        self.publisher.push(Event::Cluster(event));
    }
}

impl Components for Dispatcher {
    fn next_input(&mut self, core: &Core) -> Option<Input> {
        if self.inputs.is_empty() {
            let envelope = self.received.take().or_else(|| self.inbox.receiver.try_recv())?;
            self.open(core, envelope);
        }
        // Every item counts as an input, so that the loop's limits on batches apply to it.
        Some(self.inputs.pop_front().unwrap_or(Input::Wake))
    }

    fn complete_view(&self, view: &mut View) {
        view.routers.clone_from(&self.routers);
        view.tie_breaker.may_fence = self.fencer.may_fence();
        view.cannot_fence = self.power.unusable.load(Relaxed);
        view.kept_off = self.power.kept_off.mask();
        self.ports.add_to(view);
        for (id, peer) in &mut view.peers {
            peer.hung_up_at = self.channel.hung_up_at(*id);
            peer.panicked_at = self.panics.get(id).copied().unwrap_or(0);
        }
    }

    fn execute(&mut self, core: &Core, command: Command) {
        match command {
            Command::Record(event) => self.record(event),
            Command::Pair(command) => self.fencer.execute(core, command),
            command => self.groups.execute(core, command),
        }
    }

    fn set_partner(&mut self, partner: Option<VoterId>) -> Result<Option<PairSettings>, String> {
        self.fencer.set_partner(partner).map_err(|error| format!("cannot set up two-node fencing: {error}"))
    }

    fn applied(&mut self, core: &Core, index: Index, entry: Option<&Entry>) {
        self.groups.applied(core, index, entry);
    }

    fn stepped(&mut self, core: &Core) {
        self.power.stuck.store(core.cannot_stop_mask(), Relaxed);
        self.power.kept_off_elsewhere.store(core.kept_off_elsewhere(), Relaxed);
        self.watchdog.set_storage_right(core.storage_right(self.watchdog.groups()));
    }

    fn settled(&mut self, core: &Core) {
        self.groups.settled(core);
    }
}

/// What waits for the next snapshot.
struct Publisher {
    updates: Updates,
    events: Vec<(Nanos, Event)>,
    calls: Vec<(crate::components::Call, tokio::sync::OwnedSemaphorePermit)>,
    /// The earliest time of the next snapshot.
    next_at: Nanos,
    /// From this time on, a snapshot no longer waits until the loop is idle.
    overdue_at: Nanos,
}

impl Publisher {
    fn push(&mut self, event: Event) {
        if self.events.len() < EVENTS_MAX {
            self.events.push((clock::now(), event));
            if self.events.len() == EVENTS_MAX {
                warn!("the components thread is blocked; events are dropped and the status may be incomplete");
            }
        }
    }
}
