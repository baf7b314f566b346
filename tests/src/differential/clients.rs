//! The clients of one VIP: short requests at a steady rate, and downloads that each last until the next has begun.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::{
    ids::{MILLISECOND, Nanos},
    time::nanos,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use super::{servers::Worker, site::MAX_CLIENTS};
use crate::{booted_site::NODES, netns::NetNs};

const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// Shorter than TCP's retransmission of a SYN, which would hide a short outage.
pub const REQUEST_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a download lasts at least. Every drain is longer.
pub const DOWNLOAD_TIME: Duration = Duration::from_millis(1_500);
/// A download that receives nothing for this long, while new ones succeed, counts as broken.
const HANG_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    From(usize),
    /// The connection was refused or reset, or the response was an error page.
    Failure,
    None,
}

#[derive(Default)]
struct Log {
    /// The start and the result of each request.
    requests: Vec<(Nanos, Response)>,
    /// When and how downloads have broken.
    breaks: Vec<(Nanos, String)>,
    /// The start of each download that is still open.
    downloads: Vec<Nanos>,
}

#[derive(Clone, Default)]
struct SharedLog(Arc<Mutex<Log>>);

impl SharedLog {
    fn lock(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How the clients of one VIP have fared in a period.
#[derive(Clone, Debug, Default)]
pub struct Experience {
    /// The time in which requests were not served.
    pub outage: Duration,
    /// The requests that got a reset or an error page.
    pub failures: usize,
    pub breaks: Vec<String>,
}

pub struct Clients {
    log: SharedLog,
    _worker: Worker,
}

impl Clients {
    /// Keeps one download going on each of the ports.
    pub fn start(ns: &NetNs, vip: Ipv4Addr, ports: [u16; 2]) -> Result<Self> {
        let log = SharedLog::default();
        let shared = log.clone();
        let worker = Worker::start(ns, move || async move {
            for port in ports {
                tokio::spawn(keep_downloading((vip, port).into(), shared.clone()));
            }
            tokio::spawn(keep_requesting((vip, 80).into(), shared));
        })?;
        Ok(Self { log, _worker: worker })
    }

    /// Returns the node that has served the newest requests.
    pub fn server(&self) -> Option<usize> {
        let since = clock::now() - 300 * MILLISECOND;
        let attempts = self.attempts(since);
        let (_, newest) = *attempts.last()?;
        newest.filter(|_| attempts.len() > 2 && attempts.iter().all(|(_, node)| *node == newest))
    }

    /// Returns whether the fate of all downloads that began before an instant is known.
    pub fn have_renewed_since(&self, instant: Nanos) -> bool {
        self.log.lock().downloads.iter().all(|start| *start >= instant)
    }

    /// Returns the start of each finished request since an instant, and the node that has served it.
    pub fn attempts(&self, since: Nanos) -> Vec<(Nanos, Option<usize>)> {
        let log = self.log.lock();
        let node = |response| if let Response::From(node) = response { Some(node) } else { None };
        let recent = log.requests.iter().filter(|(start, _)| *start >= since);
        let mut attempts: Vec<_> = recent.map(|(start, response)| (*start, node(*response))).collect();
        attempts.sort_unstable();
        attempts
    }

    /// Returns what has happened since the last call.
    pub fn take_experience(&self, began: Nanos) -> Experience {
        let mut log = self.log.lock();
        let count = |wanted| log.requests.iter().filter(|(_, response)| *response == wanted).count();
        let failures = count(Response::Failure);
        let outage = REQUEST_INTERVAL.mul_f64((failures + count(Response::None)) as f64);
        let describe =
            |(at, how): (Nanos, String)| format!("{how} after {:.1?}", Duration::from_nanos(at.saturating_sub(began)));
        let breaks = log.breaks.drain(..).map(describe).collect();
        let newest = clock::now() - 300 * MILLISECOND;
        log.requests.retain(|(start, response)| *start >= newest && matches!(response, Response::From(_)));
        Experience { outage, failures, breaks }
    }
}

/// Starts more clients than a proxy can serve. They stay until the result is dropped.
pub fn rush(ns: &NetNs, vip: Ipv4Addr) -> Result<Worker> {
    Worker::start(ns, move || async move {
        for _ in 0..MAX_CLIENTS * 3 / 2 {
            tokio::spawn(async move {
                loop {
                    if let Ok((mut stream, _)) = get((vip, 80).into(), "/trickle").await {
                        // These clients return whatever has ended their download.
                        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok();
                    }
                    sleep(Duration::from_secs(1)).await;
                }
            });
        }
    })
}

/// Sends a request, and returns the connection and the beginning of a successful response.
async fn get(address: SocketAddr, path: &str) -> io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: vip\r\nConnection: close\r\n\r\n").as_bytes()).await?;
    let mut response = [0; 1_024];
    let length = stream.read(&mut response).await?;
    let response = String::from_utf8_lossy(&response[..length]).into_owned();
    if response.starts_with("HTTP/1.1 200") { Ok((stream, response)) } else { Err(io::Error::other(response)) }
}

async fn keep_requesting(address: SocketAddr, log: SharedLog) {
    let mut ticks = interval(REQUEST_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        tokio::spawn(request(address, log.clone()));
    }
}

async fn request(address: SocketAddr, log: SharedLog) {
    let start = clock::now();
    let response = match timeout(REQUEST_TIMEOUT, get(address, "/")).await {
        Ok(Ok((_, head))) => {
            NODES.iter().position(|node| head.contains(node)).map_or(Response::Failure, Response::From)
        }
        Ok(Err(_)) => Response::Failure,
        Err(_) => Response::None,
    };
    log.lock().requests.push((start, response));
}

async fn keep_downloading(address: SocketAddr, log: SharedLog) {
    let mut previous = None;
    loop {
        let start = clock::now();
        let Ok(Ok((stream, _))) = timeout(REQUEST_TIMEOUT, get(address, "/stream")).await else {
            sleep(REQUEST_INTERVAL).await;
            continue;
        };
        let is_wanted = Arc::new(());
        log.lock().downloads.push(start);
        tokio::spawn(download(stream, start, Arc::clone(&is_wanted), log.clone()));
        drop(previous.replace(is_wanted));
        sleep(DOWNLOAD_TIME).await;
    }
}

/// Reads until the caller has dropped its reference to `is_wanted`, and further data has shown that the connection works.
async fn download(mut stream: TcpStream, start: Nanos, is_wanted: Arc<()>, log: SharedLog) {
    let mut replaced_at = None;
    let failure = loop {
        let now = clock::now();
        if Arc::strong_count(&is_wanted) == 1 {
            replaced_at.get_or_insert(now);
        }
        match timeout(Duration::from_millis(200), stream.read(&mut [0; 1_024])).await {
            Ok(Ok(0)) => break Some("closed".to_owned()),
            Ok(Err(error)) => break Some(error.kind().to_string()),
            Ok(Ok(_)) if replaced_at.is_some() => break None,
            Err(_) if replaced_at.is_some_and(|at| now > at + nanos(HANG_TIME)) => break Some("hung".to_owned()),
            Ok(Ok(_)) | Err(_) => {}
        }
    };
    let mut log = log.lock();
    log.downloads.retain(|other| *other != start);
    log.breaks.extend(failure.map(|how| (clock::now(), how)));
}
