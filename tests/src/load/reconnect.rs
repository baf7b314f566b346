//! Clients that reconnect as soon as their connection ends, and have no timeout of their own.
//!
//! Each client sends one short request on a new connection, and then behaves according to its
//! [`Activity`]. It has recovered once another node than the first has answered that request.

use std::{
    fmt::Write as _,
    io::{self, Read, Write},
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result};
use baton_host::clock;
use baton_types::ids::{MILLISECOND, Nanos};
use mio::{Events, Interest, Poll, Token, net::TcpStream};

use super::message::{self, invalid_data};
use crate::{
    netns::NetNs,
    realtime,
    topology::{Lab, Machine},
    wait,
};

/// The period at which a client acts. Each has its own phase.
const PERIOD: Nanos = 50 * MILLISECOND;
const TICK: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);

/// What a client does after its first request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Waits for a response that does not come.
    Waiting,
    /// Reads 16 KiB of an endless response per period.
    Downloading,
    /// Listens on an upgraded connection, like a WebSocket.
    Idle,
    /// Sends one byte per period on an upgraded connection.
    Busy,
    /// Opens a new connection every period, so that a SYN falls into every longer gap.
    Connecting,
}

impl Activity {
    pub const ESTABLISHED: [Self; 4] = [Self::Waiting, Self::Downloading, Self::Idle, Self::Busy];

    fn request(self) -> &'static [u8] {
        match self {
            // The body is never sent.
            Self::Waiting => b"PUT /bulk/1 HTTP/1.1\r\nHost: vip\r\nContent-Length: 1\r\n\r\n",
            Self::Downloading => b"GET /bulk/1000000000000 HTTP/1.1\r\nHost: vip\r\n\r\n",
            Self::Idle | Self::Busy => {
                b"GET /chat HTTP/1.1\r\nHost: vip\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"
            }
            Self::Connecting => b"",
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    stop: AtomicBool,
    /// The number of clients that have had a response.
    started: AtomicUsize,
    /// The number of connections that ended after their first response.
    broken: AtomicUsize,
    /// When each client recovered, or 0.
    recovered_at: Vec<AtomicU64>,
    /// When each client first noticed that its connection had ended, or 0.
    noticed_at: Vec<AtomicU64>,
    /// Makes all clients reconnect, after which a response from any node counts as a recovery.
    reconnect: AtomicBool,
}

/// A set of clients that run until they are dropped.
#[derive(Debug)]
pub struct Clients {
    activities: Vec<Activity>,
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
}

impl Clients {
    /// Starts the clients in `ns`, and waits until each has had a response.
    pub fn start(ns: &NetNs, clients: impl IntoIterator<Item = (SocketAddr, Activity)>) -> Result<Self> {
        let clients: Vec<_> = clients.into_iter().map(|(target, activity)| Client::new(target, activity)).collect();
        let activities: Vec<_> = clients.iter().map(|client| client.activity).collect();
        let [recovered_at, noticed_at] = [(); 2].map(|()| clients.iter().map(|_| AtomicU64::new(0)).collect());
        let progress = Arc::new(Progress { recovered_at, noticed_at, ..Progress::default() });
        let (ns, shared) = (ns.clone(), Arc::clone(&progress));
        let thread = realtime::spawn("reconnect", realtime::LOAD, move || {
            ns.enter()?;
            Ok(move || {
                if let Err(error) = run(clients, &shared) {
                    eprintln!("baton-lab: the reconnecting clients failed: {error}");
                }
            })
        })?;
        let all = Self { activities, progress, thread: Some(thread) };
        wait::until(TIMEOUT, "all clients to connect", || {
            Ok(all.progress.started.load(Relaxed) == all.activities.len())
        })?;
        Ok(all)
    }

    /// Returns each client's activity, and when it recovered.
    pub fn recoveries(&self) -> impl Iterator<Item = (Activity, Option<Nanos>)> {
        let times = self.progress.recovered_at.iter().map(|at| Some(at.load(Relaxed)).filter(|at| *at != 0));
        self.activities.iter().copied().zip(times)
    }

    /// Returns when each client noticed that its connection had ended.
    pub fn notices(&self) -> impl Iterator<Item = Option<Nanos>> {
        self.progress.noticed_at.iter().map(|at| Some(at.load(Relaxed)).filter(|at| *at != 0))
    }

    /// Makes all clients open a new connection at once, although nothing has failed.
    pub fn reconnect_all(&self) {
        self.progress.reconnect.store(true, Relaxed);
    }

    /// Returns the number of established connections that have ended.
    pub fn broken(&self) -> usize {
        self.progress.broken.load(Relaxed)
    }

    pub fn wait_until_recovered(&self, timeout: Duration) -> Result<()> {
        let hanging = || self.recoveries().enumerate().filter(|(_, (_, at))| at.is_none());
        wait::until(timeout, "all clients to recover", || Ok(hanging().next().is_none())).with_context(|| {
            hanging().fold("hanging clients:".to_owned(), |mut text, (index, (activity, _))| {
                write!(text, " {index} ({activity:?})").ok();
                text
            })
        })
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.progress.stop.store(true, Relaxed);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

enum Phase {
    Connecting,
    /// The first request has been sent, and this much of the response has arrived.
    Requesting(Vec<u8>),
    Active,
}

struct Client {
    target: SocketAddr,
    activity: Activity,
    connection: Option<(TcpStream, Phase)>,
    /// The node that answered the very first request.
    first_node: Option<u8>,
    has_recovered: bool,
    /// The connection from before [`Clients::reconnect_all`]. Closing it would cost time.
    abandoned: Option<TcpStream>,
    next_action: Nanos,
}

impl Client {
    fn new(target: SocketAddr, activity: Activity) -> Self {
        Self {
            target,
            activity,
            connection: None,
            first_node: None,
            has_recovered: false,
            abandoned: None,
            next_action: 0,
        }
    }

    /// A failed attempt is repeated in the next period.
    fn connect(&mut self, poll: &Poll, index: usize) -> io::Result<()> {
        self.connection = None;
        if let Ok(mut stream) = TcpStream::connect(self.target) {
            poll.registry().register(&mut stream, Token(index), Interest::READABLE | Interest::WRITABLE)?;
            self.connection = Some((stream, Phase::Connecting));
        }
        Ok(())
    }

    /// Continues the first request, and returns the node that answered it.
    fn request(stream: &mut TcpStream, phase: &mut Phase, buffer: &mut [u8]) -> io::Result<u8> {
        if matches!(phase, Phase::Connecting) {
            stream.write_all(b"GET /echo/ HTTP/1.1\r\nHost: vip\r\n\r\n")?;
            *phase = Phase::Requesting(Vec::new());
        }
        while let Phase::Requesting(bytes) = phase {
            let count = stream.read(buffer)?;
            bytes.extend_from_slice(&buffer[..count]);
            if let Some(head) = message::head(bytes)?
                && head.length.is_some_and(|length| (bytes.len() - head.bytes) as u64 >= length)
            {
                let node = String::from_utf8_lossy(&bytes[head.bytes..]).trim().parse();
                return node.map_err(|_| invalid_data("the response does not identify a node"));
            }
            if count == 0 {
                break;
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn handle(&mut self, has_ended: bool, poll: &Poll, index: usize, progress: &Progress) -> io::Result<()> {
        let Some((stream, phase)) = self.connection.as_mut().filter(|_| !self.has_recovered) else { return Ok(()) };
        if matches!(phase, Phase::Active) {
            if has_ended {
                progress.broken.fetch_add(1, Relaxed);
                progress.noticed_at[index].compare_exchange(0, clock::now(), Relaxed, Relaxed).ok();
                self.connect(poll, index)?;
            }
            return Ok(());
        }
        match Self::request(stream, phase, &mut [0; 512]) {
            Ok(node) if self.abandoned.is_some() || self.first_node.is_some_and(|first| first != node) => {
                progress.recovered_at[index].store(clock::now(), Relaxed);
                self.has_recovered = true;
            }
            Ok(node) => {
                if self.first_node.replace(node).is_none() {
                    progress.started.fetch_add(1, Relaxed);
                }
                *phase = Phase::Active;
                // A failure shows as an event.
                stream.write_all(self.activity.request()).ok();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => self.connect(poll, index)?,
        }
        Ok(())
    }

    fn act(&mut self, poll: &Poll, index: usize, buffer: &mut [u8]) -> io::Result<()> {
        match (&mut self.connection, self.activity) {
            (None, _) | (Some((_, Phase::Active)), Activity::Connecting) => self.connect(poll, index)?,
            // A failure shows as an event.
            (Some((stream, Phase::Active)), Activity::Downloading) => drop(stream.read(buffer)),
            (Some((stream, Phase::Active)), Activity::Busy) => {
                // The first read gets the response to the upgrade, before which nothing may be sent.
                drop(stream.read(buffer).and_then(|_| stream.write(b".")));
            }
            _ => {}
        }
        Ok(())
    }
}

fn run(mut clients: Vec<Client>, progress: &Progress) -> io::Result<()> {
    let (mut poll, mut events, mut buffer) = (Poll::new()?, Events::with_capacity(1024), vec![0; 16 << 10]);
    let began = clock::now();
    for (client, index) in clients.iter_mut().zip(0..) {
        // Steps of the golden ratio spread the phases of any run of neighbors over the period.
        client.next_action = began + index * (PERIOD * 618_034 / 1_000_000) % PERIOD;
    }
    while !progress.stop.load(Relaxed) {
        match poll.poll(&mut events, Some(TICK)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            polled => polled?,
        }
        for event in &events {
            let Token(index) = event.token();
            clients[index].handle(event.is_error() || event.is_read_closed(), &poll, index, progress)?;
        }
        let (now, reconnect) = (clock::now(), progress.reconnect.swap(false, Relaxed));
        for (index, client) in clients.iter_mut().enumerate() {
            if reconnect && let Some((mut stream, _)) = client.connection.take() {
                poll.registry().deregister(&mut stream)?;
                client.abandoned = Some(stream);
                client.connect(&poll, index)?;
            }
            if client.next_action <= now && !client.has_recovered {
                client.next_action += PERIOD * (1 + (now - client.next_action) / PERIOD);
                client.act(&poll, index, &mut buffer)?;
            }
        }
    }
    Ok(())
}

/// Turns a machine into a NAT router with a stateful firewall, and returns a host behind it.
pub fn host_behind_nat(lab: &Lab, router: &Machine) -> Result<NetNs> {
    let host = NetNs::new(lab.dir().path().join(format!("{}-lan.net", router.name)))?;
    router.ns.ip(&format!(
        "link add name lan0 type veth peer name eth0 netns {}\nlink set lan0 up\n\
         address add 10.98.0.1/24 dev lan0\naddress add fd98::1/64 dev lan0 nodad\n",
        host.path().display()
    ))?;
    host.sysctl("net/ipv6/conf/eth0/accept_dad", "0")?;
    host.ip("link set eth0 up\naddress add 10.98.0.2/24 dev eth0\naddress add fd98::2/64 dev eth0 nodad\n\
         route add default via 10.98.0.1\nroute add ::/0 via fd98::1\n")?;
    router.ns.sysctl("net/ipv4/ip_forward", "1")?;
    router.ns.sysctl("net/ipv6/conf/all/forwarding", "1")?;
    let rules = "table inet router {\n\
        chain nat { type nat hook postrouting priority srcnat; iifname \"lan0\" masquerade fully-random; }\n\
        chain filter { type filter hook forward priority filter; ct state invalid drop; }\n}\n";
    router.ns.run_with_input("nft", &["-f", "-"], rules)?;
    Ok(host)
}
