//! Authenticates the [datagrams beside the heartbeats](baton_netlink::side), and beacons.

use blake2::{
    Blake2bMac,
    digest::{KeyInit, Mac as _, consts::U16},
};

use baton_netlink::side::Kind;

pub const TAG_BYTES: usize = 16;

type Hash = Blake2bMac<U16>;

/// Signs with the first of its keys, and accepts all. There are two during a key rotation.
pub struct Signer(Vec<Hash>);

impl Signer {
    pub fn new(kind: Kind, keys: impl IntoIterator<Item = [u8; 32]>) -> Self {
        let hashes = keys.into_iter().filter_map(|key| <Hash as KeyInit>::new_from_slice(&key).ok());
        Self(hashes.map(|hash| hash.chain_update(kind.header())).collect())
    }

    /// Returns the message followed by its tag.
    pub fn sign(&self, message: &[u8]) -> Vec<u8> {
        let tag = self.0.first().map(|hash| hash.clone().chain_update(message).finalize().into_bytes());
        [message, &tag.unwrap_or_default()].concat()
    }

    /// Returns the message if its tag is valid.
    pub fn verify<'a>(&self, signed: &'a [u8]) -> Option<&'a [u8]> {
        let (message, tag) = signed.split_last_chunk::<TAG_BYTES>()?;
        let is_valid = self.0.iter().any(|hash| hash.clone().chain_update(message).verify_slice(tag).is_ok());
        is_valid.then_some(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_message_of_the_same_kind_and_a_known_key_is_accepted() {
        let signed = Signer::new(Kind::Tunnel, [[1; 32]]).sign(b"frame");
        let rotating = Signer::new(Kind::Tunnel, [[2; 32], [1; 32]]);
        assert_eq!(rotating.verify(&signed), Some(&b"frame"[..]));
        assert_eq!(Signer::new(Kind::Tunnel, [[2; 32]]).verify(&signed), None);
        assert_eq!(Signer::new(Kind::AddressNotice, [[1; 32]]).verify(&signed), None);
        for position in 0..signed.len() {
            let mut changed = signed.clone();
            changed[position] ^= 1;
            assert_eq!((rotating.verify(&changed), rotating.verify(&signed[..position])), (None, None));
        }
    }
}
