//! Encrypted datagrams that wait in their socket until the receiver looks for them, and so wake none of its threads.
//!
//! They go to the heartbeat port, which firewalls allow. They come from the next higher port, so that the kernel
//! can tell them from all that the receiver waits for. They can be lost, reordered or replayed.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, UdpSocket},
};

use baton_netlink::side::Kind;
use baton_types::ids::VoterId;

use crate::{cipher::Cipher, tunnel::connect_shared};

const DATAGRAM_BYTES_MAX: usize = 1_280;
/// The most datagrams that one call reads from a socket.
const BURST_MAX: usize = 512;

/// A peer, this member's heartbeat address on a link, and the peer's.
pub type Path = (VoterId, SocketAddr, SocketAddr);

pub struct QuietSockets {
    me: VoterId,
    cipher: Cipher,
    sockets: BTreeMap<Path, Sockets>,
}

struct Sockets {
    outgoing: UdpSocket,
    incoming: UdpSocket,
}

impl QuietSockets {
    pub fn new(me: VoterId, keys: &[[u8; 32]]) -> io::Result<Self> {
        Ok(Self { me, cipher: Cipher::new(Kind::Quiet, keys)?, sockets: BTreeMap::new() })
    }

    /// Keeps sockets for exactly these paths. The next call tries again to open those that fail.
    pub fn connect(&mut self, paths: &[Path]) {
        self.sockets.retain(|path, _| paths.contains(path));
        for path @ &(_, local, peer) in paths {
            if !self.sockets.contains_key(path)
                && let Ok(outgoing) = connect_shared(source(local), peer)
                && let Ok(incoming) = connect_shared(local, source(peer))
            {
                self.sockets.insert(*path, Sockets { outgoing, incoming });
            }
        }
    }

    /// Returns whether the message has left.
    pub fn send(&mut self, path: Path, body: &[u8]) -> bool {
        let mut message = [&[self.me.0, path.0.0], body].concat();
        let (Some(sockets), Some(())) = (self.sockets.get(&path), self.cipher.seal(&mut message)) else { return false };
        sockets.outgoing.send(&[&Kind::Quiet.header()[..], &message].concat()).is_ok()
    }

    /// Returns the authentic messages that have arrived, with their senders.
    pub fn receive(&self) -> Vec<(VoterId, Vec<u8>)> {
        let (mut messages, mut datagram) = (Vec::new(), [0; DATAGRAM_BYTES_MAX]);
        for ((peer, ..), sockets) in &self.sockets {
            for _ in 0..BURST_MAX {
                let Ok(length) = sockets.incoming.recv(&mut datagram) else { break };
                messages.extend(self.open(*peer, &datagram[..length]).map(|body| (*peer, body)));
            }
        }
        messages
    }

    fn open(&self, peer: VoterId, datagram: &[u8]) -> Option<Vec<u8>> {
        let mut message = datagram.strip_prefix(&Kind::Quiet.header())?.to_vec();
        self.cipher.open(&mut message)?;
        Some(message.strip_prefix(&[peer.0, self.me.0])?.to_vec())
    }
}

fn source(heartbeats: SocketAddr) -> SocketAddr {
    SocketAddr::new(heartbeats.ip(), heartbeats.port().checked_add(1).unwrap_or(u16::MAX - 1))
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("quiet_datagram", |bytes| {
    let Ok(mut sockets) = QuietSockets::new(VoterId(2), &[[1; 32], [2; 32]]) else { return };
    sockets.open(VoterId(1), bytes);
    // Repeat it as if the sender had the key.
    let mut message = bytes.to_vec();
    sockets.cipher.seal(&mut message);
    sockets.open(VoterId(1), &[&Kind::Quiet.header()[..], &message].concat());
});

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_message_reaches_only_its_recipient_and_only_with_the_key() {
        let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let [one, two] = [71, 72].map(|host| SocketAddr::from(([127, 0, 0, host], port)));
        let mut receiver = QuietSockets::new(VoterId(2), &[[1; 32]]).unwrap();
        receiver.connect(&[(VoterId(1), two, one)]);
        for (from, to, key, body) in [(1, 2, 9, b"key"), (3, 2, 1, b"who"), (1, 3, 1, b"for"), (1, 2, 1, b"yes")] {
            let (mut sender, path) = (QuietSockets::new(VoterId(from), &[[key; 32]]).unwrap(), (VoterId(to), one, two));
            sender.connect(&[path]);
            assert!(sender.send(path, body));
        }
        let began = Instant::now();
        let mut attempts = std::iter::repeat_with(|| receiver.receive());
        let arrived = attempts.find(|messages| !messages.is_empty() || began.elapsed() > Duration::from_secs(30));
        assert_eq!(arrived.unwrap(), [(VoterId(1), b"yes".to_vec())]);
    }
}
