//! The first machine's side: listens, lets in who knows the token, and hands out key and configuration.
//!
//! Each connection has a thread, and there are few of them. What happens is told through a channel to whoever started it.

use std::{
    io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
        mpsc::Sender,
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    channel::{ChannelError, PATIENCE, SecureStream},
    invitees::Invitees,
    limit::Limit,
    message::{Answer, Done, HELLO_BYTES_MAX, Welcome, decode, decode_hello},
};
use baton_host::causes::causes;

/// Connections at once, with those that know the token; further ones are closed.
const CONNECTIONS_MAX: usize = 128;
/// Strangers that are told of one by one; then only every so many.
const STRANGERS_TOLD: u64 = 10;
/// How often a machine that waits hears that it still does.
const REMIND: Duration = Duration::from_secs(1);
/// How long a machine may take to write its files.
const WRITING: Duration = Duration::from_secs(120);

/// What happened at the door.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// A machine is here; it may have to wait for others.
    Came(String, IpAddr),
    /// It has all that it needs.
    Joined(String, IpAddr),
    /// Somebody with the token was refused, or the connection broke.
    Failed(IpAddr, String),
    /// Somebody without the token; and how many times that has happened.
    Stranger(IpAddr, u64),
}

/// What is handed out.
#[derive(Clone, Debug)]
struct Offer {
    key: String,
    configuration: String,
}

/// The door.
pub struct Host {
    psk: [u8; 32],
    invitees: Mutex<Invitees>,
    offer: Mutex<Option<Offer>>,
    offered: Condvar,
    limit: Mutex<Limit>,
    connections: AtomicUsize,
    until: Instant,
    news: Sender<News>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Host {
    /// Opens the door on these addresses. After `until` nobody is let in any more.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn open(
        listeners: Vec<TcpListener>,
        psk: [u8; 32],
        invitees: Invitees,
        until: Instant,
        news: Sender<News>,
    ) -> io::Result<Arc<Self>> {
        let host = Arc::new(Self {
            psk,
            invitees: Mutex::new(invitees),
            offer: Mutex::default(),
            offered: Condvar::new(),
            limit: Mutex::default(),
            connections: AtomicUsize::new(0),
            until,
            news,
        });
        for listener in listeners {
            let host = host.clone();
            thread::Builder::new().name("join".into()).spawn(move || host.listen(listener))?;
        }
        Ok(host)
    }

    /// The machines as they stand now.
    pub fn invitees(&self) -> Invitees {
        lock(&self.invitees).clone()
    }

    /// The machines, once each has said all that the configuration needs. From then on they cannot say otherwise.
    pub fn complete(&self) -> Option<Invitees> {
        let mut invitees = lock(&self.invitees);
        if !invitees.incomplete().is_empty() {
            return None;
        }
        invitees.settle();
        Some(invitees.clone())
    }

    /// Hands this out from now on, also to those who wait.
    pub fn offer(&self, key: String, configuration: String) {
        *lock(&self.offer) = Some(Offer { key, configuration });
        self.offered.notify_all();
    }

    fn tell(&self, news: News) {
        // Nobody listens any more when the command ends.
        drop(self.news.send(news));
    }

    fn listen(self: &Arc<Self>, listener: TcpListener) {
        loop {
            let accepted = listener.accept();
            if Instant::now() >= self.until {
                // Before the connection: who is closed out finds nobody at the next try.
                drop(listener);
                return;
            }
            let Ok((tcp, from)) = accepted else {
                // Out of descriptors, say: it may pass.
                thread::sleep(REMIND);
                continue;
            };
            let from = from.ip().to_canonical();
            if !lock(&self.limit).admits(from, Instant::now()) {
                continue;
            }
            let host = self.clone();
            if self.connections.fetch_add(1, Ordering::Relaxed) >= CONNECTIONS_MAX {
                self.connections.fetch_sub(1, Ordering::Relaxed);
                continue;
            }
            let started = thread::Builder::new().name("join".into()).spawn(move || {
                host.receive(tcp, from);
                host.connections.fetch_sub(1, Ordering::Relaxed);
            });
            if started.is_err() {
                self.connections.fetch_sub(1, Ordering::Relaxed);
            }
        }
    }

    fn receive(&self, tcp: TcpStream, from: IpAddr) {
        let Ok(handle) = tcp.try_clone() else { return };
        let number = lock(&self.limit).enter(handle);
        // Until the first message has come it may be a recorded handshake.
        let first = SecureStream::accepted(tcp, &self.psk).and_then(|mut stream| {
            let hello = stream.receive(HELLO_BYTES_MAX, PATIENCE)?;
            Ok((stream, hello))
        });
        let mut limit = lock(&self.limit);
        limit.leave(number);
        let Ok((mut stream, hello)) = first else {
            let total = limit.failed();
            // However many there are, the news of them stay few.
            if total <= STRANGERS_TOLD || total.is_power_of_two() {
                self.tell(News::Stranger(from, total));
            }
            return;
        };
        limit.succeeded(from);
        drop(limit);
        if let Err(error) = self.welcome(&mut stream, &hello, from) {
            self.tell(News::Failed(from, causes(&error)));
        }
    }

    fn welcome(&self, stream: &mut SecureStream, hello: &[u8], from: IpAddr) -> Result<(), ChannelError> {
        let hello = decode_hello(hello).map_err(ChannelError::Malformed)?;
        let taken = hello.and_then(|hello| lock(&self.invitees).take(&hello));
        let name = match taken {
            Ok(name) => name,
            Err(refusal) => {
                stream.send(&Answer::Refused(refusal.clone()))?;
                self.tell(News::Failed(from, format!("refused: {refusal}")));
                return Ok(());
            }
        };
        self.tell(News::Came(name.clone(), from));
        let Offer { key, configuration } = self.wait(stream)?;
        stream.send(&Answer::Welcome(Welcome { name: name.clone(), key, configuration }))?;
        let Done {} = decode(&stream.receive(HELLO_BYTES_MAX, WRITING)?).map_err(ChannelError::Malformed)?;
        stream.send(&Answer::Bye)?;
        // In one go: who sees that all have joined finds the news of it.
        let mut invitees = lock(&self.invitees);
        invitees.joined(&name);
        self.tell(News::Joined(name, from));
        Ok(())
    }

    /// Waits until there is something to hand out, and says so to the machine again and again: a connection that broke is noticed.
    fn wait(&self, stream: &mut SecureStream) -> Result<Offer, ChannelError> {
        loop {
            let offer = lock(&self.offer);
            let (offer, _) = self
                .offered
                .wait_timeout_while(offer, REMIND, |offer| offer.is_none())
                .unwrap_or_else(PoisonError::into_inner);
            if let Some(offer) = &*offer {
                return Ok(offer.clone());
            }
            drop(offer);
            let missing = self.invitees().incomplete();
            stream.send(&Answer::Wait { missing })?;
        }
    }
}

/// Listens on those of the addresses that this machine has; the others come back with what is wrong. Port 0 is any free one.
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
        guest::{Guest, JoinError},
        limit::CROWD_MAX,
        message::{Hello, PROTOCOL},
        token::Token,
    };

    fn open(lasts: Duration) -> (Arc<Host>, Token, Receiver<News>) {
        let here = [IpAddr::from(Ipv4Addr::LOCALHOST)];
        let (listeners, failed) = bind(&here, 0);
        assert!(failed.is_empty(), "{failed:?}");
        let token = Token::new(here.into(), listeners[0].local_addr().unwrap().port()).unwrap();
        let (sender, news) = mpsc::channel();
        let host = Host::open(listeners, token.psk(), Invitees::example(), Instant::now() + lasts, sender).unwrap();
        host.offer("key".into(), "configuration".into());
        (host, token, news)
    }

    fn arbiter() -> Hello {
        Hello {
            protocol: PROTOCOL,
            claim: "a".into(),
            name: Some("arb".into()),
            front: Vec::new(),
            devices: Vec::new(),
        }
    }

    /// Somebody else on the backplane.
    fn stranger(number: u32, to: &Token) -> TcpStream {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let own = Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 0).to_bits() + number);
        socket.bind(&SocketAddr::from((own, 0)).into()).unwrap();
        socket.connect(&SocketAddr::new(to.addresses[0], to.port).into()).unwrap();
        socket.into()
    }

    #[test]
    fn a_crowd_of_silent_strangers_keeps_nobody_out() {
        let (host, token, news) = open(Duration::from_secs(600));
        // They stay connected, and say nothing.
        let mut crowd: Vec<TcpStream> = Vec::new();
        for number in 1..=500 {
            crowd.push(stranger(number, &token));
            // No faster than they are let in, and the oldest put out: what comes all at once is closed out.
            let end = Instant::now() + Duration::from_secs(30);
            let settled = || lock(&host.limit).entered == u64::from(number);
            while !settled() || host.connections.load(Ordering::Relaxed) > CROWD_MAX {
                assert!(Instant::now() < end, "number {number} was not let in");
                thread::yield_now();
            }
        }
        let (guest, welcome) = Guest::ask(&token, &arbiter(), |_| {}).unwrap();
        assert_eq!((&*welcome.name, &*welcome.key), ("arb", "key"));
        guest.done().unwrap();
        assert!(news.iter().any(|news| matches!(news, News::Joined(name, _) if name == "arb")));
        assert!(host.connections.load(Ordering::Relaxed) <= CONNECTIONS_MAX);
        drop(crowd);
    }

    #[test]
    fn nobody_is_let_in_after_the_time() {
        let (_host, token, news) = open(Duration::ZERO);
        let error = Guest::ask(&token, &arbiter(), |_| {}).err().unwrap();
        assert!(matches!(error, JoinError::Stranger { .. }), "{error}");
        // A process that another test is starting just now has a copy of the listener until its exec.
        let end = Instant::now() + Duration::from_secs(30);
        while !matches!(Guest::ask(&token, &arbiter(), |_| {}).err().unwrap(), JoinError::Nobody { .. }) {
            assert!(Instant::now() < end, "somebody listens still");
        }
        assert_eq!(news.try_iter().count(), 0);
    }
}
