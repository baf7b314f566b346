//! Tests the cluster's TCP and UDP port between a joining machine and the inviting one, in both directions
//! and on every link.
//!
//! Both sides run the same test at the same time. An agent may already have the ports on either of them. The
//! other members take no part, so only their TCP port is tested.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, SocketAddr},
    thread,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use crate::machine;
use baton_netlink::{
    side::{Kind, SideSocket},
    vrf,
};

/// This allows for a lost SYN or ARP request, which is repeated after a second.
const TIMEOUT: Duration = Duration::from_millis(2_500);
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// No connection is accepted, and the running agents connect too.
const BACKLOG: i32 = 1_024;
/// The bodies of the datagrams, which say whether their sender has received one.
const WAITING: &[u8] = b"waiting";
const HEARD: &[u8] = b"heard";

/// The addresses of both machines on one link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ends {
    pub own: SocketAddr,
    pub other: SocketAddr,
}

impl Ends {
    pub const fn reversed(self) -> Self {
        Self { own: self.other, other: self.own }
    }
}

/// What one side has found on one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub connects: bool,
    pub receives_datagrams: bool,
}

/// The open ports of one side.
#[derive(Debug)]
pub struct PortTest(Vec<OpenLink>);

#[derive(Debug)]
struct OpenLink {
    ends: Ends,
    datagrams: SideSocket,
    /// `None` if another process listens there.
    _listener: Option<Socket>,
}

impl PortTest {
    /// Opens the ports. A link is left out if its address does not exist yet, or this user may not test it.
    pub fn open(links: impl IntoIterator<Item = Ends>) -> Self {
        let interfaces = machine::local_interfaces().unwrap_or_default();
        let is_local = |ip: IpAddr| interfaces.iter().flat_map(|it| &it.addresses).any(|(own, _)| *own == ip);
        let open = |ends: Ends| {
            let datagrams = SideSocket::bind(ends.own, Kind::PortTest).ok()?;
            let listener = bind(ends.own).filter(|socket| socket.listen(BACKLOG).is_ok());
            Some(OpenLink { ends, datagrams, _listener: listener })
        };
        Self(
            links
                .into_iter()
                .take(baton_config::LINKS_MAX)
                .filter(|ends| is_local(ends.own.ip()))
                .filter_map(open)
                .collect(),
        )
    }

    pub fn links(&self) -> Vec<Ends> {
        self.0.iter().map(|link| link.ends).collect()
    }

    /// Leaves out the links that the other side has not opened.
    pub fn restrict_to(&mut self, theirs: &[Ends]) {
        self.0.retain(|link| theirs.contains(&link.ends.reversed()));
    }

    pub fn run(&self) -> Vec<Outcome> {
        thread::scope(|scope| {
            let start =
                |link| (scope.spawn(move || OpenLink::connects(link)), scope.spawn(move || link.receives_datagrams()));
            let running: Vec<_> = self.0.iter().map(start).collect();
            let mut outcomes = Vec::new();
            for (tcp, udp) in running {
                outcomes.push(Outcome {
                    connects: tcp.join().unwrap_or(false),
                    receives_datagrams: udp.join().unwrap_or(false),
                });
            }
            outcomes
        })
    }
}

impl OpenLink {
    fn connects(&self) -> bool {
        connect(self.ends).is_some_and(|result| result.is_ok())
    }

    fn receives_datagrams(&self) -> bool {
        let other = self.ends.other.ip();
        let deadline = Instant::now() + TIMEOUT;
        let (mut has_heard, mut is_heard) = (false, false);
        loop {
            // A local firewall makes this fail, which the other side reports.
            self.datagrams.send(SocketAddr::new(other, 0), if has_heard { HEARD } else { WAITING }).ok();
            if is_heard || Instant::now() >= deadline {
                return has_heard;
            }
            thread::sleep(SEND_INTERVAL);
            if let Some((from, body)) = self.datagrams.receive()
                && from == other
            {
                has_heard = true;
                is_heard = body == HEARD;
            }
        }
    }
}

/// Returns the links on which a connection is neither accepted nor refused. A link is left out if its address does
/// not exist yet.
pub fn unanswered(links: &[Ends]) -> Vec<Ends> {
    let is_unanswered =
        |ends: Ends| matches!(connect(ends), Some(Err(error)) if error.kind() != ErrorKind::ConnectionRefused);
    thread::scope(|scope| {
        let tests: Vec<_> = links.iter().map(|ends| (*ends, scope.spawn(move || is_unanswered(*ends)))).collect();
        tests.into_iter().filter_map(|(ends, test)| test.join().unwrap_or(false).then_some(ends)).collect()
    })
}

/// Returns `None` if this machine's address does not exist.
fn connect(ends: Ends) -> Option<io::Result<()>> {
    Some(bind(SocketAddr::new(ends.own.ip(), 0))?.connect_timeout(&ends.other.into(), TIMEOUT))
}

fn bind(address: SocketAddr) -> Option<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).ok()?;
    socket.set_reuse_address(true).ok()?;
    vrf::enter(&socket, address.ip()).ok()?;
    socket.bind(&address.into()).ok()?;
    Some(socket)
}

/// Describes what is blocked on a link.
pub fn blocked(ends: Ends, own: Outcome, other: Outcome) -> Vec<String> {
    let paths = [
        ("TCP", ends, own.connects),
        ("TCP", ends.reversed(), other.connects),
        ("UDP", ends, other.receives_datagrams),
        ("UDP", ends.reversed(), own.receives_datagrams),
    ];
    let failed = paths.into_iter().filter(|(.., is_open)| !is_open);
    failed
        .map(|(protocol, Ends { own, other }, _)| {
            format!("{protocol} port {} is blocked from {} to {}", other.port(), own.ip(), other.ip())
        })
        .collect()
}
