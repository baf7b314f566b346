//! One non-blocking connection of the load, with at most one outstanding request.

use std::{
    io::{self, Read, Write},
    net::SocketAddr,
};

use baton_types::ids::Nanos;
use mio::{Interest, Registry, Token, net::TcpStream};

use super::super::{
    message::{self, invalid_data},
    record::{Kind, UNKNOWN_NODE},
};

/// The size of the read buffer. The load's responses are much shorter.
const READ_BYTES: usize = 4096;

/// The result of polling a connection.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The connection would block.
    Nothing,
    /// The connection has been established.
    Opened,
    /// A response arrived from this node. The flag is set if it had `Connection: close`.
    Answered(u8, bool),
    /// The server closed the connection gracefully with no request outstanding.
    Closed,
}

#[derive(Debug)]
pub(super) struct Connection {
    stream: TcpStream,
    pub(super) kind: Kind,
    /// The index of a persistent connection.
    pub(super) slot: usize,
    pub(super) established: bool,
    /// The time at which the outstanding request was sent, or at which connect(2) was called for a
    /// new connection.
    pub(super) began: Nanos,
    /// Whether the server has sent `Connection: close`.
    pub(super) closing: bool,
    /// The text that the response must echo. It is empty if no request is outstanding.
    echo_text: String,
    output: Vec<u8>,
    input: Vec<u8>,
}

impl Connection {
    pub(super) fn connect(
        registry: &Registry,
        token: Token,
        target: SocketAddr,
        kind: Kind,
        slot: usize,
        now: Nanos,
    ) -> io::Result<Self> {
        let mut stream = TcpStream::connect(target)?;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let (echo_text, output, input) = (String::new(), Vec::new(), Vec::new());
        Ok(Self { stream, kind, slot, established: false, began: now, closing: false, echo_text, output, input })
    }

    pub(super) fn awaits_response(&self) -> bool {
        !self.echo_text.is_empty()
    }

    /// Sends a request whose response must contain `echo_text`.
    pub(super) fn send_request(&mut self, echo_text: String, close: bool, now: Nanos) -> io::Result<()> {
        let end = if close { "Connection: close\r\n" } else { "" };
        self.output = format!("GET /echo/{echo_text} HTTP/1.1\r\nHost: vip\r\n{end}\r\n").into_bytes();
        self.echo_text = echo_text;
        if self.kind == Kind::Persistent {
            self.began = now;
        }
        self.write()
    }

    fn write(&mut self) -> io::Result<()> {
        while self.established && !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Makes as much progress as possible without blocking.
    pub(super) fn poll(&mut self) -> io::Result<Progress> {
        if !self.established {
            if let Some(error) = self.stream.take_error()? {
                return Err(error);
            }
            match self.stream.peer_addr() {
                Ok(_) => {
                    self.established = true;
                    self.stream.set_nodelay(true)?;
                    return Ok(Progress::Opened);
                }
                Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(Progress::Nothing),
                Err(error) => return Err(error),
            }
        }
        self.write()?;
        let mut buffer = [0; READ_BYTES];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => {
                    return if self.awaits_response() {
                        Err(io::ErrorKind::UnexpectedEof.into())
                    } else {
                        Ok(Progress::Closed)
                    };
                }
                Ok(count) => {
                    self.input.extend_from_slice(&buffer[..count]);
                    if let Some(progress) = self.parse_response()? {
                        return Ok(progress);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Progress::Nothing),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Parses and verifies the response once it is complete.
    fn parse_response(&mut self) -> io::Result<Option<Progress>> {
        if !self.awaits_response() {
            return Err(invalid_data("unexpected data with no request outstanding"));
        }
        let Some(head) = message::head(&self.input)? else { return Ok(None) };
        let length = head
            .length
            .and_then(|l| usize::try_from(l).ok())
            .ok_or_else(|| invalid_data("the response has no Content-Length"))?;
        if self.input.len() < head.bytes + length {
            return Ok(None);
        }
        let body = std::str::from_utf8(&self.input[head.bytes..head.bytes + length])
            .map_err(|_| invalid_data("the body is not valid UTF-8"))?;
        let (node, text) = body.split_once(' ').ok_or_else(|| invalid_data("the response does not identify a node"))?;
        if head.status() != Some(200) || text != self.echo_text || self.input.len() > head.bytes + length {
            return Err(invalid_data("the response does not match the request"));
        }
        let by = node.parse().unwrap_or(UNKNOWN_NODE);
        self.closing = head.close;
        self.echo_text.clear();
        self.input.clear();
        Ok(Some(Progress::Answered(by, head.close)))
    }

    /// Removes the socket from the registry. Dropping it then closes it, gracefully if no data is
    /// unread.
    pub(super) fn deregister(&mut self, registry: &Registry) {
        // The registration may already have been removed with the socket.
        registry.deregister(&mut self.stream).ok();
    }
}
