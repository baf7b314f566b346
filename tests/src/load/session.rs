//! A persistent connection that a test drives directly, with precisely timed requests and uploads.

use std::{
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use baton_host::clock;
use baton_types::ids::Nanos;
use socket2::{Domain, Socket, Type};

use super::{
    message::{self, invalid_data},
    pattern, receive,
};
use crate::netns::NetNs;

const TIMEOUT: Duration = Duration::from_secs(20);
const CHUNK: usize = 256 * 1024;

/// A connection to the load's server, or to a proxy in front of it.
#[derive(Debug)]
pub struct HttpSession {
    stream: TcpStream,
    requests: u64,
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EchoResponse {
    /// The time from sending the request to the end of the response.
    pub took_ns: Nanos,
    /// The index of the node that responded.
    pub by: usize,
}

impl HttpSession {
    /// Connects from `ns`.
    pub fn open(ns: &NetNs, target: SocketAddr) -> Result<Self> {
        Self::open_from(ns, 0, target)
    }

    /// Connects from the given local port, or from any port if it is 0.
    pub fn open_from(ns: &NetNs, port: u16, target: SocketAddr) -> Result<Self> {
        let stream = ns.run(move || connect(port, target))?;
        let stream = stream.with_context(|| format!("cannot connect to {target} from port {port}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self { stream, requests: 0 })
    }

    /// Sends a short request and verifies the response.
    pub fn request(&mut self) -> Result<EchoResponse> {
        self.requests += 1;
        let request = format!("GET /echo/{} HTTP/1.1\r\nHost: vip\r\n\r\n", self.requests);
        let began = clock::now();
        self.stream.write_all(request.as_bytes()).context("cannot send the request")?;
        let body = self.read_body()?;
        let took_ns = clock::now().saturating_sub(began);
        let (by, text) = body.split_once(' ').context("the response does not identify a node")?;
        ensure!(text == self.requests.to_string(), "the response does not match the request: {body}");
        Ok(EchoResponse { took_ns, by: by.parse()? })
    }

    /// Uploads `bytes` bytes, which the server verifies. Returns the time until the server had
    /// received them all.
    pub fn upload(&mut self, bytes: u64) -> Result<Nanos> {
        let request = format!("PUT /bulk/{bytes} HTTP/1.1\r\nHost: vip\r\nContent-Length: {bytes}\r\n\r\n");
        let began = clock::now();
        self.stream.write_all(request.as_bytes()).context("cannot start the upload")?;
        let mut offset = 0;
        while offset < bytes {
            let limit = CHUNK.min(usize::try_from(bytes - offset).unwrap_or(CHUNK));
            let chunk = pattern::slice(offset, limit);
            self.stream.write_all(chunk).context("the upload was interrupted")?;
            offset += chunk.len() as u64;
        }
        let verdict = self.read_body()?;
        ensure!(verdict.ends_with(" same"), "the service received corrupted data: {verdict}");
        Ok(clock::now().saturating_sub(began))
    }

    /// Reads a response and returns its body.
    fn read_body(&mut self) -> Result<String> {
        let (head, mut body) = read_head(&mut self.stream).context("no response")?;
        let length = head.length.context("the response has no Content-Length")?;
        while (body.len() as u64) < length {
            let mut more = [0; 1024];
            let count = receive(&mut self.stream, &mut more).context("the response was interrupted")?;
            ensure!(count > 0, "the response is truncated");
            body.extend_from_slice(&more[..count]);
        }
        Ok(String::from_utf8(body)?)
    }
}

fn connect(port: u16, target: SocketAddr) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    if port != 0 {
        let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::new(any, port).into())?;
    }
    socket.connect_timeout(&target.into(), TIMEOUT)?;
    Ok(socket.into())
}

/// Reads the head of a response, which must have status 200. Also returns the part of the body that
/// arrived with it.
pub(super) fn read_head(stream: &mut TcpStream) -> io::Result<(message::Head, Vec<u8>)> {
    let mut bytes = Vec::new();
    loop {
        if let Some(head) = message::head(&bytes)? {
            if head.status() != Some(200) {
                return Err(invalid_data("the status is not 200"));
            }
            let body = bytes.split_off(head.bytes);
            return Ok((head, body));
        }
        let mut more = [0; 4096];
        match receive(stream, &mut more)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => bytes.extend_from_slice(&more[..count]),
        }
    }
}
