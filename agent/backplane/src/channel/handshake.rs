//! The Noise handshake (NNpsk0), in which both sides identify themselves and prove that they have
//! the cluster key.
//!
//! The initiator then sends a third, empty frame, so that a replayed first message cannot establish
//! a connection.

use blake2::{
    Blake2sMac,
    digest::{FixedOutput, KeyInit, Update, consts::U32},
};
use snow::{Builder, HandshakeState, StatelessTransportState, params::NoiseParams};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::limits::TAG_BYTES;
use baton_types::ids::{Incarnation, VoterId};

const PATTERN: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
const PROLOGUE: &[u8] = b"baton rpc";
/// The protocol version. Increment it for incompatible changes.
pub(super) const PROTOCOL: u16 = 1;
const HELLO_BYTES: usize = 21;
/// The size of a handshake message: a Curve25519 key, the hello and its tag.
const HANDSHAKE_BYTES: usize = 32 + HELLO_BYTES + TAG_BYTES;

#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("connection lost during the handshake")]
    Io(#[from] std::io::Error),
    #[error("the peer has a different cluster key or is not a Baton agent")]
    Noise(#[from] snow::Error),
    #[error("the peer sent an invalid handshake")]
    Malformed,
    #[error(
        "the peer uses protocol version {theirs}, but this agent uses {PROTOCOL}; run the same version on \
             all members"
    )]
    Protocol { theirs: u16 },
    #[error("the peer belongs to another cluster that uses the same key; give each cluster its own key")]
    Cluster,
    #[error("expected {} at this address, but {} responded; compare the backplane addresses in the configuration \
             files", .expected.name(), .theirs.name())]
    Voter { expected: VoterId, theirs: VoterId },
}

/// The identity that each side sends in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub cluster: u64,
    pub from: VoterId,
    pub to: VoterId,
    pub link: u8,
    pub incarnation: Incarnation,
}

impl Hello {
    fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut bytes = [0; HELLO_BYTES];
        bytes[..2].copy_from_slice(&PROTOCOL.to_le_bytes());
        bytes[2..10].copy_from_slice(&self.cluster.to_le_bytes());
        bytes[10] = self.from.0;
        bytes[11] = self.to.0;
        bytes[12] = self.link;
        bytes[13..].copy_from_slice(&self.incarnation.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<Self, HandshakeError> {
        // The version comes first, so that a mismatch can be reported even if the rest of the
        // layout changes.
        let version: [u8; 2] = bytes.get(..2).and_then(|b| b.try_into().ok()).ok_or(HandshakeError::Malformed)?;
        let theirs = u16::from_le_bytes(version);
        if theirs != PROTOCOL {
            return Err(HandshakeError::Protocol { theirs });
        }
        let bytes: [u8; HELLO_BYTES] = bytes.try_into().map_err(|_| HandshakeError::Malformed)?;
        let field = |at: usize| {
            let mut field = [0; 8];
            field.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(field)
        };
        Ok(Self {
            cluster: field(2),
            from: VoterId(bytes[10]),
            to: VoterId(bytes[11]),
            link: bytes[12],
            incarnation: field(13),
        })
    }
}

/// The values that both sides derive from the cluster key and name.
#[derive(Clone)]
pub(super) struct Secret {
    psk: [u8; 32],
    /// A keyed hash of the cluster name.
    pub cluster: u64,
}

impl Secret {
    /// Derives the pre-shared key from the cluster key. The domain string separates it from the
    /// heartbeat key.
    pub fn new(cluster_key: &[u8], cluster: &str) -> Self {
        let psk = derive(cluster_key, b"baton rpc psk 1", b"");
        let name = derive(cluster_key, b"baton rpc name 1", cluster.as_bytes());
        let mut field = [0; 8];
        field.copy_from_slice(&name[..8]);
        Self { psk, cluster: u64::from_le_bytes(field) }
    }

    fn builder(&self) -> Result<Builder<'_>, HandshakeError> {
        let params: NoiseParams = PATTERN.parse()?;
        Ok(Builder::new(params).psk(0, &self.psk)?.prologue(PROLOGUE)?)
    }
}

/// Computes BLAKE2s over `domain` and `data`, keyed with the digest of the cluster key, which may
/// have any length.
fn derive(cluster_key: &[u8], domain: &[u8], data: &[u8]) -> [u8; 32] {
    use blake2::{Blake2s256, Digest};
    let key = Blake2s256::digest(cluster_key);
    let mut mac = <Blake2sMac<U32> as KeyInit>::new(&key);
    Update::update(&mut mac, &(domain.len() as u64).to_le_bytes());
    Update::update(&mut mac, domain);
    Update::update(&mut mac, data);
    mac.finalize_fixed().into()
}

/// Performs the initiator's side of the handshake.
pub(super) async fn initiate(
    stream: &mut TcpStream,
    secret: &Secret,
    hello: Hello,
) -> Result<(StatelessTransportState, Hello), HandshakeError> {
    let mut noise = secret.builder()?.build_initiator()?;
    write(stream, &mut noise, &hello).await?;
    let theirs = read(stream, &mut noise).await?;
    check_hello(&theirs, &hello)?;
    if theirs.from != hello.to {
        return Err(HandshakeError::Voter { expected: hello.to, theirs: theirs.from });
    }
    let transport = noise.into_stateless_transport_mode()?;
    let mut confirmation = [0; TAG_BYTES];
    transport.write_message(0, &[], &mut confirmation)?;
    write_frame(stream, &confirmation).await?;
    Ok((transport, theirs))
}

/// Performs the responder's side of the handshake. `make_hello` receives the initiator's hello and
/// the secret that the initiator used.
pub(super) async fn respond(
    stream: &mut TcpStream,
    secrets: &[Secret],
    make_hello: impl FnOnce(&Hello, &Secret) -> Hello,
) -> Result<(StatelessTransportState, Hello), HandshakeError> {
    let mut message = [0; HANDSHAKE_BYTES];
    read_frame(stream, &mut message).await?;
    let (mut noise, theirs, secret) = open_with_any_secret(secrets, &message)?;
    let hello = make_hello(&theirs, secret);
    check_hello(&theirs, &hello)?;
    write(stream, &mut noise, &hello).await?;
    let transport = noise.into_stateless_transport_mode()?;
    let mut confirmation = [0; TAG_BYTES];
    read_frame(stream, &mut confirmation).await?;
    transport.read_message(0, &confirmation, &mut [])?;
    Ok((transport, theirs))
}

/// Decrypts the initiator's first message with the first secret that fits.
fn open_with_any_secret<'a>(
    secrets: &'a [Secret],
    message: &[u8; HANDSHAKE_BYTES],
) -> Result<(HandshakeState, Hello, &'a Secret), HandshakeError> {
    let mut failed = HandshakeError::Malformed;
    for secret in secrets {
        let mut noise = secret.builder()?.build_responder()?;
        match open(message, &mut noise) {
            Ok(theirs) => return Ok((noise, theirs, secret)),
            // Try the next secret only after a decryption failure. Otherwise its error would hide
            // the real cause.
            Err(error @ HandshakeError::Noise(_)) => failed = error,
            Err(error) => return Err(error),
        }
    }
    Err(failed)
}

fn check_hello(theirs: &Hello, mine: &Hello) -> Result<(), HandshakeError> {
    if theirs.cluster != mine.cluster {
        return Err(HandshakeError::Cluster);
    }
    if theirs.to != mine.from {
        return Err(HandshakeError::Voter { expected: theirs.to, theirs: mine.from });
    }
    Ok(())
}

async fn write(stream: &mut TcpStream, noise: &mut HandshakeState, hello: &Hello) -> Result<(), HandshakeError> {
    let mut message = [0; HANDSHAKE_BYTES];
    let length = noise.write_message(&hello.encode(), &mut message)?;
    write_frame(stream, &message[..length]).await
}

async fn read(stream: &mut TcpStream, noise: &mut HandshakeState) -> Result<Hello, HandshakeError> {
    let mut message = [0; HANDSHAKE_BYTES];
    read_frame(stream, &mut message).await?;
    open(&message, noise)
}

fn open(message: &[u8; HANDSHAKE_BYTES], noise: &mut HandshakeState) -> Result<Hello, HandshakeError> {
    let mut payload = [0; HANDSHAKE_BYTES];
    let length = noise.read_message(message, &mut payload)?;
    Hello::decode(&payload[..length])
}

async fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> Result<(), HandshakeError> {
    let length = u16::try_from(frame.len()).map_err(|_| HandshakeError::Malformed)?;
    let mut bytes = Vec::with_capacity(2 + frame.len());
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(frame);
    stream.write_all(&bytes).await?;
    Ok(())
}

/// Reads a frame of exactly the expected length. All handshake frames have a fixed size.
async fn read_frame(stream: &mut TcpStream, frame: &mut [u8]) -> Result<(), HandshakeError> {
    if usize::from(stream.read_u16().await?) != frame.len() {
        return Err(HandshakeError::Malformed);
    }
    stream.read_exact(frame).await?;
    Ok(())
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("hello", |bytes| drop(Hello::decode(bytes)));

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello { cluster: 9, from: VoterId(1), to: VoterId(2), link: 1, incarnation: 77 }
    }

    #[test]
    fn hello_round_trips() {
        assert_eq!(Hello::decode(&hello().encode()).expect("valid"), hello());
    }

    #[test]
    fn version_mismatch_is_reported() {
        let mut bytes = hello().encode();
        bytes[0] = 200;
        assert!(matches!(Hello::decode(&bytes), Err(HandshakeError::Protocol { theirs: 200 })));
        assert!(matches!(Hello::decode(&[1, 0, 3]), Err(HandshakeError::Malformed)));
    }

    #[test]
    fn secrets_depend_on_key_and_cluster_name() {
        let a = Secret::new(b"key", "one");
        let b = Secret::new(b"key", "two");
        let c = Secret::new(b"other", "one");
        assert_eq!(a.psk, b.psk);
        assert_ne!(a.cluster, b.cluster);
        assert_ne!(a.psk, c.psk);
        assert_ne!(a.cluster, c.cluster);
    }
}
