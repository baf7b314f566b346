//! The thread that runs the engine, and its handle.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::AsFd,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use aya::maps::{MapData, RingBuf};
use baton_host::{clock, descriptors, realtime, wakeup::Wakeup, workers};
use baton_types::ids::{Epoch, GroupId, Incarnation, MILLISECOND, Nanos, VoterId};
use bytes::Bytes;
use rustix::thread::{Pid, gettid};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::{
    capture::{Capture, SpareSocket},
    courier::Courier,
    sockets::SweepSockets,
    source::KernelSource,
};
use crate::{Agent, Group, Settings, Status, engine::Engine, tracker::Source};

/// The number of messages that may wait for the thread. Further ones are dropped, which makes their
/// senders start a new session.
const INBOX_MAX: usize = 4096;
/// The minimum time between two updates of the status.
const STATUS_INTERVAL: Nanos = 100 * MILLISECOND;
/// The minimum time between two warnings about a full table.
const OVERFLOW_WARNING_INTERVAL: Nanos = 60_000 * MILLISECOND;
/// How long the thread keeps its real-time priority after a takeover. Otherwise the clients that
/// reconnect first would delay the resets of the others. A longer sweep must not starve the service.
const BOOST_TIME: Nanos = 100 * MILLISECOND;

/// The handle of the thread, which exits when the last clone is dropped. No method waits for the
/// thread, so a real-time thread may call them.
#[derive(Clone, Debug)]
pub struct Recovery(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    messages: mpsc::Sender<(VoterId, Bytes)>,
    /// These are rare, and must not be lost.
    updates: mpsc::UnboundedSender<Update>,
    status: watch::Receiver<Status>,
    wake: Arc<Wakeup>,
    spare: Arc<SpareSocket>,
    needs_relay: AtomicBool,
    /// The thread, if it may be given real-time priority.
    thread: Arc<OnceLock<Pid>>,
}

#[derive(Debug)]
enum Update {
    Groups(Vec<Group>),
    Peers(BTreeMap<VoterId, Incarnation>),
    Announced(GroupId, Epoch),
    Offline(BTreeSet<GroupId>),
    GateClosing(u32),
    Stop,
}

impl Recovery {
    /// Starts the thread, which inherits the caller's network namespace and runs at normal priority.
    /// `late_syns` has the SYNs that the gate drops.
    pub fn start(
        settings: Settings,
        agent: impl Agent + Send + 'static,
        late_syns: Option<RingBuf<MapData>>,
    ) -> io::Result<Self> {
        let wake = Arc::new(Wakeup::new()?);
        let ((messages, inbox), (updates, update_inbox)) = (mpsc::channel(INBOX_MAX), mpsc::unbounded_channel());
        let (publisher, status) = watch::channel(Status::default());
        let capture = Capture::default();
        let spare = capture.spare();
        let mut worker = Worker {
            capture,
            courier: Courier::new(settings.me, late_syns),
            inbox,
            updates: update_inbox,
            status: publisher,
            wake: Arc::clone(&wake),
        };
        let thread = Arc::new(OnceLock::new());
        let id = settings.realtime.then(|| Arc::clone(&thread));
        let limit = settings.connections_max;
        let mut engine = Engine::new(settings, agent);
        let mut source = KernelSource::default();
        workers::RECOVERY.spawn(move || {
            if let Some(id) = &id {
                id.get_or_init(gettid);
            }
            worker.run(&mut engine, &mut source, limit);
        })?;
        Ok(Self(Arc::new(Handle { messages, updates, status, wake, spare, needs_relay: true.into(), thread })))
    }

    /// Delivers a message for which [`crate::is_replication_message`] is true.
    pub fn deliver(&self, from: VoterId, message: Bytes) {
        self.0.messages.try_send((from, message)).ok();
        self.0.wake.send();
    }

    /// Sets the groups, at the start and after a change of the configuration.
    pub fn set_groups(&self, groups: Vec<Group>) {
        self.0.update(Update::Groups(groups));
    }

    /// Sets the reachable peers whose version supports replication.
    pub fn set_peers(&self, peers: BTreeMap<VoterId, Incarnation>) {
        self.0.update(Update::Peers(peers));
    }

    /// Sets the groups that need an interface that is down.
    pub fn set_offline(&self, groups: BTreeSet<GroupId>) {
        self.0.update(Update::Offline(groups));
    }

    /// Reports that a group's VIPs are assigned and announced, which starts the resets.
    pub fn announced(&self, group: GroupId, epoch: Epoch) {
        self.0.thread.get().into_iter().for_each(|thread| realtime::set_priority(*thread, realtime::RECOVERY_PRIORITY));
        self.0.update(Update::Announced(group, epoch));
    }

    /// Reports that an owner is about to close a row of the gate. The SYNs that the row then drops
    /// are relayed to the next owner.
    pub fn gate_closing(&self, slot: u32) {
        if self.0.needs_relay.load(Relaxed) {
            self.0.spare.start();
            self.0.update(Update::GateClosing(slot));
        }
    }

    /// Sets whether this node or a possible next owner has no BPF, or an earlier version.
    pub fn set_needs_relay(&self, needs_relay: bool) {
        self.0.needs_relay.store(needs_relay, Relaxed);
    }

    /// Reports that a row of the gate has changed.
    pub fn gate_changed(&self) {
        self.0.wake.send();
    }

    pub fn status(&self) -> Status {
        self.0.status.borrow().clone()
    }
}

impl Handle {
    fn update(&self, update: Update) {
        // The thread exits only after the last update.
        self.updates.send(update).ok();
        self.wake.send();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.update(Update::Stop);
    }
}

struct Worker {
    capture: Capture,
    courier: Courier,
    inbox: mpsc::Receiver<(VoterId, Bytes)>,
    updates: mpsc::UnboundedReceiver<Update>,
    status: watch::Sender<Status>,
    wake: Arc<Wakeup>,
}

impl Worker {
    fn run(&mut self, engine: &mut Engine<impl Agent>, source: &mut KernelSource, limit: usize) {
        let mut sockets = SweepSockets::default();
        let (mut status_at, mut warning_at, mut boosted_until) = (0, 0, None);
        loop {
            self.wake.take();
            let now = clock::now();
            // After a pause, these SYNs are older than the capture that the next update may begin.
            self.courier.read(now, self.capture.is_active());
            while let Ok(update) = self.updates.try_recv() {
                match update {
                    Update::Groups(groups) => {
                        source.set_vips(groups.iter().flat_map(|group| group.vips.iter().copied()).collect());
                        self.capture.set_groups(&groups);
                        engine.set_groups(groups);
                    }
                    Update::Peers(peers) => engine.set_peers(&peers),
                    Update::Announced(group, epoch) => {
                        engine.set_announced(&group, epoch);
                        boosted_until.get_or_insert(now + BOOST_TIME);
                    }
                    Update::GateClosing(slot) => self.capture.begin(now, slot),
                    Update::Offline(groups) => engine.set_offline(groups),
                    Update::Stop => return workers::dismiss(),
                }
            }
            while let Ok((from, message)) = self.inbox.try_recv() {
                if !self.courier.receive_message(now, &message) {
                    engine.receive_message(now, from, &message);
                }
            }
            sockets.receive(|segment, hop| engine.receive_segment(now, segment, hop));
            let step_at = engine.step(now, source, &mut sockets);
            let courier_at = self.courier.step(now, engine);
            let capture_end = self.capture.step(now, |slot| engine.is_gate_closed(slot));
            if boosted_until.take_if(|until| now >= *until || !engine.is_in_first_round()).is_some() {
                realtime::set_priority(gettid(), 0);
            }
            if !engine.is_resetting() {
                sockets = SweepSockets::default();
            }
            let is_status_due = now >= status_at;
            if is_status_due {
                let status = Status { polling_reason: source.polling_reason().map(str::to_owned), ..engine.status() };
                let overflows = status.overflows;
                let previous = self.status.send_replace(status);
                if overflows > previous.overflows && now >= warning_at {
                    warn!(limit, "connection table is full; further connections may hang after a failover");
                    warning_at = now + OVERFLOW_WARNING_INTERVAL;
                }
                status_at = now + STATUS_INTERVAL;
            }
            let deadlines = [
                step_at,
                capture_end,
                courier_at,
                source.reconcile(now, engine.is_tracking()),
                // The next batch is due sooner than the status must be.
                (!is_status_due && engine.awaits_changes()).then_some(status_at),
            ];
            let mut awaited = Vec::new();
            if engine.awaits_changes() {
                awaited.extend(source.descriptors());
            }
            awaited.extend(sockets.descriptors());
            awaited.extend(self.capture.descriptor());
            awaited.extend(self.courier.descriptor());
            awaited.push(self.wake.as_fd());
            let timeout = deadlines.into_iter().flatten().min().map(|at| at.saturating_sub(clock::now()));
            descriptors::wait_until_readable(awaited.into_iter(), timeout.map(Duration::from_nanos));
        }
    }
}
