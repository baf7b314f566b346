//! The HTTP load: persistent connections that send requests at a fixed interval, and new
//! connections at a steady rate.
//!
//! One thread runs in the client's namespace, with one outstanding request per connection. Every
//! response is checked against its request. The persistent connections are opened gradually, so
//! that the load does not overflow an accept queue.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use baton_host::clock;
use baton_types::ids::Nanos;

use super::{
    netstat::TcpCounters,
    record::{Event, Kind, Record},
    report::Report,
};
use crate::{netns::NetNs, realtime, wait};

mod connection;
mod engine;

use engine::Engine;

/// Enough records for ten minutes of the standard load.
const RECORDS_MAX: usize = 1 << 23;
/// A request fails if it gets no response within this time.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct Spec {
    pub target: SocketAddr,
    /// The number of persistent connections.
    pub persistent: usize,
    /// The time between two requests on a persistent connection.
    pub interval: Duration,
    /// The number of single-request connections to open per second.
    pub new_per_second: u32,
    /// The period over which the persistent connections are opened. New connections start after it.
    pub ramp: Duration,
}

impl Spec {
    /// Returns the standard load: 500 connections with a request every 50 ms, and 200 new
    /// connections per second.
    pub fn standard(target: SocketAddr) -> Self {
        let (every, ramp) = (Duration::from_millis(50), Duration::from_secs(2));
        Self { target, persistent: 500, interval: every, new_per_second: 200, ramp }
    }

    /// Scales the number of persistent and new connections.
    #[must_use]
    pub fn scaled(mut self, fraction: f64) -> Self {
        self.persistent = (self.persistent as f64 * fraction).ceil() as usize;
        self.new_per_second = (f64::from(self.new_per_second) * fraction).ceil() as u32;
        self
    }
}

/// A load that runs until it is dropped.
#[derive(Debug)]
pub struct Load {
    shared: Arc<LoadState>,
    thread: Option<JoinHandle<()>>,
}

/// The state that a [`Load`] shares with its thread.
#[derive(Debug, Default)]
struct LoadState {
    /// Tells the thread to send no more requests and to exit after the outstanding responses.
    finish: AtomicBool,
    /// Tells the thread to exit immediately.
    stop: AtomicBool,
    /// The number of persistent connections that have received a response.
    alive: AtomicU64,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    records: Vec<Record>,
    /// The number of records that were dropped because the log was full.
    dropped: u64,
    /// Timestamped samples of the client's TCP counters, oldest first.
    tcp: Vec<(Nanos, TcpCounters)>,
    /// The scheduled and actual send times of the most delayed request in each 100 ms period.
    late: Vec<(Nanos, Nanos)>,
}

impl LoadState {
    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, kind: Kind, event: Event) {
        let mut log = self.log();
        if log.records.len() < RECORDS_MAX {
            log.records.push(Record { at: clock::now(), kind, event });
        } else {
            log.dropped += 1;
        }
    }
}

impl Load {
    /// Starts the load in `ns`.
    pub fn start(ns: &NetNs, spec: Spec) -> Result<Self> {
        super::raise_file_limit()?;
        let shared = Arc::new(LoadState::default());
        let (thread_state, ns) = (shared.clone(), ns.clone());
        let thread = realtime::spawn("load", realtime::LOAD, move || {
            ns.enter()?;
            let mut engine = Engine::new(spec, thread_state)?;
            Ok(move || {
                if let Err(error) = engine.run() {
                    eprintln!("baton-lab: the load failed: {error:#}");
                }
            })
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Waits until every persistent connection has received a response.
    pub fn ready(&self, spec: &Spec, timeout: Duration) -> Result<()> {
        let alive = || self.shared.alive.load(Ordering::Relaxed);
        wait::until(timeout, "all connections of the load to be answered", || Ok(alive() >= spec.persistent as u64))
            .with_context(|| format!("{} of {} connections were answered", alive(), spec.persistent))
    }

    /// Returns the report for a time window, which should end early enough for all its responses to
    /// have arrived.
    pub fn report(&self, from: Nanos, to: Nanos) -> Result<Report> {
        let log = self.shared.log();
        if log.dropped > 0 {
            return Err(anyhow!("{} records were dropped because the load ran for too long", log.dropped));
        }
        let mut report = Report::of(&log.records, from, to)?;
        let at = |instant: Nanos| {
            let before = log.tcp.iter().rev().find(|(at, _)| *at <= instant).or(log.tcp.first());
            before.map(|(_, tcp)| *tcp).unwrap_or_default()
        };
        // The counters are sampled every 100 ms. Use the first sample after the window, so that
        // nothing in it is missed.
        let end = log.tcp.iter().find(|(at, _)| *at >= to).or(log.tcp.last()).map(|(_, tcp)| *tcp).unwrap_or_default();
        report.tcp = end.since(&at(from));
        let late = log.late.iter().filter(|(_, sent)| (from..to).contains(sent));
        report.late_ns = late.map(|(due, sent)| sent.saturating_sub(*due)).max().unwrap_or(0);
        Ok(report)
    }

    /// Returns the time of the first response from `node` on a connection of this kind, starting at
    /// `from`.
    pub fn first_response(&self, from: Nanos, kind: Kind, node: usize) -> Option<Nanos> {
        let log = self.shared.log();
        let by_node = |event| matches!(event, Event::Answered { by, .. } if usize::from(by) == node);
        log.records.iter().filter(|r| r.at >= from && r.kind == kind).find(|r| by_node(r.event)).map(|r| r.at)
    }

    /// Stops sending requests, waits for the outstanding responses, and reports everything since
    /// `from`.
    pub fn finish(mut self, from: Nanos) -> Result<Report> {
        self.shared.finish.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().map_err(|_panic| anyhow!("the load's thread panicked"))?;
        }
        // End the window at the last record, so that the time after it does not count as a gap.
        let to = self.shared.log().records.last().map_or(from, |r| r.at + 1);
        self.report(from, to)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}
