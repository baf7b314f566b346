//! The heartbeat thread.
//!
//! At every interval, the thread sends the heartbeats that its [`Schedule`] asks for, measures its own lateness,
//! and wakes the core if the received heartbeats show a change. After its start, it neither
//! allocates nor takes locks.

mod clock_gain;
mod contents;
mod expiry;
mod sleep;
mod socket;
mod state;

use std::{
    io,
    net::SocketAddr,
    os::fd::BorrowedFd,
    sync::{
        Arc,
        atomic::Ordering::{Acquire, Relaxed, Release},
    },
    thread::JoinHandle,
};

use thiserror::Error;

pub use self::state::HeartbeatState;
use self::{
    clock_gain::MinLeadWindow,
    contents::{fingerprint, pair_flags},
};
use baton_ebpf::wire;
use baton_host::{clock, realtime, wakeup::Wakeup, workers};
use baton_kernel::{HeartbeatFields, Tables};
use baton_protocol::{
    adaptation::{Contact, Meter},
    pair::acknowledgment_due,
    schedule::{Schedule, Tick, Turn, is_link_up, reported_lease_end, rest_time},
};
use baton_types::{
    ids::{Incarnation, Index, MILLISECOND, Nanos, VoterId},
    timing::Timing,
};

pub(crate) use self::socket::set_option;
pub use self::socket::{PeerSocket, bind, open_sockets};

/// Smaller differences are measurement noise, because the two clocks cannot be read at the same
/// instant.
const SUSPEND_THRESHOLD: Nanos = 10 * MILLISECOND;

#[derive(Debug)]
pub struct HeartbeatConfig {
    pub me: VoterId,
    /// The incarnation that the heartbeats carry.
    pub incarnation: Incarnation,
    /// Whether this voter is a node and not an arbiter.
    pub is_node: bool,
    /// The digest of the shared configuration.
    pub digest: u32,
    pub interval: Nanos,
    /// The initial value of [`HeartbeatState::set_hold`].
    pub hold: Nanos,
    /// The configured timing, if the lease adapts and the thread must measure delays.
    pub adaptive: Option<Timing>,
    /// The sockets, grouped by peer (see [`open_sockets`]).
    pub sockets: Vec<PeerSocket>,
    /// The total suspend time of the machine when the agent started ([`clock::suspended_time`]).
    pub suspended_ns: Nanos,
    /// Whether to run with real-time priority.
    pub realtime: bool,
}

/// An error from starting the heartbeat thread.
#[derive(Debug, Error)]
pub enum HeartbeatError {
    #[error(
        "cannot open the heartbeat socket on {address}; check that the address is assigned to this machine \
             and the port is free"
    )]
    Bind {
        address: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// The eventfd or the thread could not be created.
    #[error("cannot start the heartbeat thread")]
    Start(#[source] io::Error),
}

/// A handle to the heartbeat thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct HeartbeatSender {
    shared: Arc<HeartbeatState>,
    wake: Arc<Wakeup>,
    thread: Option<JoinHandle<()>>,
}

impl HeartbeatSender {
    /// Starts the thread, which sends its first heartbeats immediately.
    pub fn start(
        config: HeartbeatConfig,
        tables: Arc<Tables>,
        shared: Arc<HeartbeatState>,
    ) -> Result<Self, HeartbeatError> {
        let wake = Arc::new(Wakeup::new().map_err(HeartbeatError::Start)?);

        let (now, raw) = (clock::now(), clock::raw());
        shared.digest.store(config.digest, Relaxed);
        shared.last_tick.store(now, Relaxed);
        shared.observing_since.store(now, Relaxed);
        shared.set_hold(config.hold);
        shared.smallest_lead.store(clock_gain::lead(now, raw), Relaxed);
        let (ready, started) = std::sync::mpsc::channel();
        let thread = workers::HEARTBEAT
            .spawn_once({
                let (shared, wake) = (Arc::clone(&shared), Arc::clone(&wake));
                move || {
                    if config.realtime {
                        realtime::prioritize(realtime::HEARTBEAT_PRIORITY);
                    }
                    shared.has_priority.store(realtime::current_priority() > 0, Relaxed);
                    if ready.send(()).is_ok() {
                        HeartbeatLoop::new(config, tables, shared, wake).run();
                    }
                }
            })
            .map_err(HeartbeatError::Start)?;
        let sender = Self { shared, wake, thread: Some(thread) };
        started.recv().map_err(|_| HeartbeatError::Start(io::Error::other("the thread exited")))?;
        Ok(sender)
    }

    /// Returns the eventfd that is signaled when the received heartbeats show a change.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        use std::os::fd::AsFd;
        self.wake.as_fd()
    }
}

impl Drop for HeartbeatSender {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        self.shared.rouse();
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked, which has already been reported.
            drop(thread.join());
        }
    }
}

/// The arrival time of a peer's last heartbeat on a link, and this machine's total stall time at
/// that instant.
#[derive(Clone, Copy, Default)]
struct Arrival {
    at: Nanos,
    stalled: Nanos,
}

struct HeartbeatLoop {
    config: HeartbeatConfig,
    tables: Arc<Tables>,
    shared: Arc<HeartbeatState>,
    wake: Arc<Wakeup>,
    /// One entry per socket.
    arrivals: Vec<Arrival>,
    fingerprints: [u64; VoterId::MAX as usize + 1],
    held_lease: bool,
    /// When the partner's acknowledgments count as missing, if that is less than an interval away.
    acknowledgment_due: Option<Nanos>,
    meter: Option<Meter>,
    schedule: Schedule,
    /// The contents of the last heartbeats, apart from the progress counter, and their gate index.
    last_contents: (HeartbeatFields, Index),
}

impl HeartbeatLoop {
    fn new(config: HeartbeatConfig, tables: Arc<Tables>, shared: Arc<HeartbeatState>, wake: Arc<Wakeup>) -> Self {
        let arrivals = vec![Arrival::default(); config.sockets.len()];
        let meter = config.adaptive.map(|timing| Meter::new(timing, clock::now()));
        let peers = config.sockets.chunk_by(|a, b| a.peer == b.peer);
        let links = peers.clone().map(<[PeerSocket]>::len).max().unwrap_or(0);
        let schedule = Schedule::new(peers.count(), links, shared.sequence.load(Relaxed));
        Self {
            schedule,
            last_contents: Default::default(),
            config,
            tables,
            shared,
            wake,
            arrivals,
            meter,
            fingerprints: [0; VoterId::MAX as usize + 1],
            held_lease: false,
            acknowledgment_due: None,
        }
    }

    fn run(&mut self) {
        let mut due = clock::now();
        let mut smallest = MinLeadWindow::new(0, due, clock::raw());
        let mut rested = 0;
        while !self.shared.stop.load(Relaxed) {
            self.shared.alarm.begin_tick();
            let interval = self.shared.interval(self.config.interval);
            self.tables.set_peer_rest(rest_time(interval));
            // With the reads in this order, a preemption between them overestimates the gain, which
            // only delays a promise.
            let (now, raw) = (clock::now(), clock::raw());
            let late = now.saturating_sub(due);
            self.shared.late_max.fetch_max(late, Relaxed);
            let stall = if late > interval / 2 { late } else { 0 };
            if stall > 0 {
                self.shared.late.fetch_add(1, Relaxed);
                self.shared.stall_ended.store(now, Relaxed);
                self.shared.stall_ns.store(stall + interval, Relaxed);
                // The stall may have begun at any time during a rest.
                self.shared.stalled.fetch_add(stall + rested, Release);
            }
            let hold = self.shared.longest_hold.load(Relaxed);
            if hold > smallest.window {
                // The clock's history does not cover the longer hold, so all holds restart.
                smallest = MinLeadWindow::new(hold, now, raw);
                self.shared.observing_since.store(now, Relaxed);
            }
            self.shared.smallest_lead.store(smallest.update(now, raw), Relaxed);
            self.shared.observed_window.store(smallest.window, Release);
            self.shared.last_tick.store(now, Release);
            if let Ok(mut replacement) = self.shared.new_sockets.try_lock()
                && let Some(sockets) = replacement.take()
            {
                self.config.sockets = sockets;
            }
            self.measure_delays(now, rested);
            if !self.shared.paused.load(Acquire) {
                self.renew_alone(now);
                self.send_heartbeats(now, interval, stall > 0);
            }
            self.tables.renew_in_nftables();
            let pause = self.detect_changes(now, interval, if stall > 0 { stall + rested } else { 0 });
            // Missed ticks are skipped. The next tick is one interval after the last due time, or
            // after now.
            let this_tick = if now.saturating_sub(due) > interval { now } else { due };
            due = self.sleep(this_tick + pause, pause > interval);
            rested = due.saturating_sub(this_tick + interval);
        }
    }

    /// Returns when the next tick is due, which is earlier than planned if the core has ended a rest.
    fn sleep(&self, due: Nanos, is_rest: bool) -> Nanos {
        let slept =
            workers::wait(None, |_| if is_rest { self.shared.alarm.rest_until(due) } else { sleep::sleep_until(due) });
        if slept.is_err() {
            self.shared.unsent.fetch_add(1, Relaxed);
            std::thread::sleep(std::time::Duration::from_nanos(self.config.interval));
        }
        due.min(clock::now())
    }

    fn measure_delays(&mut self, now: Nanos, rested: Nanos) {
        let Some(meter) = &mut self.meter else { return };
        let mut contacts = [Contact::default(); VoterId::MAX as usize];
        let mut count = 0;
        for (contact, sockets) in contacts.iter_mut().zip(self.config.sockets.chunk_by(|a, b| a.peer == b.peer)) {
            let row = self.tables.peer_view(sockets[0].peer);
            *contact = Contact {
                id: Some(sockets[0].peer),
                acknowledged: self.tables.lease_basis(sockets[0].peer),
                last_seen: row.last_seen,
                incarnation: row.incarnation,
                knows_leader: row.leader.is_some(),
            };
            count += 1;
        }
        let before = meter.result();
        meter.excuse_rest(rested);
        meter.observe(now, &contacts[..count]);
        if meter.result() != before {
            self.shared.set_measurement(meter.result());
            self.wake_core();
        }
    }

    fn wake_core(&self) {
        self.wake.send();
    }

    /// Renews the lease of a node that runs alone in a two-node cluster. After a suspend this is
    /// unsafe, because the other node may have concluded that this one is off.
    fn renew_alone(&self, now: Nanos) {
        if clock::suspended_time().saturating_sub(self.config.suspended_ns) > SUSPEND_THRESHOLD {
            self.shared.suspended.store(true, Relaxed);
        }
        let limit = self.shared.renews_until(&self.tables);
        if now < limit && !self.shared.suspended.load(Relaxed) {
            self.tables.renew_alone(now, limit);
        }
    }

    fn send_heartbeats(&mut self, now: Nanos, interval: Nanos, has_stalled: bool) {
        let rest = self.shared.rest.load(Relaxed);
        let holds_lease = reported_lease_end(self.tables.lease_end(), rest) > now;
        if !holds_lease {
            self.shared.lease_missed.store(now, Relaxed);
        }
        let leader = self.shared.leader.load(Relaxed) as u8;
        if now <= self.shared.progress_until.load(Relaxed) {
            self.shared.progress.fetch_add(1, Relaxed);
        }
        let fields = HeartbeatFields {
            incarnation: Some(self.config.incarnation),
            flags: if holds_lease { wire::FLAG_LEASE } else { 0 }
                | if self.config.is_node { wire::FLAG_NODE } else { 0 }
                | if self.config.is_node && self.tables.in_kernel() { wire::FLAG_PROBES } else { 0 }
                | self.shared.lease_limit().map_or(0, pair_flags),
            leader: (leader != 0).then_some(VoterId(leader)),
            unreachable: self.shared.unreachable.load(Relaxed) as u8,
            may_rest: rest > 0,
            token: self.shared.progress.load(Relaxed),
            digest: self.shared.digest.load(Relaxed),
            term: self.shared.term.load(Relaxed),
            log_index: self.shared.log_index.load(Relaxed),
        };
        let contents = (HeartbeatFields { token: 0, ..fields }, self.tables.gate_index());
        let tick = Tick {
            now,
            interval,
            hold: self.shared.hold.load(Relaxed),
            may_alternate: self.shared.may_alternate.load(Relaxed),
            has_news: std::mem::replace(&mut self.last_contents, contents) != contents || has_stalled,
        };
        let path = |turn: Turn| self.config.sockets.chunk_by(|a, b| a.peer == b.peer).nth(turn.peer)?.get(turn.link);
        let is_acknowledged = |turn: Turn| {
            let row = path(turn).and_then(|path| self.tables.peer(path.peer).links.get(path.link));
            row.is_none_or(|row| row.acked.load() >= wire::sequence_number(self.config.incarnation, turn.sequence))
        };
        let turns = self.schedule.next(tick, &is_acknowledged);
        self.shared.sequence.store(self.schedule.sequence(), Relaxed);
        let mut errno = 0;
        for turn in turns {
            let Some(PeerSocket { peer, link, address, socket }) = path(turn) else { continue };
            let heartbeat = self.tables.heartbeat(*peer, *link as u8, turn.sequence, &fields);
            if let Err(error) = socket.send_to(&heartbeat, address) {
                self.shared.unsent.fetch_add(1, Relaxed);
                // A full buffer is normal while the peer is down, and is not a fault of this
                // machine.
                if error.kind() != io::ErrorKind::WouldBlock || self.shared.is_link_up(*peer, *link) {
                    errno = error.raw_os_error().unwrap_or(0);
                }
            }
        }
        self.shared.send_errno.store(errno.unsigned_abs(), Relaxed);
    }

    /// Wakes the core if a peer's heartbeats or the local lease have changed, or if an expiry is
    /// imminent. In the last case, the core sets a timer for the exact instant. Returns the time until the next tick.
    fn detect_changes(&mut self, now: Nanos, interval: Nanos, stall: Nanos) -> Nanos {
        // The core postpones its timeouts during a stall, and recomputes them afterwards.
        let mut changed = stall > 0;
        let hold = self.shared.hold.load(Relaxed);
        let sent = wire::sequence_number(self.config.incarnation, self.shared.sequence.load(Relaxed));
        let mut last_answer = Nanos::MAX;
        let stalled = self.shared.stalled.load(Relaxed);
        let mut arrivals = self.arrivals.iter_mut();
        for sockets in self.config.sockets.chunk_by(|a, b| a.peer == b.peer) {
            let peer = &sockets[0].peer;
            let view = self.tables.peer_view(*peer);
            let peer_interval = if view.may_rest { rest_time(interval) } else { interval };
            let mut links = 0;
            let mut unacknowledged = 0;
            for (socket, arrival) in sockets.iter().zip(&mut arrivals) {
                let Some(row) = self.tables.peer(*peer).links.get(socket.link) else { continue };
                // A link that works in only one direction matters for the reachability of the VIPs.
                unacknowledged |= u64::from(row.acked.load() + hold / interval < sent) << socket.link;
                let at = row.last_seen.load();
                if at != arrival.at {
                    *arrival = Arrival { at, stalled: stalled - stall.min(now.saturating_sub(at)) };
                }
                // A link is down when nothing has arrived for a hold, not counting this machine's
                // stalls.
                let silence = now.saturating_sub(at).saturating_sub(stalled - arrival.stalled);
                let peer_silence = silence.saturating_sub(view.last_seen.saturating_sub(at));
                links |= u32::from(at != 0 && is_link_up(silence, peer_silence, peer_interval, hold)) << socket.link;
            }
            if let Some(value) = self.shared.links.get(usize::from(peer.0)) {
                value.store(links, Relaxed);
            }
            last_answer = last_answer.min(view.last_acknowledged).min(view.last_seen);
            let value = fingerprint(&view) ^ u64::from(links) ^ unacknowledged << wire::LINKS_MAX;
            if let Some(seen) = self.fingerprints.get_mut(peer.0 as usize)
                && *seen != value
            {
                *seen = value;
                changed = true;
            }
        }
        let rest = self.shared.rest.load(Relaxed);
        let due = self.shared.lease_limit().map(|limit| {
            let (partner, lease) = (limit.partner, self.tables.control().lease_ns.load());
            acknowledgment_due(
                lease,
                self.tables.lease_basis(partner),
                self.tables.peer(partner).last_seen.load(),
                rest,
            )
        });
        let due = due.filter(|due| *due < now + interval);
        changed |= std::mem::replace(&mut self.acknowledgment_due, due) != due;
        let lease_end = reported_lease_end(self.tables.lease_end(), rest);
        let holds = lease_end > now;
        if holds != self.held_lease {
            if !holds {
                self.shared.lease_expiries.fetch_add(1, Relaxed);
            }
            self.held_lease = holds;
            changed = true;
        }
        if changed || due.is_some() || rest == 0 {
            self.schedule.disturb(now, interval);
        }
        let hold_end = last_answer.saturating_add(hold);
        let pause = self.schedule.pause(now, interval, hold_end);
        self.shared.planned_rest.store(pause - interval, Relaxed);
        // The core needs a timer for the lease only while a gate is open.
        let ends = [hold_end, if rest > 0 { Nanos::MAX } else { lease_end }];
        let steady = !expiry::is_imminent(now + pause, interval, ends.into_iter());
        changed |= self.shared.steady.swap(steady, Release) && !steady;
        if changed {
            self.wake_core();
        }
        pause
    }
}
