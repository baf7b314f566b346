//! The identity of an RBD client. It is recorded in the Raft log before the client writes, so that
//! a fence can blocklist it.

use std::{fmt, str::FromStr};

/// A client of an image, formatted as "rbd/db 192.0.2.1:0/1234567890".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The full name of the image.
    pub image: String,
    /// The client's address and nonce, in Ceph's format. The combination is never reused.
    pub address: String,
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.image, self.address)
    }
}

impl FromStr for Client {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(' ') {
            Some((image, address)) if image.contains('/') && !address.is_empty() => {
                Ok(Self { image: image.to_owned(), address: address.to_owned() })
            }
            _ => Err(format!("invalid RBD client \"{}\"", text.escape_debug())),
        }
    }
}
