//! Sends an ICMP echo request (RFC 792, RFC 4443) and waits for the reply.
//!
//! This uses a raw socket, or a datagram socket if raw sockets are not permitted (see
//! `ping_group_range` in icmp(7)).

use std::{
    io,
    net::{IpAddr, UdpSocket},
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};

use etherparse::checksum::Sum16BitWords;
use socket2::{Domain, Protocol, Socket, Type};

use baton_host::clock;

const PAYLOAD_BYTES: usize = 16;
/// The maximum size of a reply: an IPv4 header with options, the ICMP header and the payload.
const REPLY_BYTES_MAX: usize = 60 + 8 + PAYLOAD_BYTES;

/// Sends one echo request, through `interface` if one is given, and waits for the reply without a
/// timeout.
///
/// # Errors
/// Fails if the socket cannot be opened, or if sending or receiving fails.
pub async fn ping(address: IpAddr, interface: Option<&str>) -> io::Result<()> {
    let (socket, raw) = open(address, interface)?;
    socket.connect((address, 0))?;
    exchange(address, (socket, raw)).await.map(drop)
}

/// Like [`ping`], but returns false if a router replies that it has no route to the address.
pub async fn has_route(address: IpAddr) -> io::Result<bool> {
    exchange(address, open(address, None)?).await
}

async fn exchange(address: IpAddr, (socket, raw): (UdpSocket, bool)) -> io::Result<bool> {
    static SEQUENCE: AtomicU16 = AtomicU16::new(0);
    let sequence = SEQUENCE.fetch_add(1, Relaxed);
    let mut payload = [0; PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&clock::now().to_ne_bytes());
    payload[8..12].copy_from_slice(&std::process::id().to_ne_bytes());
    payload[12..14].copy_from_slice(&sequence.to_ne_bytes());
    // tokio's `UdpSocket` works with any message-oriented socket.
    let socket = tokio::net::UdpSocket::from_std(socket)?;
    let request = echo_request(address, sequence, &payload);
    socket.send_to(&request, (address, 0)).await?;
    let mut bytes = [0; REPLY_BYTES_MAX];
    loop {
        let length = socket.recv(&mut bytes).await?;
        let message = bytes.get(..length).unwrap_or_default();
        if is_echo_reply(message, address, raw, &payload) {
            return Ok(true);
        }
        if raw && is_no_route(message, address, &request) {
            return Ok(false);
        }
    }
}

fn open(address: IpAddr, interface: Option<&str>) -> io::Result<(UdpSocket, bool)> {
    let (domain, protocol) = match address {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let (socket, raw) = match Socket::new(domain, Type::RAW, Some(protocol)) {
        Ok(socket) => (socket, true),
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            (Socket::new(domain, Type::DGRAM, Some(protocol))?, false)
        }
        Err(e) => return Err(e),
    };
    socket.set_nonblocking(true)?;
    if let Some(interface) = interface {
        socket.bind_device(Some(interface.as_bytes()))?;
    }

    Ok((socket.into(), raw))
}

fn echo_request(address: IpAddr, sequence: u16, payload: &[u8; PAYLOAD_BYTES]) -> Vec<u8> {
    let mut message = vec![if address.is_ipv4() { 8 } else { 128 }, 0, 0, 0];
    // A datagram socket overwrites the identifier, so replies are matched by their payload.
    message.extend([0xba, 0x70]);
    message.extend(sequence.to_be_bytes());
    message.extend(payload);
    // The kernel computes the ICMPv6 checksum, which includes the addresses.
    if address.is_ipv4() {
        let sum = Sum16BitWords::new().add_slice(&message).ones_complement().to_ne_bytes();
        message[2..4].copy_from_slice(&sum);
    }
    message
}

fn is_echo_reply(message: &[u8], address: IpAddr, raw: bool, payload: &[u8; PAYLOAD_BYTES]) -> bool {
    // A raw IPv4 socket also returns the IP header.
    let header = if raw && address.is_ipv4() { message.first().map_or(0, |b| usize::from(b & 0xf) * 4) } else { 0 };
    let Some(message) = message.get(header..) else { return false };
    let reply_type = if address.is_ipv4() { 0 } else { 129 };
    message.first() == Some(&reply_type) && message.get(8..8 + PAYLOAD_BYTES) == Some(payload)
}

/// Whether a message says that the request's network is unreachable. A firewall uses other codes.
fn is_no_route(message: &[u8], address: IpAddr, request: &[u8]) -> bool {
    let (start, kind, quoted_header) = if address.is_ipv4() { (20, 3, 20) } else { (0, 1, 40) };
    let identifier = start + 8 + quoted_header + 4;
    message.get(start..start + 2) == Some(&[kind, 0]) && message.get(identifier..identifier + 4) == request.get(4..8)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("ping", |bytes| {
    for address in [IpAddr::from([127, 0, 0, 1]), IpAddr::from([0; 16])] {
        is_echo_reply(bytes, address, true, &[0; PAYLOAD_BYTES]);
        is_no_route(bytes, address, &[0; 8]);
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_checksum_is_valid_and_only_the_matching_reply_is_accepted() {
        let (v4, v6): (IpAddr, IpAddr) = ("127.0.0.1".parse().unwrap(), "::1".parse().unwrap());
        let payload = *b"sixteen bytes of";
        let sent = echo_request(v4, 7, &payload);
        assert_eq!(sent[..8], [8, 0, 0xc4, 0xbe, 0xba, 0x70, 0, 7]);
        let mut reply = sent.clone();
        reply[0] = 0;
        assert!(is_echo_reply(&reply, v4, false, &payload));
        assert!(!is_echo_reply(&sent, v4, false, &payload), "loopback shows the request, too");
        let mut with_header = vec![0x45; 20];
        with_header.extend(&reply);
        assert!(is_echo_reply(&with_header, v4, true, &payload) && !is_echo_reply(&with_header, v4, false, &payload));
        assert!(!is_echo_reply(&reply, v4, false, b"other ping bytes"));
        let mut reply = echo_request(v6, 7, &payload);
        reply[0] = 129;
        assert!(is_echo_reply(&reply, v6, true, &payload));
        for short in [&[][..], &[0], &[0x4f; 3]] {
            assert!(!is_echo_reply(short, v4, true, &payload));
        }
    }
}
