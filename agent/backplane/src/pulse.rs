//! The pulse: a thread that sends one heartbeat a peer and link every interval, notices its own lateness, and wakes the core when
//! what the heartbeats show has changed. It allocates nothing and takes no lock after its start.

mod clock_gain;
mod expiry;
mod socket;

use std::{
    io,
    net::SocketAddr,
    os::fd::{BorrowedFd, OwnedFd},
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicI64, AtomicU32, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    thread::JoinHandle,
};

use baton_ebpf::wire;
use rustix::{
    event::{EventfdFlags, eventfd},
    time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime},
};
use thiserror::Error;

use baton_cluster::{
    ids::{Incarnation, MILLISECOND, Nanos, VoterId},
    stalls::Stalls,
};
use baton_host::clock;
use baton_host::realtime;
use baton_kernel::{BeatFields, PeerView, Tables};

use self::clock_gain::SmallestLead;
pub use self::socket::{PeerSocket, bind, open_sockets};

/// What the core tells the pulse, and the pulse the core. All fields are single words: no lock, no tearing that matters.
#[derive(Debug, Default)]
pub struct PulseShared {
    /// The core's token of progress; it grows while the core runs.
    pub token: AtomicU32,
    /// The raft leader that the core knows, 0 if none.
    pub leader: AtomicU32,
    /// Raft's term.
    pub term: AtomicU64,
    /// The last log index.
    pub log_index: AtomicU64,
    /// The links on which each voter's beats arrive; row = voter number, bit = link.
    links: [AtomicU32; VoterId::MAX as usize + 1],
    /// The voters whose hold has run out here (bit id - 1).
    pub silent: AtomicU32,
    /// When the pulse last ran.
    last_tick: AtomicU64,
    /// The last time that it stood still, and when it went on.
    stall_ns: AtomicU64,
    stall_ended: AtomicU64,
    /// The total length of all stalls, ns.
    stalled: AtomicU64,
    /// Since when the pulse has observed the clock with the current window.
    observing_since: AtomicU64,
    /// The longest hold that is in use: the pulse watches the clock for at least as long; see [`Self::gained`], ns.
    pub hold: AtomicU64,
    /// For how long it has been told to watch the clock.
    watched: AtomicU64,
    /// The smallest lead of CLOCK_BOOTTIME over the hardware's count in that time.
    smallest_lead: AtomicI64,
    /// How often it was late by more than half an interval.
    pub late: AtomicU64,
    /// The worst lateness, ns.
    pub late_max: AtomicU64,
    /// Heartbeats that the kernel refused to send.
    pub unsent: AtomicU64,
    /// The kernel's error number for the last heartbeat that it refused to send, 0 once all go out.
    pub refusal: AtomicU32,
    /// How often the own lease lapsed.
    pub lapses: AtomicU64,
    /// While a keeper beats for this machine, the pulse sends nothing.
    pub quiet: AtomicBool,
    /// No longer than this is between two beats, whatever the configuration says; 0 for no such bound, ns.
    pub interval_max: AtomicU64,
    /// The sequence number of the last beat; set before the start, the first one is above it.
    pub sequence: AtomicU64,
    /// Whether the machine has slept since the agent started: a lease that it alone keeps is over for good then.
    pub slept: AtomicBool,
    /// No hold and no lease can end before the pulse looks again; it wakes the core when that changes.
    steady: AtomicBool,
    stop: AtomicBool,
}

impl PulseShared {
    /// Whether this voter's hold on another has run out.
    pub fn is_silent(&self, voter: VoterId) -> bool {
        // In a beat a voter's bit is its number less one.
        self.silent.load(Relaxed) & u32::from(voter.bit() >> 1) != 0
    }

    /// Whether the pulse will wake the core before a hold or the own lease ends, so that the core needs no timer for them.
    pub fn is_steady(&self) -> bool {
        self.steady.load(Acquire)
    }

    /// Whether a voter's beats arrive on a link.
    pub fn hears(&self, voter: VoterId, link: usize) -> bool {
        self.heard_on(voter) >> link & 1 == 1
    }

    /// The links on which a voter's beats arrive, as bits.
    pub fn heard_on(&self, voter: VoterId) -> u32 {
        self.links.get(usize::from(voter.0)).map_or(0, |links| links.load(Relaxed))
    }

    /// The time between two beats where the configuration says `configured`: shorter while the cluster's lease still is.
    pub fn interval(&self, configured: Nanos) -> Nanos {
        match self.interval_max.load(Relaxed) {
            0 => configured,
            longest => configured.min(longest),
        }
    }

    /// When the pulse last went on after it had stood still for longer than `limit`, if that was its last stall.
    pub fn stall_ended(&self, limit: Nanos) -> Option<Nanos> {
        (self.stall_ns.load(Relaxed) > limit).then(|| self.stall_ended.load(Relaxed))
    }

    /// This machine's stalls as of `now` (rule 2). A pulse that has not run for one and a half
    /// intervals is stalled, whether or not it has noticed yet.
    pub fn stalls(&self, now: Nanos, interval: Nanos) -> Stalls {
        // The loads are in the reverse order of the stores, so a stall is never missed.
        let last_tick = self.last_tick.load(Acquire);
        let unwatched = self.watched.load(Acquire) < self.hold.load(Relaxed);
        let total = self.stalled.load(Acquire);
        Stalls {
            observing_since: if unwatched { now } else { self.observing_since.load(Relaxed) },
            total,
            last_end: self.stall_ended.load(Relaxed),
            current_since: (now.saturating_sub(last_tick) > interval + interval / 2).then_some(last_tick + interval),
        }
    }

    /// What CLOCK_BOOTTIME has gained on the hardware's count since any instant within the last hold, at most. `now` was read after `raw`.
    pub fn gained(&self, now: Nanos, raw: Nanos) -> Nanos {
        let gained = clock_gain::lead(now, raw).saturating_sub(self.smallest_lead.load(Relaxed));
        u64::try_from(gained).unwrap_or(0)
    }
}

/// A sleep is longer; two clocks are not read at one instant.
const SLEEP: Nanos = 10 * MILLISECOND;

/// What the pulse needs to know.
#[derive(Debug)]
pub struct PulseConfig {
    /// This voter.
    pub me: VoterId,
    /// Whose beats these are.
    pub incarnation: Incarnation,
    /// Whether it is a node.
    pub is_node: bool,
    /// The digest of the shared configuration.
    pub digest: u32,
    /// Between two beats.
    pub interval: Nanos,
    /// A link on which nothing came for this long is dead.
    pub hold: Nanos,
    /// The sockets, grouped by peer (see [`open_sockets`]).
    pub sockets: Vec<PeerSocket>,
    /// How long the machine had slept when the agent started ([`clock::slept`]).
    pub slept: Nanos,
    /// Whether to run with realtime priority.
    pub realtime: bool,
}

/// Why the pulse could not start.
#[derive(Debug, Error)]
pub enum PulseError {
    /// A heartbeat socket.
    #[error(
        "cannot open the heartbeat socket on {address}; check that the address is assigned to this machine \
             and the port is free"
    )]
    Bind {
        /// The link's local address.
        address: SocketAddr,
        /// The kernel's answer.
        #[source]
        source: io::Error,
    },
    /// Timer or thread.
    #[error("cannot start the heartbeat thread")]
    Start(#[source] io::Error),
    /// Realtime priority.
    #[error(transparent)]
    Realtime(#[from] realtime::RealtimeError),
}

/// The running pulse; it stops when dropped.
#[derive(Debug)]
pub struct Pulse {
    shared: Arc<PulseShared>,
    wake: Arc<OwnedFd>,
    thread: Option<JoinHandle<()>>,
}

impl Pulse {
    /// Starts the thread. Its first beat leaves at once.
    pub fn start(config: PulseConfig, tables: Arc<Tables>, shared: Arc<PulseShared>) -> Result<Self, PulseError> {
        let wake = Arc::new(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC).map_err(started)?);
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC).map_err(started)?;
        let (now, raw) = (clock::now(), clock::raw());
        shared.last_tick.store(now, Relaxed);
        shared.observing_since.store(now, Relaxed);
        shared.hold.fetch_max(config.hold, Relaxed);
        shared.smallest_lead.store(clock_gain::lead(now, raw), Relaxed);
        let (verdict, priority) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("pulse".into())
            .spawn({
                let (shared, wake) = (Arc::clone(&shared), Arc::clone(&wake));
                move || {
                    let realtime =
                        if config.realtime { realtime::become_fifo(realtime::PULSE_PRIORITY) } else { Ok(()) };
                    let go = realtime.is_ok();
                    if verdict.send(realtime).is_ok() && go {
                        Loop::new(config, tables, shared, wake).run(&timer);
                    }
                }
            })
            .map_err(PulseError::Start)?;
        let pulse = Self { shared, wake, thread: Some(thread) };
        priority.recv().map_err(|_| PulseError::Start(io::Error::other("the thread exited")))??;
        Ok(pulse)
    }

    /// The event that is raised when the heartbeats show something new.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        use std::os::fd::AsFd;
        self.wake.as_fd()
    }
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.shared.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            // An error here is a panic of the thread, which has been reported already.
            drop(thread.join());
        }
    }
}

fn started(error: rustix::io::Errno) -> PulseError {
    PulseError::Start(error.into())
}

/// When a peer's last heartbeat arrived on a link, and this machine's total stall time back then.
#[derive(Clone, Copy, Default)]
struct Arrival {
    at: Nanos,
    stalled: Nanos,
}

struct Loop {
    config: PulseConfig,
    tables: Arc<Tables>,
    shared: Arc<PulseShared>,
    wake: Arc<OwnedFd>,
    /// One for each socket.
    arrivals: Vec<Arrival>,
    seen: [u64; VoterId::MAX as usize + 1],
    held_lease: bool,
}

impl Loop {
    fn new(config: PulseConfig, tables: Arc<Tables>, shared: Arc<PulseShared>, wake: Arc<OwnedFd>) -> Self {
        let arrivals = vec![Arrival::default(); config.sockets.len()];
        Self { config, tables, shared, wake, arrivals, seen: [0; VoterId::MAX as usize + 1], held_lease: false }
    }

    fn run(&mut self, timer: &OwnedFd) {
        let mut due = clock::now();
        let mut smallest = SmallestLead::new(0, due, clock::raw());
        while !self.shared.stop.load(Relaxed) {
            let interval = self.shared.interval(self.config.interval);
            // In this order a pause in between makes the gain too large, which only delays.
            let (now, raw) = (clock::now(), clock::raw());
            let late = now.saturating_sub(due);
            self.shared.late_max.fetch_max(late, Relaxed);
            let stall = if late > interval / 2 { late } else { 0 };
            if stall > 0 {
                self.shared.late.fetch_add(1, Relaxed);
                self.shared.stall_ended.store(now, Relaxed);
                self.shared.stall_ns.store(stall + interval, Relaxed);
                self.shared.stalled.fetch_add(stall, Release);
            }
            let hold = self.shared.hold.load(Relaxed);
            if hold > smallest.window {
                // What was before the present span is not known for a longer hold: all holds start afresh.
                smallest = SmallestLead::new(hold, now, raw);
                self.shared.observing_since.store(now, Relaxed);
            }
            self.shared.smallest_lead.store(smallest.take(now, raw), Relaxed);
            self.shared.watched.store(smallest.window, Release);
            self.shared.last_tick.store(now, Release);
            if !self.shared.quiet.load(Acquire) {
                self.renew_alone();
                self.beat(now);
            }
            self.look(now, interval, stall);
            // A missed instant is not made up for: the next one is a whole interval after the last that was due, or after now.
            due = if now.saturating_sub(due) > interval { now + interval } else { due + interval };
            if arm(timer, due).is_err() || wait(timer).is_err() {
                self.shared.unsent.fetch_add(1, Relaxed);
                std::thread::sleep(std::time::Duration::from_nanos(interval));
            }
        }
    }

    /// One of two machines keeps its lease itself, unless it has slept: the other may have found it off.
    fn renew_alone(&self) {
        if clock::slept().saturating_sub(self.config.slept) > SLEEP {
            self.shared.slept.store(true, Relaxed);
        }
        if !self.shared.slept.load(Relaxed) {
            self.tables.renew_alone();
        }
    }

    /// Sends one beat to every peer on every link.
    fn beat(&self, now: Nanos) {
        let holds_lease = self.tables.lease_end() > now;
        let leader = self.shared.leader.load(Relaxed) as u8;
        let sequence = self.shared.sequence.fetch_add(1, Relaxed) + 1;
        let said = BeatFields {
            incarnation: Some(self.config.incarnation),
            flags: if holds_lease { wire::FLAG_LEASE } else { 0 }
                | if self.config.is_node { wire::FLAG_NODE } else { 0 },
            leader: (leader != 0).then_some(VoterId(leader)),
            silent: self.shared.silent.load(Relaxed) as u8,
            token: self.shared.token.load(Relaxed),
            digest: self.config.digest,
            term: self.shared.term.load(Relaxed),
            log_index: self.shared.log_index.load(Relaxed),
        };
        let mut refusal = 0;
        for PeerSocket { peer, link, address, socket } in &self.config.sockets {
            let beat = self.tables.beat(*peer, *link as u8, sequence, &said);
            if let Err(error) = socket.send_to(&beat, address) {
                self.shared.unsent.fetch_add(1, Relaxed);
                // A full buffer is normal while the peer is down, and is not a fault of this machine.
                if error.kind() != io::ErrorKind::WouldBlock || self.shared.hears(*peer, *link) {
                    refusal = error.raw_os_error().unwrap_or(0);
                }
            }
        }
        self.shared.refusal.store(refusal.unsigned_abs(), Relaxed);
    }

    /// Wakes the core when a peer's beats, or the own lease, say something new, and when silence is about to count: then the core sets its
    /// timer for the very instant.
    fn look(&mut self, now: Nanos, interval: Nanos, stall: Nanos) {
        // The core postpones its timeouts during a stall, and recomputes them afterwards.
        let mut changed = stall > 0;
        let mut last_answer = Nanos::MAX;
        let stalled = self.shared.stalled.load(Relaxed);
        let mut arrivals = self.arrivals.iter_mut();
        for sockets in self.config.sockets.chunk_by(|a, b| a.peer == b.peer) {
            let peer = &sockets[0].peer;
            let mut links = 0;
            for (socket, arrival) in sockets.iter().zip(&mut arrivals) {
                let at = self.tables.peer(*peer).links.get(socket.link).map_or(0, |row| row.last_seen.load());
                if at != arrival.at {
                    *arrival = Arrival { at, stalled: stalled - stall.min(now.saturating_sub(at)) };
                }
                // A link is down when nothing has arrived for a hold, not counting this machine's stalls.
                let silence = now.saturating_sub(at).saturating_sub(stalled - arrival.stalled);
                links |= u32::from(at != 0 && silence <= self.config.hold) << socket.link;
            }
            if let Some(word) = self.shared.links.get(usize::from(peer.0)) {
                word.store(links, Relaxed);
            }
            let view = self.tables.peer_view(*peer);
            last_answer = last_answer.min(view.last_acknowledged).min(view.last_seen);
            let word = condition(&view) ^ u64::from(links);
            if let Some(seen) = self.seen.get_mut(peer.0 as usize)
                && *seen != word
            {
                *seen = word;
                changed = true;
            }
        }
        let lease_end = self.tables.lease_end();
        let steady =
            !expiry::is_near(now, interval, [last_answer.saturating_add(self.config.hold), lease_end].into_iter());
        changed |= self.shared.steady.swap(steady, Release) && !steady;
        let holds = lease_end > now;
        if holds != self.held_lease {
            if !holds {
                self.shared.lapses.fetch_add(1, Relaxed);
            }
            self.held_lease = holds;
            changed = true;
        }
        if changed {
            // A full counter is a pending wake-up already.
            rustix::io::write(&*self.wake, &1u64.to_ne_bytes()).ok();
        }
    }
}

/// All of a peer's beat that the core wants to hear of at once, folded into a word: equal words mean no news.
fn condition(peer: &PeerView) -> u64 {
    let leader = peer.leader.map_or(0, |l| u64::from(l.0));
    let parts =
        [peer.incarnation, u64::from(peer.holds_lease), leader, peer.term, peer.log_index, u64::from(peer.digest)];
    parts
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |word, part| (word ^ part).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23))
}

fn arm(timer: &OwnedFd, due: Nanos) -> rustix::io::Result<()> {
    let value = Timespec { tv_sec: (due / 1_000_000_000) as i64, tv_nsec: (due % 1_000_000_000) as _ };
    let zero = Timespec { tv_sec: 0, tv_nsec: 0 };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &Itimerspec { it_interval: zero, it_value: value }).map(drop)
}

fn wait(timer: &OwnedFd) -> rustix::io::Result<()> {
    let mut expirations = [0u8; 8];
    rustix::io::retry_on_intr(|| rustix::io::read(timer, &mut expirations)).map(drop)
}
