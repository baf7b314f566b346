//! An encrypted connection between two who know the token's secret: Noise NNpsk0 over TCP, with a time limit on all that is waited for.
//!
//! A message goes in pieces, each a frame of the handshake's cipher; the first byte of a piece says whether another one follows. The
//! dialler's first piece proves that it is alive: a recorded handshake gets an answer that only its maker could read.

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
/// A Curve25519 key and a tag.
const HANDSHAKE_BYTES: usize = 48;
const TAG_BYTES: usize = 16;
/// The text of one piece.
const PIECE_BYTES: usize = 60_000;
const LAST: u8 = 0;
const MORE: u8 = 1;
/// How long a handshake may take, and one write.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// Why nothing more comes through a connection.
#[derive(Debug, Error)]
pub enum ChannelError {
    /// It broke, or took too long.
    #[error("the connection failed")]
    Io(#[from] io::Error),
    /// The other side does not know the secret, or somebody changed what it sent.
    #[error("the peer does not have the same token")]
    Noise(#[from] snow::Error),
    /// It holds the secret and speaks otherwise.
    #[error("the peer sent {0}")]
    Malformed(String),
}

/// The connection after its handshake.
pub struct SecureStream {
    tcp: TcpStream,
    noise: TransportState,
}

fn builder(psk: &[u8; 32]) -> Result<Builder<'_>, snow::Error> {
    let params: NoiseParams = PATTERN.parse()?;
    Builder::new(params).psk(0, psk)?.prologue(PROLOGUE)
}

impl SecureStream {
    /// The side that dialled.
    ///
    /// # Errors
    /// When the other side does not answer as one that knows the secret within [`PATIENCE`].
    pub fn dialled(mut tcp: TcpStream, psk: &[u8; 32]) -> Result<Self, ChannelError> {
        tcp.set_write_timeout(Some(PATIENCE))?;
        let mut noise = builder(psk)?.build_initiator()?;
        let mut frame = [0; HANDSHAKE_BYTES];
        let length = noise.write_message(&[], &mut frame)?;
        write_frame(&mut tcp, &frame[..length])?;
        let answer = read_frame(&mut tcp, HANDSHAKE_BYTES, Instant::now() + PATIENCE)?;
        noise.read_message(&answer, &mut [0; HANDSHAKE_BYTES])?;
        Ok(Self { tcp, noise: noise.into_transport_mode()? })
    }

    /// The side that listened. It says nothing before the other has proved that it knows the secret.
    ///
    /// # Errors
    /// When the other side does not prove it within [`PATIENCE`].
    pub fn accepted(mut tcp: TcpStream, psk: &[u8; 32]) -> Result<Self, ChannelError> {
        tcp.set_write_timeout(Some(PATIENCE))?;
        let mut noise = builder(psk)?.build_responder()?;
        let question = read_frame(&mut tcp, HANDSHAKE_BYTES, Instant::now() + PATIENCE)?;
        noise.read_message(&question, &mut [0; HANDSHAKE_BYTES])?;
        let mut frame = [0; HANDSHAKE_BYTES];
        let length = noise.write_message(&[], &mut frame)?;
        write_frame(&mut tcp, &frame[..length])?;
        Ok(Self { tcp, noise: noise.into_transport_mode()? })
    }

    /// Sends a message.
    ///
    /// # Errors
    /// When the connection breaks.
    pub fn send(&mut self, message: &impl Serialize) -> Result<(), ChannelError> {
        let text = serde_json::to_vec(message).map_err(|e| ChannelError::Malformed(e.to_string()))?;
        let mut pieces = text.chunks(PIECE_BYTES).peekable();
        while let Some(piece) = pieces.next() {
            let follows = if pieces.peek().is_some() { MORE } else { LAST };
            let mut frame = vec![0; 1 + piece.len() + TAG_BYTES];
            let length = self.noise.write_message(&[&[follows], piece].concat(), &mut frame)?;
            write_frame(&mut self.tcp, &frame[..length])?;
        }
        Ok(())
    }

    /// Waits for a message of at most `max` bytes, for at most `within`.
    ///
    /// # Errors
    /// When none comes, or a longer one.
    pub fn receive(&mut self, max: usize, within: Duration) -> Result<Vec<u8>, ChannelError> {
        let until = Instant::now() + within;
        let mut text = Vec::new();
        loop {
            let frame = read_frame(&mut self.tcp, usize::from(u16::MAX), until)?;
            let mut piece = vec![0; frame.len()];
            let length = self.noise.read_message(&frame, &mut piece)?;
            let Some((follows, piece)) = piece[..length].split_first() else {
                return Err(ChannelError::Malformed("an empty fragment".into()));
            };
            text.extend_from_slice(piece);
            if text.len() > max {
                return Err(ChannelError::Malformed(format!("more than {max} bytes")));
            }
            if *follows == LAST {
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

/// A frame of at most `max` bytes, whole before `until`: who sends it byte by byte gains no time.
fn read_frame(tcp: &mut TcpStream, max: usize, until: Instant) -> Result<Vec<u8>, ChannelError> {
    let mut length = [0; 2];
    fill(tcp, &mut length, until)?;
    let length = usize::from(u16::from_be_bytes(length));
    if length > max {
        return Err(ChannelError::Malformed("an invalid handshake".into()));
    }
    let mut frame = vec![0; length];
    fill(tcp, &mut frame, until)?;
    Ok(frame)
}

fn fill(tcp: &mut TcpStream, bytes: &mut [u8], until: Instant) -> io::Result<()> {
    let mut filled = 0;
    while filled < bytes.len() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        tcp.set_read_timeout(Some(left))?;
        match tcp.read(&mut bytes[filled..]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // What a time limit on a socket is called by read(2).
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
        let dialler = thread::spawn(move || SecureStream::dialled(TcpStream::connect(address).unwrap(), &one));
        let accepted = SecureStream::accepted(listener.accept().unwrap().0, &other);
        // Its end of the connection is closed if that failed.
        (dialler.join().unwrap(), accepted)
    }

    #[test]
    fn long_messages_pass_and_longer_ones_are_refused() {
        let (one, other) = pair([7; 32], [7; 32]);
        let (mut one, mut other) = (one.unwrap(), other.unwrap());
        let text = "x".repeat(3 * PIECE_BYTES + 5);
        let sent = text.clone();
        let sender = thread::spawn(move || {
            one.send(&sent).unwrap();
            one.send(&sent).unwrap();
            one
        });
        let got = other.receive(text.len() + 2, PATIENCE).unwrap();
        assert_eq!(serde_json::from_slice::<String>(&got).unwrap(), text);
        let error = other.receive(text.len(), PATIENCE).err().unwrap();
        assert!(matches!(error, ChannelError::Malformed(_)), "{error}");
        drop(sender.join().unwrap());
    }

    #[test]
    fn who_does_not_know_the_secret_learns_nothing() {
        let (one, other) = pair([7; 32], [8; 32]);
        assert!(matches!(other.err().unwrap(), ChannelError::Noise(_)));
        assert!(matches!(one.err().unwrap(), ChannelError::Io(_)), "not a byte comes back");
    }
}
