//! Malformed input for a running agent: empty, truncated, oversized and random data over UDP, TCP
//! and Unix sockets.

use std::{
    io::{self, Read, Write},
    net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4, TcpStream, UdpSocket},
    os::unix::net::UnixStream,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use rand::{Rng, RngExt, rngs::SmallRng};
use socket2::{Domain, Socket, Type};

use crate::netns::NetNs;

/// How long to wait for a response or for the connection to close.
const TIMEOUT: Duration = Duration::from_millis(500);
/// Lengths near that of a heartbeat (72 bytes), near the Ethernet MTU, and one that needs several
/// IP fragments.
const LENGTHS: [usize; 12] = [0, 1, 8, 63, 64, 71, 72, 73, 144, 1_472, 1_473, 9_000];

/// Sends [`edge_case_datagrams`] from `source` in `ns`. Returns the number that were sent.
pub fn datagrams(ns: &NetNs, source: Ipv4Addr, target: Ipv4Addr, port: u16, random: &mut SmallRng) -> Result<u64> {
    send(ns, source, target, port, edge_case_datagrams(random))
}

/// Sends the given datagrams from `source` in `ns`. Returns the number that the kernel accepted.
pub fn send(ns: &NetNs, source: Ipv4Addr, target: Ipv4Addr, port: u16, payloads: Vec<Vec<u8>>) -> Result<u64> {
    ns.run(move || {
        let socket = UdpSocket::bind((source, 0)).with_context(|| format!("cannot send from {source}"))?;
        // An ICMP error or a full queue affects only one datagram.
        Ok(payloads.iter().filter(|p| socket.send_to(p, (target, port)).is_ok()).count() as u64)
    })?
}

/// Sends the datagrams repeatedly at full speed until a deadline. Returns the number that the
/// kernel accepted.
pub fn flood(
    ns: &NetNs,
    source: Ipv4Addr,
    target: Ipv4Addr,
    port: u16,
    payloads: Vec<Vec<u8>>,
    until: Instant,
) -> Result<u64> {
    ns.run(move || {
        let socket = UdpSocket::bind((source, 0)).with_context(|| format!("cannot send from {source}"))?;
        socket.connect((target, port))?;
        let mut sent = 0;
        while Instant::now() < until {
            sent += payloads.iter().filter(|p| socket.send(p).is_ok()).count() as u64;
        }
        Ok(sent)
    })?
}

/// Returns one random datagram for each of [`LENGTHS`].
pub fn edge_case_datagrams(random: &mut SmallRng) -> Vec<Vec<u8>> {
    LENGTHS.iter().map(|length| bytes(*length, random)).collect()
}

/// Opens one TCP connection from `source` in `ns` for each of the [`malformed_streams`].
pub fn connections(ns: &NetNs, source: Ipv4Addr, target: SocketAddr, random: &mut SmallRng) -> Result<()> {
    let payloads = malformed_streams(random);
    ns.run(move || {
        for payload in payloads {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.bind(&SocketAddr::from(SocketAddrV4::new(source, 0)).into())?;
            socket.set_write_timeout(Some(TIMEOUT))?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            // The agent is allowed to refuse the connection or to close it early.
            if socket.connect_timeout(&target.into(), TIMEOUT).is_ok() {
                let mut stream: TcpStream = socket.into();
                drop(stream.write_all(&payload));
                drop(stream.shutdown(Shutdown::Write));
                drop(read_until_closed(&mut stream));
            }
        }
        Ok(())
    })?
}

/// Opens one Unix socket connection for each of the [`malformed_streams`].
pub fn unix(path: &Path, random: &mut SmallRng) -> Result<()> {
    for payload in malformed_streams(random) {
        let mut stream = UnixStream::connect(path).context("cannot connect to the control socket")?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        drop(stream.write_all(&payload));
        drop(stream.shutdown(Shutdown::Write));
        drop(read_until_closed(&mut stream));
    }
    Ok(())
}

pub const LOOPBACK: Ipv4Addr = Ipv4Addr::LOCALHOST;

pub fn at(address: Ipv4Addr, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(address), port)
}

/// Reads until the peer closes the connection, up to 1 MiB.
fn read_until_closed(stream: &mut impl Read) -> io::Result<usize> {
    stream.take(1 << 20).read_to_end(&mut Vec::new())
}

/// Returns invalid input: nothing, random bytes, wrong length prefixes, partial requests and
/// unterminated lines.
fn malformed_streams(random: &mut SmallRng) -> Vec<Vec<u8>> {
    let mut huge = vec![0xff, 0xff];
    huge.extend(bytes(1 << 17, random));
    let mut short = vec![0x00, 0x30];
    short.extend(bytes(5, random));
    let mut lines = bytes(4_096, random);
    lines.push(b'\n');
    let length = random.random_range(1..512);
    vec![
        Vec::new(),
        vec![0],
        vec![0; 3],
        bytes(length, random),
        huge,
        short,
        lines,
        b"{\"request\":\"status\"".to_vec(),
        b"{\"request\":\"move\",\"group\":7}\n[]\nnull\n{}\n".to_vec(),
        vec![b'['; 4_000],
        b"GET /metrics HTTP/1.1\r\n".to_vec(),
        [b"GET /".to_vec(), vec![b'a'; 70_000], b" HTTP/1.1\r\n\r\n".to_vec()].concat(),
        b"POST /status HTTP/1.1\r\nHost: x\r\nContent-Length: 18446744073709551615\r\n\r\nx".to_vec(),
    ]
}

fn bytes(length: usize, random: &mut SmallRng) -> Vec<u8> {
    let mut bytes = vec![0; length];
    random.fill_bytes(&mut bytes);
    bytes
}
