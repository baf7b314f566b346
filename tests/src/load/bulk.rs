//! Bulk transfers over one connection, verified by the receiver.

use std::{
    io::{self, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};

use super::{pattern, receive, session::read_head};
use crate::netns::NetNs;

pub const DEFAULT_BYTES: u64 = 100 << 20;
const CHUNK: usize = 64 * 1024;
/// A transfer fails if it makes no progress for this long.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Upload,
    Download,
}

/// The parameters of a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    pub target: SocketAddr,
    pub direction: Direction,
    pub bytes: u64,
    /// The client's maximum rate in bytes per second, to make the transfer last longer.
    pub rate_limit: Option<u64>,
}

/// The statistics of a transfer that completed without corruption.
#[derive(Clone, Debug, PartialEq)]
pub struct TransferStats {
    /// The time from the request to the end of the response.
    pub took: Duration,
    /// The throughput in bytes per second.
    pub rate: f64,
}

/// A transfer in progress.
#[derive(Debug)]
pub struct Transfer {
    moved: Arc<AtomicU64>,
    thread: JoinHandle<Result<TransferStats>>,
}

impl Transfer {
    /// Starts a transfer from `ns`.
    pub fn start(ns: &NetNs, spec: Spec) -> Result<Self> {
        let moved = Arc::new(AtomicU64::new(0));
        let (thread_state, ns) = (moved.clone(), ns.clone());
        let thread = thread::Builder::new().name("transfer".to_owned()).spawn(move || {
            ns.enter()?;
            match spec.direction {
                Direction::Upload => upload(spec, &thread_state),
                Direction::Download => download(spec, &thread_state),
            }
        })?;
        Ok(Self { moved, thread })
    }

    /// Returns the number of bytes that the client has sent or received so far.
    pub fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// Returns whether the transfer has completed or failed.
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the transfer. Fails if the connection broke, or a byte was lost, duplicated or
    /// changed.
    pub fn finish(self) -> Result<TransferStats> {
        let moved = self.moved();
        let done = self.thread.join().map_err(|_panic| anyhow!("the transfer's thread panicked"))?;
        done.map_err(|error| error.context(format!("the transfer failed after at least {moved} bytes")))
    }
}

fn open(spec: Spec, request: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&spec.target, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    Ok(stream)
}

fn upload(spec: Spec, moved: &AtomicU64) -> Result<TransferStats> {
    let began = Instant::now();
    let head = format!("PUT /bulk/{0} HTTP/1.1\r\nHost: vip\r\nContent-Length: {0}\r\n\r\n", spec.bytes);
    let mut stream = open(spec, &head)?;
    let mut offset = 0;
    while offset < spec.bytes {
        let limit = CHUNK.min(usize::try_from(spec.bytes - offset).unwrap_or(CHUNK));
        let chunk = pattern::slice(offset, limit);
        stream.write_all(chunk)?;
        offset += chunk.len() as u64;
        moved.store(offset, Ordering::Relaxed);
        throttle(spec, began, offset);
    }
    let (head, mut body) = read_head(&mut stream)?;
    let length = head.length.context("the response has no Content-Length")?;
    while (body.len() as u64) < length {
        let mut more = [0; 256];
        let count = receive(&mut stream, &mut more)?;
        ensure!(count > 0, "the response is truncated");
        body.extend_from_slice(&more[..count]);
    }
    let verdict = String::from_utf8_lossy(&body).into_owned();
    ensure!(verdict.ends_with(" same"), "the service received corrupted data: {verdict}");
    Ok(done(spec, began))
}

fn download(spec: Spec, moved: &AtomicU64) -> Result<TransferStats> {
    let began = Instant::now();
    let mut stream = open(spec, &format!("GET /bulk/{} HTTP/1.1\r\nHost: vip\r\n\r\n", spec.bytes))?;
    let (head, body) = read_head(&mut stream)?;
    let length = head.length.context("the response has no Content-Length")?;
    ensure!(length == spec.bytes, "{length} bytes in the response, expected {}", spec.bytes);
    let mut offset = 0;
    let mut take = |bytes: &[u8]| {
        let difference = pattern::first_difference(offset, bytes);
        ensure!(difference.is_none(), "byte {} differs", offset + difference.unwrap_or(0) as u64);
        offset += bytes.len() as u64;
        ensure!(offset <= length, "received more bytes than Content-Length");
        moved.store(offset, Ordering::Relaxed);
        throttle(spec, began, offset);
        Ok(offset < length)
    };
    let mut more = take(&body)?;
    let mut buffer = vec![0; CHUNK];
    while more {
        let count = receive(&mut stream, &mut buffer)?;
        ensure!(count > 0, "the connection was closed during the download");
        more = take(&buffer[..count])?;
    }
    Ok(done(spec, began))
}

fn throttle(spec: Spec, began: Instant, offset: u64) {
    if let Some(rate_limit) = spec.rate_limit {
        let due = Duration::from_secs_f64(offset as f64 / rate_limit as f64);
        thread::sleep(due.saturating_sub(began.elapsed()));
    }
}

fn done(spec: Spec, began: Instant) -> TransferStats {
    let took = began.elapsed();
    TransferStats { took, rate: spec.bytes as f64 / took.as_secs_f64() }
}
