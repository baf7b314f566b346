//! What the two sides tell each other, as JSON inside the encrypted channel. Everything is owned text of bounded length.

use std::net::IpAddr;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use thiserror::Error;

/// Grows when two versions can no longer understand each other.
pub const PROTOCOL: u16 = 1;
/// What a machine says of itself is no longer than this, in bytes: some thousand devices.
pub const HELLO_BYTES_MAX: usize = 1 << 20;
/// An answer carries a configuration of at most 4 MiB, in which JSON escapes some characters.
pub const ANSWER_BYTES_MAX: usize = 9 << 20;

/// A network device of the machine that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Its name.
    pub name: String,
    /// Its addresses with their prefix lengths; none of loopback's own.
    pub addresses: Vec<(IpAddr, u8)>,
}

/// The first message of a machine that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// [`PROTOCOL`].
    pub protocol: u16,
    /// The same each time that the same machine asks: see [`super::devices::claim`].
    pub claim: String,
    /// Who it is, if the operator said so.
    pub name: Option<String>,
    /// Its devices towards the clients, if the operator named them.
    pub front: Vec<String>,
    /// All its devices.
    pub devices: Vec<Device>,
}

/// The second and last one: all is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {}

/// What the first machine answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum Answer {
    /// The configuration lacks what these machines will say; ask no more, the next answer comes by itself.
    Wait {
        /// Their names.
        missing: Vec<String>,
    },
    /// All that a machine needs.
    Welcome(Welcome),
    /// It may not join, or not so.
    Refused(Refusal),
    /// The answer to [`Done`]: it is counted among those that have joined.
    Bye,
}

/// What a machine takes home.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// Which machine of the configuration it is.
    pub name: String,
    /// The cluster's key, as it stands in its file.
    pub key: String,
    /// The first machine's configuration.
    pub configuration: String,
}

impl std::fmt::Debug for Welcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Welcome({}, …)", self.name)
    }
}

/// Why a machine may not join, and what would help.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum Refusal {
    /// Another version.
    #[error(
        "the first member uses join protocol {theirs}, but this machine uses {PROTOCOL}; install the same \
         version on both"
    )]
    Protocol {
        /// What the first machine speaks.
        theirs: u16,
    },
    /// No address tells which machine it is.
    #[error(
        "this machine has none of the cluster's backplane addresses; bring up its backplane interface, or \
         specify its name with `--as NAME` (not joined yet: {})",
        list(free)
    )]
    Nameless {
        /// Who has not joined yet.
        free: Vec<String>,
    },
    /// The configuration has no such machine.
    #[error("the configuration has no member \"{name}\" (not joined yet: {})", list(free))]
    Unknown {
        /// The name that was given.
        name: String,
        /// Who has not joined yet.
        free: Vec<String>,
    },
    /// Somebody else has that place.
    #[error(
        "another machine has already joined as {name}. If that was one of your machines, restart `baton \
         cluster init`. Otherwise the token has leaked: stop `baton cluster init`, move its key file away so \
         that a new key is generated, start it again, and rejoin all members with `--force`"
    )]
    Taken {
        /// The machine.
        name: String,
    },
    /// That machine is not waited for.
    #[error(
        "{name} is not invited, because it is the first member or was excluded by `--only` (not joined yet: {})",
        list(free)
    )]
    NotInvited {
        /// The machine.
        name: String,
        /// Who has not joined yet.
        free: Vec<String>,
    },
    /// A device that it should have is not there.
    #[error("{name} has no interface {device} (available: {}); {}", list(devices),
        if *fixed {
            "correct `interfaces` on the first member and restart `baton cluster init`"
        } else {
            "choose one with `--interface INTERFACE`"
        }
    )]
    NoDevice {
        /// The machine.
        name: String,
        /// What is missing.
        device: String,
        /// What is there.
        devices: Vec<String>,
        /// Whether a configuration says so.
        fixed: bool,
    },
    /// It cannot be told where its clients are.
    #[error(
        "cannot detect the client-facing interface of {name}; specify it with `--interface INTERFACE` \
         (available: {})",
        list(devices)
    )]
    WhichFront {
        /// The machine.
        name: String,
        /// What is there.
        devices: Vec<String>,
    },
    /// The configuration is there already and says something else.
    #[error(
        "the configuration sets the interfaces of {name} to {}; omit `--interface`, or correct the file on the \
         first member and restart `baton cluster init`",
        list(front)
    )]
    OtherFront {
        /// The machine.
        name: String,
        /// What the configuration says.
        front: Vec<String>,
    },
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Reads a message. The text of an error names no content.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|e| format!("an invalid message (line {}, column {})", e.line(), e.column()))
}

/// Reads a hello; one of another version is refused by name, whatever else it holds.
pub(super) fn decode_hello(bytes: &[u8]) -> Result<Result<Hello, Refusal>, String> {
    #[derive(Deserialize)]
    struct Version {
        protocol: u16,
    }
    if decode::<Version>(bytes)?.protocol != PROTOCOL {
        return Ok(Err(Refusal::Protocol { theirs: PROTOCOL }));
    }
    decode(bytes).map(Ok)
}

#[cfg(any(test, fuzzing))]
baton_parsers::parser!("joining", |bytes| {
    if let Ok(Ok(hello)) = decode_hello(bytes) {
        drop(super::invitees::Invitees::example().take(&hello));
    }
    if let Ok(Answer::Refused(refusal)) = decode(bytes) {
        refusal.to_string();
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_of_another_version_is_refused_by_name() {
        let refused = decode_hello(br#"{"protocol":9,"something":"new"}"#);
        assert_eq!(refused, Ok(Err(Refusal::Protocol { theirs: PROTOCOL })));
        assert!(decode_hello(b"{}").is_err() && decode_hello(br#"{"protocol":1}"#).is_err());
    }

    #[test]
    fn the_key_is_in_no_log() {
        let welcome = Welcome { name: "lb2".into(), key: "secret".into(), configuration: "secret".into() };
        assert_eq!(format!("{welcome:?}"), "Welcome(lb2, …)");
    }
}
