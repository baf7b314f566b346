//! The event loop of the HTTP load: timers, socket readiness and timeouts.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, HashMap},
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::Nanos;
use mio::{Events, Poll, Token};

use super::{
    LoadState, Spec, TIMEOUT,
    connection::{Connection, Progress},
};
use crate::load::{
    netstat::TcpCounters,
    record::{Event, Kind, Reason},
};

/// The interval for sampling the TCP counters and expiring requests.
const SWEEP_NS: Nanos = 100_000_000;
/// The delay before a broken connection is reopened.
const REOPEN_NS: Nanos = 20_000_000;
/// The limit on concurrent single-request connections. A healthy service stays far below it.
const NEW_CONNECTIONS_MAX: usize = 4096;

/// A scheduled action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// Opens the persistent connection with this index and generation, or sends a request on it.
    Persistent(usize, u32),
    /// Opens a single-request connection.
    NewConnection,
    /// Samples the counters and expires requests.
    Sweep,
}

/// The state of a persistent connection, which survives reconnects.
#[derive(Clone, Copy, Debug, Default)]
struct Kept {
    token: Option<Token>,
    /// The number of reconnects. Timers of earlier generations are ignored.
    generation: u32,
    /// Whether the connection has ever received a response.
    answered: bool,
}

pub(super) struct Engine {
    spec: Spec,
    shared: Arc<LoadState>,
    poll: Poll,
    events: Events,
    due: BinaryHeap<Reverse<(Nanos, Timer)>>,
    connections: HashMap<Token, Connection>,
    persistent: Vec<Kept>,
    new_connections: usize,
    next: usize,
    /// The scheduled and actual send times of the most delayed request since the last sweep.
    worst: Option<(Nanos, Nanos)>,
}

impl Engine {
    pub(super) fn new(spec: Spec, shared: Arc<LoadState>) -> Result<Self> {
        let now = clock::now();
        shared.log().tcp.push((now, TcpCounters::current()?));
        let mut due = BinaryHeap::from([Reverse((now + SWEEP_NS, Timer::Sweep))]);
        let ramp = spec.ramp.as_nanos() as Nanos;
        for slot in 0..spec.persistent {
            due.push(Reverse((now + ramp * slot as Nanos / spec.persistent as Nanos, Timer::Persistent(slot, 0))));
        }
        if spec.new_per_second > 0 {
            due.push(Reverse((now + ramp, Timer::NewConnection)));
        }
        let kept = vec![Kept::default(); spec.persistent];
        let (poll, events) = (Poll::new()?, Events::with_capacity(1024));
        let connections = HashMap::new();
        Ok(Self {
            spec,
            shared,
            poll,
            events,
            due,
            connections,
            persistent: kept,
            new_connections: 0,
            next: 0,
            worst: None,
        })
    }

    /// Runs until it is told to stop, or until it is told to finish and no request is outstanding.
    pub(super) fn run(&mut self) -> Result<()> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let finishing = self.shared.finish.load(Ordering::Relaxed);
            if finishing && !self.connections.values().any(Connection::awaits_response) {
                break;
            }
            let now = clock::now();
            while let Some(Reverse((at, due))) = self.due.peek().copied()
                && at <= now
            {
                self.due.pop();
                self.handle_timer(at, due, finishing)?;
            }
            let next = self.due.peek().map_or(SWEEP_NS, |Reverse((at, _))| at.saturating_sub(clock::now()));
            match self.poll.poll(&mut self.events, Some(Duration::from_nanos(next.min(SWEEP_NS)))) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                other => other?,
            }
            let ready: Vec<Token> = self.events.iter().map(|event| event.token()).collect();
            for token in ready {
                self.poll_connection(token);
            }
        }
        self.shared.log().tcp.push((clock::now(), TcpCounters::current()?));
        Ok(())
    }

    fn handle_timer(&mut self, at: Nanos, due: Timer, finishing: bool) -> Result<()> {
        match due {
            Timer::Sweep => {
                self.sweep()?;
                self.due.push(Reverse((clock::now() + SWEEP_NS, Timer::Sweep)));
            }
            _ if finishing => {}
            Timer::NewConnection => {
                let every = 1_000_000_000 / Nanos::from(self.spec.new_per_second);
                self.due.push(Reverse((at + every, Timer::NewConnection)));
                if self.new_connections < NEW_CONNECTIONS_MAX {
                    self.record_lateness(at);
                    self.open(Kind::New, 0);
                } else {
                    self.shared.record(Kind::New, Event::Failed(Reason::TimedOut));
                }
            }
            Timer::Persistent(slot, generation) if generation == self.persistent[slot].generation => {
                self.handle_persistent_timer(at, slot)
            }
            Timer::Persistent(..) => {}
        }
        Ok(())
    }

    fn handle_persistent_timer(&mut self, at: Nanos, slot: usize) {
        let Kept { token, generation, .. } = self.persistent[slot];
        let Some(token) = token else {
            self.open(Kind::Persistent, slot);
            return;
        };
        let every = self.spec.interval.as_nanos() as Nanos;
        let now = clock::now();
        // Skip missed intervals, as a client that waits for each response would.
        self.due.push(Reverse(((at + every).max(now.saturating_sub(every)), Timer::Persistent(slot, generation))));
        let Some(connection) = self.connections.get_mut(&token) else { return };
        if !connection.established || connection.awaits_response() || connection.closing {
            return;
        }
        self.record_lateness(at);
        self.send_request(token);
    }

    fn record_lateness(&mut self, at: Nanos) {
        let now = clock::now();
        if self.worst.is_none_or(|(due, sent)| now.saturating_sub(at) > sent - due) {
            self.worst = Some((at.min(now), now));
        }
    }

    fn open(&mut self, kind: Kind, slot: usize) {
        let token = Token(self.next);
        self.next += 1;
        let result = Connection::connect(self.poll.registry(), token, self.spec.target, kind, slot, clock::now());
        match result {
            Ok(connection) => {
                self.connections.insert(token, connection);
                match kind {
                    Kind::Persistent => self.persistent[slot].token = Some(token),
                    Kind::New => self.new_connections += 1,
                }
            }
            Err(error) => {
                self.record_connect_failure(kind, Reason::of(&error));
                self.schedule_reconnect(kind, slot, REOPEN_NS);
            }
        }
    }

    fn record_connect_failure(&self, kind: Kind, reason: Reason) {
        self.shared.record(kind, Event::ConnectFailed(reason));
        if kind == Kind::New {
            self.shared.record(kind, Event::Failed(reason));
        }
    }

    /// Schedules a persistent connection to be reopened after a delay.
    fn schedule_reconnect(&mut self, kind: Kind, slot: usize, after: Nanos) {
        if kind == Kind::Persistent {
            let kept = &mut self.persistent[slot];
            (kept.token, kept.generation) = (None, kept.generation.wrapping_add(1));
            self.due.push(Reverse((clock::now() + after, Timer::Persistent(slot, kept.generation))));
        }
    }

    fn send_request(&mut self, token: Token) {
        let Some(connection) = self.connections.get_mut(&token) else { return };
        self.next += 1;
        // Half of the new connections are closed by the server, the other half by the client.
        let close = connection.kind == Kind::New && token.0.is_multiple_of(2);
        let echo_text = format!("{}-{}", token.0, self.next);
        if let Err(error) = connection.send_request(echo_text, close, clock::now()) {
            self.fail(token, Reason::of(&error));
        }
    }

    fn poll_connection(&mut self, token: Token) {
        // Readiness is edge-triggered, so poll until the connection would block.
        while let Some(connection) = self.connections.get_mut(&token) {
            let (kind, slot, began) = (connection.kind, connection.slot, connection.began);
            match connection.poll() {
                Ok(Progress::Nothing) => return,
                Ok(Progress::Opened) => {
                    self.shared.record(kind, Event::Opened);
                    match kind {
                        Kind::New => self.send_request(token),
                        // Send the first request now, which sets the phase of the later ones.
                        Kind::Persistent => self
                            .due
                            .push(Reverse((clock::now(), Timer::Persistent(slot, self.persistent[slot].generation)))),
                    }
                }
                Ok(Progress::Answered(by, closes)) => {
                    let took_ns = clock::now().saturating_sub(began);
                    self.shared.record(kind, Event::Answered { took_ns, by });
                    if kind == Kind::Persistent && !std::mem::replace(&mut self.persistent[slot].answered, true) {
                        self.shared.alive.fetch_add(1, Ordering::Relaxed);
                    }
                    if kind == Kind::New && !closes {
                        self.remove(token);
                    }
                }
                Ok(Progress::Closed) => {
                    let announced = connection.closing;
                    self.remove(token);
                    if kind == Kind::Persistent {
                        self.shared.record(kind, if announced { Event::Reopened } else { Event::IdleClosed });
                        self.schedule_reconnect(kind, slot, 0);
                    } else if !announced {
                        self.shared.record(kind, Event::Broken(Reason::ClosedEarly));
                        self.shared.record(kind, Event::Failed(Reason::ClosedEarly));
                    }
                }
                Err(error) => self.fail(token, Reason::of(&error)),
            }
        }
    }

    /// Records the failure of a connection and its request, and reopens it if it is persistent.
    fn fail(&mut self, token: Token, reason: Reason) {
        let Some(connection) = self.remove(token) else { return };
        let (kind, slot) = (connection.kind, connection.slot);
        if !connection.established {
            self.record_connect_failure(kind, reason);
        } else {
            self.shared.record(kind, Event::Broken(reason));
            if connection.awaits_response() {
                self.shared.record(kind, Event::Failed(reason));
            }
        }
        self.schedule_reconnect(kind, slot, REOPEN_NS);
    }

    fn remove(&mut self, token: Token) -> Option<Connection> {
        let mut connection = self.connections.remove(&token)?;
        connection.deregister(self.poll.registry());
        if connection.kind == Kind::New {
            self.new_connections -= 1;
        }
        Some(connection)
    }

    fn sweep(&mut self) -> Result<()> {
        let now = clock::now();
        let timeout = TIMEOUT.as_nanos() as Nanos;
        let waits = |c: &Connection| !c.established || c.awaits_response() || c.closing;
        let overdue = self.connections.iter().filter(|(_, c)| waits(c) && now.saturating_sub(c.began) > timeout);
        let overdue: Vec<Token> = overdue.map(|(token, _)| *token).collect();
        for token in overdue {
            self.fail(token, Reason::TimedOut);
        }
        let counters = TcpCounters::current()?;
        let mut log = self.shared.log();
        log.tcp.push((now, counters));
        log.late.extend(self.worst.take());
        Ok(())
    }
}
