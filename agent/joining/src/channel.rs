//! An encrypted connection between two holders of the token: Noise NNpsk0 over TCP, with a timeout
//! on every operation.
//!
//! A message is sent in fragments, each encrypted as one frame. The first byte of a fragment
//! indicates whether another follows. The initiator's first fragment proves that it is live,
//! because an attacker who replays a handshake cannot read the response.

use std::{
    io::{self, Read, Write as _},
    net::TcpStream,
    time::{Duration, Instant},
};

use serde::Serialize;
use snow::{Builder, TransportState, params::NoiseParams};
use thiserror::Error;

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
const PROLOGUE: &[u8] = b"baton join 1";
/// A Curve25519 key and an authentication tag.
const HANDSHAKE_BYTES: usize = 48;
const TAG_BYTES: usize = 16;
/// The maximum payload of one fragment.
const FRAGMENT_BYTES: usize = 60_000;
const LAST: u8 = 0;
const MORE: u8 = 1;
/// The timeout for the handshake and for each write.
pub const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a connection ended.
#[derive(Debug, Error)]
pub enum ChannelError {
    /// The connection broke or timed out.
    #[error("the connection failed")]
    Io(#[from] io::Error),
    /// The peer does not know the secret, or its data was modified in transit.
    #[error("the peer does not have the same token")]
    Noise(#[from] snow::Error),
    /// The peer knows the secret but violates the protocol.
    #[error("the peer sent {0}")]
    Malformed(String),
}

/// A connection whose handshake is complete.
pub struct SecureStream {
    tcp: TcpStream,
    noise: TransportState,
}

fn builder(psk: &[u8; 32]) -> Result<Builder<'_>, snow::Error> {
    let params: NoiseParams = PATTERN.parse()?;
    Builder::new(params).psk(0, psk)?.prologue(PROLOGUE)
}

impl SecureStream {
    /// Performs the handshake as the initiator.
    ///
    /// # Errors
    /// Fails unless the peer proves within [`IO_TIMEOUT`] that it knows the secret.
    pub fn initiate(mut tcp: TcpStream, psk: &[u8; 32]) -> Result<Self, ChannelError> {
        tcp.set_write_timeout(Some(IO_TIMEOUT))?;
        let mut noise = builder(psk)?.build_initiator()?;
        let mut frame = [0; HANDSHAKE_BYTES];
        let length = noise.write_message(&[], &mut frame)?;
        write_frame(&mut tcp, &frame[..length])?;
        let response = read_frame(&mut tcp, HANDSHAKE_BYTES, Instant::now() + IO_TIMEOUT)?;
        noise.read_message(&response, &mut [0; HANDSHAKE_BYTES])?;
        Ok(Self { tcp, noise: noise.into_transport_mode()? })
    }

    /// Performs the handshake as the responder. Nothing is sent until the peer has proved that it
    /// knows the secret.
    ///
    /// # Errors
    /// Fails unless the peer proves it within [`IO_TIMEOUT`].
    pub fn accept(mut tcp: TcpStream, psk: &[u8; 32]) -> Result<Self, ChannelError> {
        tcp.set_write_timeout(Some(IO_TIMEOUT))?;
        let mut noise = builder(psk)?.build_responder()?;
        let request = read_frame(&mut tcp, HANDSHAKE_BYTES, Instant::now() + IO_TIMEOUT)?;
        noise.read_message(&request, &mut [0; HANDSHAKE_BYTES])?;
        let mut frame = [0; HANDSHAKE_BYTES];
        let length = noise.write_message(&[], &mut frame)?;
        write_frame(&mut tcp, &frame[..length])?;
        Ok(Self { tcp, noise: noise.into_transport_mode()? })
    }

    /// Sends a message.
    ///
    /// # Errors
    /// Fails if the connection breaks.
    pub fn send(&mut self, message: &impl Serialize) -> Result<(), ChannelError> {
        let text = serde_json::to_vec(message).map_err(|e| ChannelError::Malformed(e.to_string()))?;
        let mut fragments = text.chunks(FRAGMENT_BYTES).peekable();
        while let Some(fragment) = fragments.next() {
            let more_flag = if fragments.peek().is_some() { MORE } else { LAST };
            let mut frame = vec![0; 1 + fragment.len() + TAG_BYTES];
            let length = self.noise.write_message(&[&[more_flag], fragment].concat(), &mut frame)?;
            write_frame(&mut self.tcp, &frame[..length])?;
        }
        Ok(())
    }

    /// Receives a message of at most `max` bytes.
    ///
    /// # Errors
    /// Fails if the timeout expires or the message is longer.
    pub fn receive(&mut self, max: usize, timeout: Duration) -> Result<Vec<u8>, ChannelError> {
        let deadline = Instant::now() + timeout;
        let mut text = Vec::new();
        loop {
            let frame = read_frame(&mut self.tcp, usize::from(u16::MAX), deadline)?;
            let mut fragment = vec![0; frame.len()];
            let length = self.noise.read_message(&frame, &mut fragment)?;
            let Some((more_flag, fragment)) = fragment[..length].split_first() else {
                return Err(ChannelError::Malformed("an empty fragment".into()));
            };
            text.extend_from_slice(fragment);
            if text.len() > max {
                return Err(ChannelError::Malformed(format!("more than {max} bytes")));
            }
            if *more_flag == LAST {
                return Ok(text);
            }
        }
    }
}

fn write_frame(tcp: &mut TcpStream, frame: &[u8]) -> Result<(), ChannelError> {
    let length = u16::try_from(frame.len()).map_err(|_| ChannelError::Malformed("an oversized frame".into()))?;
    tcp.write_all(&[&length.to_be_bytes(), frame].concat())?;
    Ok(())
}

/// Reads a frame of at most `max` bytes. The deadline covers the whole frame, so a peer gains no
/// time by sending it byte by byte.
fn read_frame(tcp: &mut TcpStream, max: usize, deadline: Instant) -> Result<Vec<u8>, ChannelError> {
    let mut length = [0; 2];
    read_exact_before(tcp, &mut length, deadline)?;
    let length = usize::from(u16::from_be_bytes(length));
    if length > max {
        return Err(ChannelError::Malformed("an invalid handshake".into()));
    }
    let mut frame = vec![0; length];
    read_exact_before(tcp, &mut frame, deadline)?;
    Ok(frame)
}

fn read_exact_before(tcp: &mut TcpStream, bytes: &mut [u8], deadline: Instant) -> io::Result<()> {
    let mut filled = 0;
    while filled < bytes.len() {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        tcp.set_read_timeout(Some(remaining))?;
        match tcp.read(&mut bytes[filled..]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // read(2) reports a socket timeout as EAGAIN.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(io::ErrorKind::TimedOut.into()),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, thread};

    use super::*;

    fn pair(
        one: [u8; 32],
        other: [u8; 32],
    ) -> (Result<SecureStream, ChannelError>, Result<SecureStream, ChannelError>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let initiator = thread::spawn(move || SecureStream::initiate(TcpStream::connect(address).unwrap(), &one));
        let accepted = SecureStream::accept(listener.accept().unwrap().0, &other);
        // If the handshake failed, the responder's socket is closed, so the initiator returns too.
        (initiator.join().unwrap(), accepted)
    }

    #[test]
    fn messages_are_fragmented_and_size_limited() {
        let (one, other) = pair([7; 32], [7; 32]);
        let (mut one, mut other) = (one.unwrap(), other.unwrap());
        let text = "x".repeat(3 * FRAGMENT_BYTES + 5);
        let sent = text.clone();
        let sender = thread::spawn(move || {
            one.send(&sent).unwrap();
            one.send(&sent).unwrap();
            one
        });
        let got = other.receive(text.len() + 2, IO_TIMEOUT).unwrap();
        assert_eq!(serde_json::from_slice::<String>(&got).unwrap(), text);
        let error = other.receive(text.len(), IO_TIMEOUT).err().unwrap();
        assert!(matches!(error, ChannelError::Malformed(_)), "{error}");
        drop(sender.join().unwrap());
    }

    #[test]
    fn peer_with_the_wrong_secret_gets_no_reply() {
        let (one, other) = pair([7; 32], [8; 32]);
        assert!(matches!(other.err().unwrap(), ChannelError::Noise(_)));
        assert!(matches!(one.err().unwrap(), ChannelError::Io(_)), "the responder sends nothing");
    }
}
