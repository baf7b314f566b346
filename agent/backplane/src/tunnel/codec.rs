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
use blake2::{Blake2s256, Digest as _};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom as _, SystemRandom},
};

use crate::signature::Signer;

pub struct Codec {
    signer: Signer,
    /// The first key encrypts, and all decrypt.
    keys: Vec<LessSafeKey>,
    /// The nonces count from a random start, because all members and all their agents share the key.
    nonce: u128,
}

impl Codec {
    pub fn new(keys: &[[u8; 32]]) -> io::Result<Self> {
        let mut start = [0; 16];
        SystemRandom::new().fill(&mut start).map_err(|_| io::Error::other("the kernel provides no random numbers"))?;
        let derive = |key| Blake2s256::new().chain_update(Kind::OffloadedTunnel.header()).chain_update(key).finalize();
        let ciphers = keys.iter().filter_map(|key| UnboundKey::new(&AES_256_GCM, &derive(key)).ok());
        Ok(Self {
            signer: Signer::new(Kind::Tunnel, keys.iter().copied()),
            keys: ciphers.map(LessSafeKey::new).collect(),
            nonce: u128::from_le_bytes(start),
        })
    }

    /// Turns a frame into a message, and returns the kind of that message.
    pub(super) fn seal(&mut self, frame: &mut Vec<u8>) -> Option<Kind> {
        if let Some(plain) = frame.strip_prefix(&[0; HEADER_BYTES]) {
            *frame = self.signer.sign(plain);
            return Some(Kind::Tunnel);
        }
        self.nonce = self.nonce.wrapping_add(1);
        let nonce = *self.nonce.to_le_bytes().first_chunk::<NONCE_LEN>()?;
        self.keys.first()?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), frame).ok()?;
        frame.extend(nonce);
        Some(Kind::OffloadedTunnel)
    }

    /// Turns a message into its frame. Returns `None` unless it is authentic.
    pub(super) fn open(&self, kind: Kind, message: &mut Vec<u8>) -> Option<()> {
        if kind == Kind::Tunnel {
            *message = [&[0; HEADER_BYTES], self.signer.verify(message)?].concat();
            return Some(());
        }
        let nonce = *message.last_chunk::<NONCE_LEN>()?;
        message.truncate(message.len() - NONCE_LEN);
        let (last, others) = self.keys.split_last()?;
        for key in others {
            // A failed attempt destroys the message.
            let mut copy = message.clone();
            if decrypt(key, nonce, &mut copy).is_some() {
                *message = copy;
                return Some(());
            }
        }
        decrypt(last, nonce, message)
    }
}

fn decrypt(key: &LessSafeKey, nonce: [u8; NONCE_LEN], message: &mut Vec<u8>) -> Option<()> {
    let length = key.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), message).ok()?.len();
    message.truncate(length);
    Some(())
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
