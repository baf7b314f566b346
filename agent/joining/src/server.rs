//! The first member's side: listens, authenticates token holders, and sends them the key and
//! configuration.
//!
//! Each connection has its own thread, and their number is limited. Progress is reported to the
//! caller through a channel.

use std::{
    io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
        mpsc::Sender,
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    channel::{ChannelError, IO_TIMEOUT, SecureStream},
    invitees::Invitees,
    limit::HandshakeLimiter,
    message::{HELLO_BYTES_MAX, Request, Response, Welcome, decode, decode_hello},
    ports::{self, Ends, PortTest},
};
use baton_host::{causes::causes, lock};
use baton_types::ids::Role;

/// The maximum number of concurrent connections, authenticated or not. Further connections are
/// closed.
const CONNECTIONS_MAX: usize = 128;
/// The number of failed handshakes that are reported individually. After that, only powers of two
/// are reported.
const FAILURES_REPORTED: u64 = 10;
/// How often a waiting machine is sent a keepalive.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a machine may take to write its files.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

/// An event that the server reports to its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinEvent {
    /// A machine was admitted; it may have to wait for others.
    Connected(String, IpAddr),
    /// A machine has installed its files.
    Joined(String, IpAddr),
    /// A token holder was refused, or its connection broke.
    Failed(IpAddr, String),
    /// A port that the cluster needs is blocked.
    Blocked(String),
    /// A handshake failed. The number is the total of failed handshakes.
    Unauthenticated(IpAddr, u64),
}

/// The data that joining machines receive.
#[derive(Clone, Debug)]
struct Offer {
    key: String,
    admin_key: Option<String>,
    configuration: String,
}

/// The server that `baton cluster init` runs.
pub struct JoinServer {
    psk: [u8; 32],
    invitees: Mutex<Invitees>,
    offer: Mutex<Option<Offer>>,
    offered: Condvar,
    limit: Mutex<HandshakeLimiter>,
    /// Only one test of the ports can listen on them at a time.
    ports: Mutex<()>,
    connections: AtomicUsize,
    deadline: Instant,
    events: Sender<JoinEvent>,
}

impl JoinServer {
    /// Starts accepting connections on these listeners until the deadline.
    ///
    /// # Errors
    /// Fails if a thread cannot be started.
    pub fn start(
        listeners: Vec<TcpListener>,
        psk: [u8; 32],
        invitees: Invitees,
        deadline: Instant,
        events: Sender<JoinEvent>,
    ) -> io::Result<Arc<Self>> {
        let server = Arc::new(Self {
            psk,
            invitees: Mutex::new(invitees),
            offer: Mutex::default(),
            offered: Condvar::new(),
            limit: Mutex::default(),
            ports: Mutex::default(),
            connections: AtomicUsize::new(0),
            deadline,
            events,
        });
        for listener in listeners {
            let server = server.clone();
            thread::Builder::new().name("join".into()).spawn(move || server.listen(listener))?;
        }
        Ok(server)
    }

    /// Returns a snapshot of the invitees.
    pub fn invitees(&self) -> Invitees {
        lock(&self.invitees).clone()
    }

    /// Returns the invitees once the interfaces of all nodes are known, and rejects later changes
    /// to them.
    pub fn finalize_invitees(&self) -> Option<Invitees> {
        let mut invitees = lock(&self.invitees);
        if !invitees.without_interfaces().is_empty() {
            return None;
        }
        invitees.freeze_interfaces();
        Some(invitees.clone())
    }

    /// Makes the key and configuration available, including to machines that are already waiting.
    pub fn offer(&self, key: String, admin_key: Option<String>, configuration: String) {
        *lock(&self.offer) = Some(Offer { key, admin_key, configuration });
        self.offered.notify_all();
    }

    fn send_event(&self, events: JoinEvent) {
        // The receiver is gone when the command exits.
        drop(self.events.send(events));
    }

    fn listen(self: &Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = listener.accept();
            if Instant::now() >= self.deadline {
                // Close the listener before the connection, so that a rejected client's next
                // attempt is refused.
                drop(listener);
                return;
            }
            let Ok((tcp, from)) = accepted else {
                // The error may be temporary, such as running out of file descriptors.
                thread::sleep(WAIT_INTERVAL);
                continue;
            };
            let from = from.ip().to_canonical();
            if !lock(&self.limit).admits(from, Instant::now()) {
                continue;
            }
            let server = self.clone();
            if self.connections.fetch_add(1, Ordering::Relaxed) >= CONNECTIONS_MAX {
                self.connections.fetch_sub(1, Ordering::Relaxed);
                continue;
            }
            let started = thread::Builder::new().name("join".into()).spawn(move || {
                server.handle_connection(tcp, from);
                server.connections.fetch_sub(1, Ordering::Relaxed);
            });
            if started.is_err() {
                self.connections.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn handle_connection(&self, tcp: TcpStream, from: IpAddr) {
        let Ok(handle) = tcp.try_clone() else { return };
        let number = lock(&self.limit).begin_handshake(handle);
        // Until the first message arrives, the handshake could be a replay.
        let first = SecureStream::accept(tcp, &self.psk).and_then(|mut stream| {
            let hello = stream.receive(HELLO_BYTES_MAX, IO_TIMEOUT)?;
            Ok((stream, hello))
        });
        let mut limit = lock(&self.limit);
        limit.end_handshake(number);
        let Ok((mut stream, hello)) = first else {
            let total = limit.failed();
            // Keep the number of events small however many handshakes fail.
            if total <= FAILURES_REPORTED || total.is_power_of_two() {
                self.send_event(JoinEvent::Unauthenticated(from, total));
            }
            return;
        };
        limit.succeeded(from);
        drop(limit);
        if let Err(error) = self.serve_join(&mut stream, &hello, from) {
            self.send_event(JoinEvent::Failed(from, causes(&error)));
        }
    }

    fn serve_join(&self, stream: &mut SecureStream, hello: &[u8], from: IpAddr) -> Result<(), ChannelError> {
        let hello = decode_hello(hello).map_err(ChannelError::Malformed)?;
        let claimed = hello.and_then(|hello| lock(&self.invitees).claim(&hello));
        let name = match claimed {
            Ok(name) => name,
            Err(refusal) => {
                stream.send(&Response::Refused(refusal.clone()))?;
                self.send_event(JoinEvent::Failed(from, format!("refused: {refusal}")));
                return Ok(());
            }
        };
        self.send_event(JoinEvent::Connected(name.clone(), from));
        let Offer { key, admin_key, configuration } = self.wait_for_offer(stream)?;
        let is_node = self.invitees().all().iter().any(|invitee| invitee.name == name && invitee.role == Role::Node);
        let admin_key = if is_node { admin_key } else { None };
        stream.send(&Response::Welcome(Welcome {
            name: name.clone(),
            key,
            admin_key,
            configuration,
            tests_ports: true,
        }))?;
        loop {
            match receive_request(stream, WRITE_TIMEOUT)? {
                Request::TestPorts { links } => self.test_ports(stream, &links)?,
                Request::PortsTested { .. } => return Err(ChannelError::Malformed("an unexpected message".into())),
                Request::Done {} => break,
            }
        }
        stream.send(&Response::Bye)?;
        // Hold the lock while sending, so that a caller who sees that all have joined also finds
        // the event.
        let mut invitees = lock(&self.invitees);
        invitees.mark_joined(&name);
        self.send_event(JoinEvent::Joined(name, from));
        Ok(())
    }

    fn test_ports(&self, stream: &mut SecureStream, theirs: &[Ends]) -> Result<(), ChannelError> {
        let _ports = lock(&self.ports);
        let test = PortTest::open(theirs.iter().map(|ends| ends.reversed()));
        stream.send(&Response::PortsOpen { links: test.links() })?;
        let own = test.run();
        // The ports must stay open until the other side has finished too.
        let Request::PortsTested { outcomes } = receive_request(stream, IO_TIMEOUT)? else {
            return Err(ChannelError::Malformed("an unexpected message".into()));
        };
        for ((ends, own), other) in test.links().into_iter().zip(&own).zip(outcomes) {
            ports::blocked(ends, *own, other).into_iter().for_each(|text| self.send_event(JoinEvent::Blocked(text)));
        }
        stream.send(&Response::PortsTested { outcomes: own })
    }

    /// Waits for the offer. The periodic keepalive also detects a broken connection.
    fn wait_for_offer(&self, stream: &mut SecureStream) -> Result<Offer, ChannelError> {
        loop {
            let offer = lock(&self.offer);
            let (offer, _) = self
                .offered
                .wait_timeout_while(offer, WAIT_INTERVAL, |offer| offer.is_none())
                .unwrap_or_else(PoisonError::into_inner);
            if let Some(offer) = &*offer {
                return Ok(offer.clone());
            }
            drop(offer);
            let missing = self.invitees().without_interfaces();
            stream.send(&Response::Wait { missing })?;
        }
    }
}

fn receive_request(stream: &mut SecureStream, timeout: Duration) -> Result<Request, ChannelError> {
    decode(&stream.receive(HELLO_BYTES_MAX, timeout)?).map_err(ChannelError::Malformed)
}

/// Listens on each address that this machine has, and returns the other addresses with their
/// errors. Port 0 selects a free port.
pub fn bind(addresses: &[IpAddr], mut port: u16) -> (Vec<TcpListener>, Vec<(SocketAddr, io::Error)>) {
    let (mut listeners, mut failed) = (Vec::new(), Vec::new());
    for ip in addresses {
        match TcpListener::bind((*ip, port)) {
            Ok(listener) => {
                // The token has one port for all addresses.
                port = listener.local_addr().map_or(port, |address| address.port());
                listeners.push(listener);
            }
            Err(error) => failed.push((SocketAddr::new(*ip, port), error)),
        }
    }
    (listeners, failed)
}

#[cfg(test)]
mod tests {
    use std::{
        net::Ipv4Addr,
        sync::mpsc::{self, Receiver},
    };

    use socket2::{Domain, Socket, Type};

    use super::*;
    use crate::{
        client::{JoinClient, JoinError},
        limit::PENDING_MAX,
        message::{Hello, PROTOCOL},
        token::Token,
    };

    fn open(lifetime: Duration) -> (Arc<JoinServer>, Token, Receiver<JoinEvent>) {
        let here = [IpAddr::from(Ipv4Addr::LOCALHOST)];
        let (listeners, failed) = bind(&here, 0);
        assert!(failed.is_empty(), "{failed:?}");
        let token = Token::new(here.into(), listeners[0].local_addr().unwrap().port()).unwrap();
        let (sender, events) = mpsc::channel();
        let server =
            JoinServer::start(listeners, token.psk(), Invitees::example(), Instant::now() + lifetime, sender).unwrap();
        server.offer("key".into(), Some("admin".into()), "configuration".into());
        (server, token, events)
    }

    fn arbiter() -> Hello {
        Hello {
            protocol: PROTOCOL,
            keepalived: None,
            claim: "a".into(),
            name: Some("arb".into()),
            client_interfaces: Vec::new(),
            interfaces: Vec::new(),
        }
    }

    /// Connects from another address, without a handshake.
    fn connect_unauthenticated(number: u32, to: &Token) -> TcpStream {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let own = Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 0).to_bits() + number);
        socket.bind(&SocketAddr::from((own, 0)).into()).unwrap();
        socket.connect(&SocketAddr::new(to.addresses[0], to.port).into()).unwrap();
        socket.into()
    }

    #[test]
    fn idle_unauthenticated_connections_do_not_block_a_join() {
        let (server, token, events) = open(Duration::from_secs(600));
        // These connections stay open and send nothing.
        let mut idle_connections: Vec<TcpStream> = Vec::new();
        for number in 1..=500 {
            idle_connections.push(connect_unauthenticated(number, &token));
            // Wait until each connection is accepted and the oldest is evicted, because a burst
            // would be rejected.
            let end = Instant::now() + Duration::from_secs(30);
            let settled = || lock(&server.limit).entered == u64::from(number);
            while !settled() || server.connections.load(Ordering::Relaxed) > PENDING_MAX {
                assert!(Instant::now() < end, "connection {number} was not accepted");
                thread::yield_now();
            }
        }
        let (client, welcome) = JoinClient::request(&token, &arbiter(), |_| {}).unwrap();
        assert_eq!((&*welcome.name, &*welcome.key), ("arb", "key"));
        client.confirm().unwrap();
        assert!(events.iter().any(|events| matches!(events, JoinEvent::Joined(name, _) if name == "arb")));
        assert!(server.connections.load(Ordering::Relaxed) <= CONNECTIONS_MAX);
        drop(idle_connections);
    }

    #[test]
    fn joins_are_refused_after_the_deadline() {
        let (_host, token, events) = open(Duration::ZERO);
        let error = JoinClient::request(&token, &arbiter(), |_| {}).err().unwrap();
        assert!(matches!(error, JoinError::TokenRejected { .. }), "{error}");
        // A process that another test is spawning holds a copy of the listener until it calls exec.
        let end = Instant::now() + Duration::from_secs(30);
        while !matches!(JoinClient::request(&token, &arbiter(), |_| {}).err().unwrap(), JoinError::Unreachable { .. }) {
            assert!(Instant::now() < end, "the listener is still open");
        }
        assert_eq!(events.try_iter().count(), 0);
    }
}
