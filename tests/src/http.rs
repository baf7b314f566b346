//! A minimal HTTP backend for the demo, and a client that opens a new connection for each request.

use std::{
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_types::ids::Nanos;

use crate::netns::NetNs;

/// The port on which backends listen.
pub const PORT: u16 = 8080;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Without this timeout, a lost SYN would block the client for a whole second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_millis(10);
const RESULTS_MAX: usize = 1 << 20;

/// A thread that is stopped and joined on drop.
#[derive(Debug)]
struct Worker {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// A backend that responds to every request with its name.
#[derive(Debug)]
pub struct Backend {
    _worker: Worker,
}

impl Backend {
    /// Serves on [`PORT`] in `ns`.
    pub fn start(ns: &NetNs, name: &str) -> Result<Self> {
        let listener = ns.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)))?.context("cannot serve HTTP")?;
        listener.set_nonblocking(true)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{name}", name.len());
        let thread = thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                match listener.accept() {
                    // Ignore the error if a client disconnects early.
                    Ok((stream, _)) => drop(serve(stream, &response)),
                    Err(_) => thread::sleep(Duration::from_millis(1)),
                }
            }
        });
        Ok(Self { _worker: Worker { stop, thread: Some(thread) } })
    }
}

fn serve(mut stream: TcpStream, response: &str) -> std::io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut request = [0; 1024];
    if stream.read(&mut request)? > 0 {
        stream.write_all(response.as_bytes())?;
    }
    Ok(())
}

/// A client that sends requests to the VIP in a loop, each on a new connection.
#[derive(Debug)]
pub struct HttpClient {
    _worker: Worker,
    results: Arc<Mutex<Vec<(Nanos, bool)>>>,
}

/// The results of an [`HttpClient`] in a time window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    /// The number of responses with status 200.
    pub answered: u64,
    pub failed: u64,
}

impl HttpClient {
    /// Starts sending requests to port 80 of `vip` from `ns`.
    pub fn start(ns: &NetNs, vip: IpAddr) -> Result<Self> {
        let stop = Arc::new(AtomicBool::new(false));
        let results = Arc::new(Mutex::new(Vec::new()));
        let (stopped, ns, sink) = (stop.clone(), ns.clone(), results.clone());
        let thread = thread::spawn(move || {
            if ns.enter().is_err() {
                return;
            }
            while !stopped.load(Ordering::Relaxed) {
                let began = clock::now();
                let succeeded =
                    send_request(SocketAddr::new(vip, 80)).is_ok_and(|response| response.starts_with("HTTP/1.1 200"));
                let mut results = sink.lock().unwrap_or_else(PoisonError::into_inner);
                if results.len() < RESULTS_MAX {
                    results.push((began, succeeded));
                }
                drop(results);
                thread::sleep(PAUSE);
            }
        });
        Ok(Self { _worker: Worker { stop, thread: Some(thread) }, results })
    }

    /// Counts the requests that began in a time window.
    pub fn report(&self, from: Nanos, to: Nanos) -> RequestCounts {
        let results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        let mut counts = RequestCounts::default();
        for (_, succeeded) in results.iter().filter(|(began, _)| (from..=to).contains(began)) {
            if *succeeded {
                counts.answered += 1;
            } else {
                counts.failed += 1;
            }
        }
        counts
    }
}

fn send_request(target: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&target, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    stream.take(4096).read_to_string(&mut response)?;
    Ok(response)
}
