//! Measures a service continuously: with new connections, with open ones, and with neighbor discovery.

use std::{
    collections::BTreeSet,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::TcpStream,
    sync::oneshot,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use crate::{NeighborProbe, TIMEOUT, responds, silence::Silence};
use baton_host::{clock, lock, tasks};
use baton_rollout::drill::{Measurement, Target};
use baton_types::time::nanos;

const INTERVAL: Duration = Duration::from_millis(10);
const CONNECTIONS: usize = 4;
/// A connection that stayed open would keep the old owner of a move draining, and the drill waiting.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(20);
const SHORTEST_FAILOVER: Duration = Duration::from_millis(50);
/// TCP keepalives stand in for a client's requests, because they work with any protocol.
const KEEPALIVE: Duration = Duration::from_secs(1);
const KEEPALIVE_RETRIES: u32 = 4;
/// The time after which a connection that gets no response at all counts as broken.
pub const BREAK_NOTICED_AFTER: Duration = KEEPALIVE.saturating_mul(KEEPALIVE_RETRIES + 1);
/// One request can reach the old owner just before a move, and the new one just after it.
const DOUBLE_ANSWERS_MIN: u32 = 2;

/// A measurement on a dedicated thread. Dropping the meter ends it.
pub struct Meter {
    seen: Shared,
    _stop: oneshot::Sender<()>,
}

#[derive(Default)]
struct Observations {
    silence: Silence,
    opened: BTreeSet<usize>,
    broken: BTreeSet<usize>,
    two_nodes_answered: Option<bool>,
    has_ended: bool,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Observations>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Observations> {
        lock(&self.0)
    }
}

impl Meter {
    /// Starts measuring, for at most `limit`.
    pub fn start(target: Target, limit: Duration) -> io::Result<Self> {
        let seen = Shared::default();
        let (stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let shared = seen.clone();
        thread::Builder::new().name("drill".into()).spawn(move || {
            runtime.block_on(async {
                let probes = futures::future::join(send_probes(target, &shared), count_holders(target, &shared));
                tokio::select! {
                    _ = timeout(limit, probes) => {}
                    _ = stopped => {}
                }
            });
            shared.lock().has_ended = true;
        })?;
        Ok(Self { seen, _stop: stop })
    }

    /// Returns what has happened since the start or the last reset, or `None` after the time limit.
    pub fn read(&self) -> Option<Measurement> {
        let seen = self.seen.lock();
        if seen.has_ended {
            return None;
        }
        let now = clock::now();
        Some(Measurement {
            no_response_ns: seen.silence.longest(now),
            responds: seen.silence.current(now) < nanos(TIMEOUT),
            connections: seen.opened.len(),
            broken_connections: seen.broken.len(),
            two_nodes_answered: seen.two_nodes_answered,
        })
    }

    pub fn reset(&self) {
        let mut seen = self.seen.lock();
        seen.silence.reset();
        seen.broken.clear();
        seen.two_nodes_answered = None;
    }
}

async fn send_probes(target: Target, seen: &Shared) {
    if let Some(port) = target.port {
        for number in 0..CONNECTIONS {
            tasks::spawn(hold_connection(SocketAddr::new(target.address, port), number, seen.clone()));
        }
    }
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let seen = seen.clone();
        tasks::spawn(async move {
            let sent = clock::now();
            seen.lock().silence.on_request(sent);
            if responds(target).await {
                seen.lock().silence.on_response(sent, clock::now());
            }
        });
    }
}

/// A server may close an idle connection, so only a reset or a timeout counts as a break.
async fn hold_connection(address: SocketAddr, number: usize, seen: Shared) {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE).with_retries(KEEPALIVE_RETRIES);
    loop {
        if let Ok(Ok(mut stream)) = timeout(TIMEOUT, TcpStream::connect(address)).await
            && SockRef::from(&stream).set_tcp_keepalive(&keepalive).is_ok()
        {
            seen.lock().opened.insert(number);
            let mut sink = tokio::io::sink();
            tokio::select! {
                result = tokio::io::copy(&mut stream, &mut sink) => {
                    if result.is_err() {
                        seen.lock().broken.insert(number);
                    }
                }
                () = await_renewal(&seen) => continue,
            }
        }
        sleep(KEEPALIVE).await;
    }
}

/// Returns when a connection is old enough to be replaced, and is not about to show the effect of an outage.
async fn await_renewal(seen: &Shared) {
    sleep(CONNECTION_LIFETIME).await;
    while seen.lock().silence.longest(clock::now()) > nanos(SHORTEST_FAILOVER) {
        sleep(KEEPALIVE).await;
    }
}

async fn count_holders(target: Target, seen: &Shared) {
    let Some(mut probe) = NeighborProbe::open(target.address) else { return };
    let mut double_answers = 0;
    loop {
        let holders = probe.count_holders().await;
        double_answers = if holders > 1 { double_answers + 1 } else { 0 };
        if holders > 0 {
            *seen.lock().two_nodes_answered.get_or_insert(false) |= double_answers >= DOUBLE_ANSWERS_MIN;
        }
    }
}
