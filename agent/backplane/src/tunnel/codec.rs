//! Protects the frames of the tunnel. Each has the header of the [TAP interface](baton_netlink::tap).
//!
//! ```text
//! Tunnel           frame without the header | signature
//! OffloadedTunnel  encrypted frame | tag | nonce
//! ```
//!
//! Every version reads the first form. The second carries the bulk of an upload, and AES-GCM is several times as
//! fast as the signature.

use std::io;

use baton_netlink::{side::Kind, tap::HEADER_BYTES};

use crate::{cipher::Cipher, signature::Signer};

pub struct Codec {
    signer: Signer,
    cipher: Cipher,
}

impl Codec {
    pub fn new(keys: &[[u8; 32]]) -> io::Result<Self> {
        Ok(Self {
            signer: Signer::new(Kind::Tunnel, keys.iter().copied()),
            cipher: Cipher::new(Kind::OffloadedTunnel, keys)?,
        })
    }

    /// Turns a frame into a message, and returns the kind of that message.
    pub(super) fn seal(&mut self, frame: &mut Vec<u8>) -> Option<Kind> {
        if let Some(plain) = frame.strip_prefix(&[0; HEADER_BYTES]) {
            *frame = self.signer.sign(plain);
            return Some(Kind::Tunnel);
        }
        self.cipher.seal(frame).map(|()| Kind::OffloadedTunnel)
    }

    /// Turns a message into its frame. Returns `None` unless it is authentic.
    pub(super) fn open(&self, kind: Kind, message: &mut Vec<u8>) -> Option<()> {
        if kind == Kind::Tunnel {
            *message = [&[0; HEADER_BYTES], self.signer.verify(message)?].concat();
            return Some(());
        }
        self.cipher.open(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_message_with_a_known_key_is_accepted() {
        for (header, expected) in [(0, Kind::Tunnel), (1, Kind::OffloadedTunnel)] {
            let frame = [&[header; HEADER_BYTES][..], b"frame"].concat();
            let mut message = frame.clone();
            assert_eq!(Codec::new(&[[1; 32]]).unwrap().seal(&mut message), Some(expected));
            let open = |keys: &[[u8; 32]], mut message: Vec<u8>| {
                Codec::new(keys).unwrap().open(expected, &mut message).map(|()| message)
            };
            assert_eq!(open(&[[2; 32], [1; 32]], message.clone()), Some(frame.clone()));
            assert_eq!(open(&[[1; 32], [2; 32]], message.clone()), Some(frame));
            assert_eq!(open(&[[2; 32]], message.clone()), None);
            for position in 0..message.len() {
                let mut changed = message.clone();
                changed[position] ^= 1;
                assert_eq!((open(&[[1; 32]], changed), open(&[[1; 32]], message[..position].to_vec())), (None, None));
            }
        }
    }
}
