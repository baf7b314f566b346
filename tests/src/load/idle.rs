//! Connections that upgrade to another protocol and then stay idle, like a browser's WebSockets.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use super::{message, record::Reason};
use crate::netns::NetNs;

const TIMEOUT: Duration = Duration::from_secs(5);

/// A set of upgraded connections.
#[derive(Debug)]
pub struct IdleConnections {
    streams: Vec<TcpStream>,
}

impl IdleConnections {
    /// Opens `count` connections to `target` from `ns` sequentially, and upgrades them.
    pub fn open(ns: &NetNs, target: SocketAddr, count: usize) -> Result<Self> {
        let streams = ns.run(move || (0..count).map(|_| open(target)).collect::<Result<_>>())??;
        Ok(Self { streams })
    }

    /// Sets how long [`Self::exchange`] waits for each echo.
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.streams.iter().try_for_each(|stream| stream.set_read_timeout(Some(timeout)))
    }

    pub fn len(&self) -> usize {
        self.streams.len()
    }

    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Sends a distinct text on each connection and reads the echo. Returns the index and the
    /// reason of each failure.
    pub fn exchange(&mut self, text: &str) -> Vec<(usize, Reason)> {
        let numbered = self.streams.iter_mut().enumerate();
        let tried = numbered.map(|(n, stream)| (n, exchange(stream, &format!("{text} {n}"))));
        tried.filter_map(|(n, result)| result.err().map(|error| (n, Reason::of(&error)))).collect()
    }
}

fn open(target: SocketAddr) -> Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&target, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /chat HTTP/1.1\r\nHost: vip\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")?;
    let mut bytes = Vec::new();
    let head = loop {
        if let Some(head) = message::head(&bytes)? {
            break head;
        }
        // Read single bytes, because the data after the head belongs to the upgraded protocol.
        let mut byte = [0];
        stream.read_exact(&mut byte).context("no response to the upgrade request")?;
        bytes.extend(byte);
    };
    ensure!(head.status() == Some(101), "the upgrade was refused: {}", head.start);
    Ok(stream)
}

fn exchange(stream: &mut TcpStream, text: &str) -> io::Result<()> {
    stream.write_all(text.as_bytes())?;
    let mut response = vec![0; text.len()];
    stream.read_exact(&mut response).map_err(|error| match error.kind() {
        // A read timeout is reported as `WouldBlock`.
        io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
        _ => error,
    })?;
    if response == text.as_bytes() { Ok(()) } else { Err(message::invalid_data("the echo does not match")) }
}
