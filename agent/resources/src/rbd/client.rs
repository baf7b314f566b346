//! What a client of an image is known by: the log learns it before the client writes, and a fence shuts it out by it.

use std::{fmt, str::FromStr};

/// A client of an image; written as "rbd/db 192.0.2.1:0/1234567890".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The image's whole name.
    pub image: String,
    /// The client's address and number, as Ceph writes them. No other client has had them, nor will have.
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
