//! A UDP load. Each flow is one connected socket, and the server counts the requests of each flow.
//!
//! A response contains the node and that count, so the client detects when a flow moves to a node
//! that has no state for it.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use crate::{netns::NetNs, realtime, responder};

pub const PORT: u16 = 7008;
/// A request consists of the flow number and a sequence number. The response appends the node and
/// the number of requests that it has seen from this flow.
const REQUEST_BYTES: usize = 16;
const RESPONSE_BYTES: usize = REQUEST_BYTES + 1 + 8;
/// A request counts as lost if it gets no response within this time.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The number of flows that a server tracks.
const FLOWS_MAX: usize = 1 << 16;

/// A server that runs until it is dropped.
#[derive(Debug)]
pub struct Server {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// Serves on `vip` in `ns` as `node`. The node does not need to have the address yet.
    pub fn start(ns: &NetNs, vip: IpAddr, node: u8) -> Result<Self> {
        let socket = ns.run(move || responder::bind_nonlocal(SocketAddr::new(vip, PORT)))??;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = realtime::spawn(&format!("udp{node}"), realtime::DATAGRAMS, move || {
            Ok(move || {
                let mut seen: HashMap<SocketAddr, u64> = HashMap::new();
                let mut buffer = [0; RESPONSE_BYTES];
                while !stopped.load(Ordering::Relaxed) {
                    let Ok((REQUEST_BYTES, client)) = socket.recv_from(&mut buffer) else { continue };
                    if seen.len() >= FLOWS_MAX && !seen.contains_key(&client) {
                        continue;
                    }
                    let count = seen.entry(client).or_default();
                    *count += 1;
                    buffer[REQUEST_BYTES] = node;
                    buffer[REQUEST_BYTES + 1..].copy_from_slice(&count.to_le_bytes());
                    // If the send fails, the client counts the request as lost.
                    socket.send_to(&buffer, client).ok();
                }
            })
        })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// The results of all flows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The number of requests sent.
    pub sent: u64,
    /// The number of requests without a response.
    pub lost: u64,
    /// The number of requests that could not be sent or caused an ICMP error.
    pub refused: u64,
    /// The number of responses from a node that had not seen the flow's earlier requests.
    pub strayed: u64,
    /// The highest latency.
    pub slowest: Duration,
    /// The number of responses per node.
    pub by_node: BTreeMap<u8, u64>,
}

/// A set of flows that run until they are dropped.
#[derive(Debug)]
pub struct Flows {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    report: mpsc::Receiver<Report>,
}

impl Flows {
    /// Starts `count` flows from `ns`. Each sends one request to `target` per `interval`.
    pub fn start(ns: &NetNs, target: SocketAddr, count: usize, interval: Duration) -> Result<Self> {
        let any: IpAddr = if target.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
        let sockets = ns.run(move || {
            let open = |_| {
                let socket = UdpSocket::bind((any, 0))?;
                socket.connect(target)?;
                socket.set_nonblocking(true)?;
                Ok(socket)
            };
            (0..count).map(open).collect::<io::Result<Vec<_>>>()
        })?;
        let mut flows: Vec<Flow> =
            sockets.context("cannot create the flows")?.into_iter().zip(0..).map(|(s, n)| Flow::new(s, n)).collect();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let mut work = move || {
            let mut report = Report::default();
            let pause =
                (interval / u32::try_from(flows.len().max(1)).unwrap_or(u32::MAX)).max(Duration::from_millis(1));
            let begin = Instant::now();
            let phase = |n: usize| begin + interval.mul_f64(n as f64 / flows_len(count));
            let mut due: Vec<Instant> = (0..flows.len()).map(phase).collect();
            while !stopped.load(Ordering::Relaxed) {
                for (flow, due) in flows.iter_mut().zip(&mut due) {
                    flow.receive_responses(&mut report);
                    if Instant::now() >= *due {
                        flow.send_request(&mut report);
                        *due += interval;
                    }
                }
                thread::sleep(pause.min(Duration::from_millis(2)));
            }
            let end = Instant::now() + TIMEOUT;
            while Instant::now() < end && flows.iter().any(|f| !f.waiting.is_empty()) {
                flows.iter_mut().for_each(|flow| flow.receive_responses(&mut report));
                thread::sleep(Duration::from_millis(1));
            }
            report.lost += flows.iter().map(|f| f.waiting.len() as u64).sum::<u64>();
            report
        };
        let (done, report) = mpsc::sync_channel(1);
        let thread = realtime::spawn("udp-flows", realtime::DATAGRAMS, move || Ok(move || drop(done.send(work()))))?;
        Ok(Self { stop, thread: Some(thread), report })
    }

    /// Stops sending, waits for the outstanding responses, and returns the results.
    pub fn finish(self) -> Result<Report> {
        self.stop.store(true, Ordering::Relaxed);
        self.report.recv().context("the thread of the flows panicked")
    }
}

impl Drop for Flows {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

fn flows_len(count: usize) -> f64 {
    count.max(1) as f64
}

struct Flow {
    socket: UdpSocket,
    number: u64,
    sent: u64,
    /// The node and the request count in the latest response.
    known: Option<(u8, u64)>,
    waiting: BTreeMap<u64, Instant>,
}

impl Flow {
    fn new(socket: UdpSocket, number: u64) -> Self {
        Self { socket, number, sent: 0, known: None, waiting: BTreeMap::new() }
    }

    fn send_request(&mut self, report: &mut Report) {
        let old = |at: &Instant| at.elapsed() > TIMEOUT;
        let before = self.waiting.len();
        self.waiting.retain(|_, at| !old(at));
        report.lost += (before - self.waiting.len()) as u64;
        let mut request = [0; REQUEST_BYTES];
        request[..8].copy_from_slice(&self.number.to_le_bytes());
        request[8..].copy_from_slice(&self.sent.to_le_bytes());
        report.sent += 1;
        match self.socket.send(&request) {
            Ok(_) => drop(self.waiting.insert(self.sent, Instant::now())),
            Err(_) => report.refused += 1,
        }
        self.sent += 1;
    }

    fn receive_responses(&mut self, report: &mut Report) {
        let mut response = [0; RESPONSE_BYTES + 1];
        loop {
            match self.socket.recv(&mut response) {
                Ok(RESPONSE_BYTES) => {}
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    report.refused += 1;
                    continue;
                }
                Err(_) => return,
            }
            let word = |at: usize| response[at..].first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            let (flow, request, node, count) = (word(0), word(8), response[REQUEST_BYTES], word(REQUEST_BYTES + 1));
            let Some(sent_at) = (flow == self.number).then(|| self.waiting.remove(&request)).flatten() else {
                continue;
            };
            report.slowest = report.slowest.max(sent_at.elapsed());
            *report.by_node.entry(node).or_default() += 1;
            if self.known.is_some_and(|(by, seen)| by != node || count < seen) {
                report.strayed += 1;
            }
            self.known = Some((node, count));
        }
    }
}
