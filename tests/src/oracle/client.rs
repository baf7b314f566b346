//! A TCP client that connects to the VIP continuously, and a server on each node that names its
//! node.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use anyhow::Result;
use baton_host::clock;
use baton_types::ids::Nanos;
use socket2::SockRef;

use super::Sampler;
use crate::topology::{Lab, VIP4};

const PORT: u16 = 7011;
/// The pause between two connections.
const PAUSE: Duration = Duration::from_millis(20);
/// The timeout of one attempt. It is shorter than TCP's retransmission of a SYN, which would hide
/// short outages.
const TIMEOUT: Duration = Duration::from_millis(100);

/// The client and its servers. Each sample is the position of the node that served a connection.
pub struct Client {
    attempts: Sampler<Option<usize>>,
    _servers: Vec<Sampler<()>>,
}

impl Client {
    /// Starts the servers and the client.
    pub fn start(lab: &Lab) -> Result<Self> {
        let mut servers = Vec::new();
        for (machine, node) in lab.nodes.iter().zip(0u8..) {
            let listener = machine.ns.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)))??;
            SockRef::from(&listener).set_read_timeout(Some(TIMEOUT))?;
            servers.push(Sampler::start(&machine.ns, Duration::ZERO, move || {
                // The client notices a connection that fails.
                listener.accept().and_then(|(mut stream, _)| stream.write_all(&[node])).ok();
                None
            })?);
        }
        Ok(Self { attempts: Sampler::start(&lab.client()?.ns, PAUSE, || Some(connect().ok()))?, _servers: servers })
    }

    /// The attempts that completed within a period.
    pub fn attempts(&self, from: Nanos, to: Nanos) -> Vec<(Nanos, Option<usize>)> {
        self.attempts.between(from, to)
    }

    /// The start and the length of the longest period without a successful connection since `from`.
    pub fn longest_outage(&self, from: Nanos) -> (Nanos, Nanos) {
        let now = clock::now();
        let served = self.attempts(from, now).into_iter().filter(|(_, node)| node.is_some()).map(|(at, _)| at);
        let instants: Vec<Nanos> = [from].into_iter().chain(served).chain([now]).collect();
        instants
            .windows(2)
            .map(|pair| (pair[0], pair[1] - pair[0]))
            .max_by_key(|(_, length)| *length)
            .unwrap_or((from, 0))
    }

    /// Discards the samples before an instant.
    pub fn forget(&self, before: Nanos) {
        self.attempts.forget(before);
    }
}

fn connect() -> std::io::Result<usize> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::from((VIP4, PORT)), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // A reset leaves no socket in TIME_WAIT.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    let mut node = [0];
    stream.read_exact(&mut node)?;
    Ok(usize::from(node[0]))
}
