//! The service of a site, which names its node and then echoes, and its clients' connections.

use std::{
    io::{self, Read as _, Write as _},
    net::{IpAddr, Ipv6Addr, TcpListener, TcpStream},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use socket2::SockRef;

use super::Client;
use crate::{netns::NetNs, oracle::Sampler};

pub const PORT: u16 = 7012;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_500);
const ECHO_TIMEOUT: Duration = Duration::from_secs(20);
/// Several packets of full size.
const MESSAGE: [u8; 8_000] = [b'x'; 8_000];

/// Accepts connections until it is dropped.
pub struct Server {
    _acceptor: Sampler<()>,
}

impl Server {
    pub fn start(ns: &NetNs, node: u8) -> Result<Self> {
        let listener = ns.run(|| TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT)))??;
        SockRef::from(&listener).set_read_timeout(Some(Duration::from_millis(100)))?;
        Ok(Self { _acceptor: Sampler::start(ns, Duration::ZERO, move || accept(&listener, node).ok())? })
    }
}

/// Runs the service in a guest.
pub fn serve_forever(node: u8) -> Result<()> {
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT))?;
    loop {
        accept(&listener, node)?;
    }
}

fn accept(listener: &TcpListener, node: u8) -> io::Result<()> {
    let (stream, _) = listener.accept()?;
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    thread::spawn(move || (&stream).write_all(&[node]).and_then(|()| io::copy(&mut &stream, &mut &stream)));
    Ok(())
}

pub struct Connection {
    client: String,
    stream: TcpStream,
    /// The node that serves the connection.
    pub node: usize,
}

impl Connection {
    pub fn open(client: &Client, to: IpAddr) -> Result<Self> {
        let open = move || -> io::Result<(TcpStream, u8)> {
            let mut stream = TcpStream::connect_timeout(&(to, PORT).into(), CONNECT_TIMEOUT)?;
            let mut node = [0];
            stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            stream.read_exact(&mut node)?;
            stream.set_read_timeout(Some(ECHO_TIMEOUT))?;
            Ok((stream, node[0]))
        };
        let (stream, node) = client.ns.run(open)?.with_context(|| format!("{} cannot connect to {to}", client.name))?;
        Ok(Self { client: client.name.clone(), stream, node: node.into() })
    }

    pub fn send(&mut self) -> Result<()> {
        self.stream.write_all(&MESSAGE).with_context(|| format!("the connection of {} broke", self.client))
    }

    /// Waits for the echo of [`Self::send`].
    pub fn receive(&mut self) -> Result<()> {
        let mut echo = [0; MESSAGE.len()];
        self.stream.read_exact(&mut echo).with_context(|| format!("the connection of {} broke", self.client))?;
        ensure!(echo == MESSAGE, "the data of {} was changed", self.client);
        Ok(())
    }

    pub fn exchange(&mut self) -> Result<()> {
        self.send()?;
        self.receive()
    }
}
