//! Encrypts the [datagrams beside the heartbeats](baton_netlink::side) with AES-GCM: ciphertext, tag, nonce.

use std::io;

use baton_netlink::side::Kind;
use blake2::{Blake2s256, Digest as _};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom as _, SystemRandom},
};

pub struct Cipher {
    /// The first key encrypts, and all decrypt.
    keys: Vec<LessSafeKey>,
    /// The nonces count from a random start, because all members and all their agents share the key.
    nonce: u128,
}

impl Cipher {
    pub fn new(kind: Kind, keys: &[[u8; 32]]) -> io::Result<Self> {
        let mut start = [0; 16];
        SystemRandom::new().fill(&mut start).map_err(|_| io::Error::other("the kernel provides no random numbers"))?;
        let derive = |key| Blake2s256::new().chain_update(kind.header()).chain_update(key).finalize();
        let ciphers = keys.iter().filter_map(|key| UnboundKey::new(&AES_256_GCM, &derive(key)).ok());
        Ok(Self { keys: ciphers.map(LessSafeKey::new).collect(), nonce: u128::from_le_bytes(start) })
    }

    pub fn seal(&mut self, message: &mut Vec<u8>) -> Option<()> {
        self.nonce = self.nonce.wrapping_add(1);
        let nonce = *self.nonce.to_le_bytes().first_chunk::<NONCE_LEN>()?;
        self.keys.first()?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), message).ok()?;
        message.extend(nonce);
        Some(())
    }

    /// Returns `None` unless the message is authentic.
    pub fn open(&self, message: &mut Vec<u8>) -> Option<()> {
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
