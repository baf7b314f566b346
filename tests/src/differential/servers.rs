//! The web servers behind the proxies, and the receiver of Baton's alerts.

use std::{
    future::Future,
    io,
    net::Ipv4Addr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::Nanos;
use chrono::{DateTime, Utc};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};

use crate::{netns::NetNs, realtime};

pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 151);
const FIRST_PORT: u16 = 8080;
const PORTS: u16 = 8;

/// Returns the port that a version of the proxy's configuration uses.
pub const fn port_of(version: u32) -> u16 {
    FIRST_PORT + (version % PORTS as u32) as u16
}

/// A thread that runs asynchronous work in a machine's namespace, until it is dropped.
pub struct Worker {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    pub fn start<F: Future<Output = ()>>(ns: &NetNs, work: impl FnOnce() -> F + Send + 'static) -> Result<Self> {
        let (ns, (stop, stopped)) = (ns.clone(), oneshot::channel());
        let thread = realtime::spawn("differential", realtime::LOAD, move || {
            ns.enter()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(move || {
                runtime.block_on(async {
                    work().await;
                    // The sender is only ever dropped.
                    stopped.await.ok();
                });
            })
        })?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop = None;
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[derive(Default)]
struct State {
    is_staging_dead: AtomicBool,
    /// The arrival time and the name of each firing alert.
    alerts: Mutex<Vec<(Nanos, String)>>,
}

pub struct Servers {
    state: Arc<State>,
    _worker: Worker,
}

impl Servers {
    pub fn start(ns: &NetNs) -> Result<Self> {
        let mut listeners = Vec::new();
        for port in FIRST_PORT..FIRST_PORT + PORTS {
            let listener = ns.run(move || std::net::TcpListener::bind((ADDRESS, port)))??;
            socket2::SockRef::from(&listener).listen(1_024)?;
            listener.set_nonblocking(true)?;
            listeners.push(listener);
        }
        let state = Arc::<State>::default();
        let shared = Arc::clone(&state);
        let worker = Worker::start(ns, move || async move {
            for listener in listeners {
                tokio::spawn(listen(listener, Arc::clone(&shared)));
            }
        })?;
        Ok(Self { state, _worker: worker })
    }

    pub fn alert_url() -> String {
        format!("http://{ADDRESS}:{FIRST_PORT}/alerts")
    }

    pub fn toggle_staging(&self) {
        self.state.is_staging_dead.fetch_not(Relaxed);
    }

    pub fn take_alerts(&self) -> Vec<(Nanos, String)> {
        std::mem::take(&mut self.state.alerts.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

async fn listen(listener: std::net::TcpListener, state: Arc<State>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    loop {
        // A connection that fails concerns only its client.
        if let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, Arc::clone(&state)));
        }
    }
}

async fn serve(stream: TcpStream, state: Arc<State>) -> io::Result<()> {
    let port = stream.local_addr()?.port();
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let path = head.split(' ').nth(1).unwrap_or_default();
    if path == "/alerts" {
        let length = head.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or_default()];
        stream.read_exact(&mut body).await?;
        record_alerts(&serde_json::from_slice::<Vec<Value>>(&body)?, &state);
    }
    let status = if path == "/staging" && state.is_staging_dead.load(Relaxed) { "503 Down" } else { "200 OK" };
    let pause = match path {
        "/stream" => Some(Duration::from_millis(100)),
        "/trickle" => Some(Duration::from_secs(1)),
        _ => None,
    };
    let length = if pause.is_some() { 1 << 30 } else { 0 };
    let response =
        format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}\r\nX-Port: {port}\r\n\r\n");
    stream.write_all(response.as_bytes()).await?;
    while let Some(pause) = pause {
        stream.write_all(b".").await?;
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

fn record_alerts(alerts: &[Value], state: &State) {
    // A resolved alert ends now, and a firing one in some minutes.
    let soon = Utc::now() + Duration::from_secs(30);
    for alert in alerts {
        let end = alert["endsAt"].as_str().and_then(|time| DateTime::parse_from_rfc3339(time).ok());
        if end.is_none_or(|end| end > soon) {
            let name = alert["labels"]["alertname"].as_str().unwrap_or_default().to_owned();
            state.alerts.lock().unwrap_or_else(PoisonError::into_inner).push((clock::now(), name));
        }
    }
}
